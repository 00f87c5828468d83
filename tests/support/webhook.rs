//! A receiver of alerts and heartbeats on the network of namespace machines.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::namespaces::GATEWAY;

/// The URL for alerts, whose path is a credential.
pub const URL: &str = "http://10.99.0.254:9093/hook/t0ken";
/// The URL of another receiver, which refuses its second request and asks for [`PAUSE`].
pub const BUSY_URL: &str = "http://10.99.0.254:9093/busy";
/// Longer than the pause after another failure.
pub const PAUSE: Duration = Duration::from_secs(30);
/// The URL for heartbeats.
pub const HEARTBEAT: &str = "http://10.99.0.254:9093/ping";
const TIMEOUT: Duration = Duration::from_secs(240);

/// What has arrived.
#[derive(Default)]
pub struct Inbox {
    /// Each alert as `firing KIND SUBJECT` or `resolved KIND SUBJECT`.
    pub alerts: Vec<String>,
    /// The time and the text of each request to [`BUSY_URL`].
    pub busy: Vec<(Instant, String)>,
    /// The number of heartbeats.
    pub heartbeats: usize,
    /// The number of requests that are still to be refused.
    pub refusals: usize,
}

/// The server, which runs until the process ends.
pub struct Webhook(pub Arc<Mutex<Inbox>>);

impl Webhook {
    /// Starts it.
    pub fn start() -> Self {
        let (listener, inbox) = (TcpListener::bind((GATEWAY, 9093)).unwrap(), Arc::new(Mutex::default()));
        let shared = Arc::clone(&inbox);
        // A machine may lose its power during a request.
        std::thread::spawn(move || listener.incoming().flatten().for_each(|it| drop(respond(&it, &shared))));
        Self(inbox)
    }

    /// The alerts so far.
    pub fn alerts(&self) -> Vec<String> {
        self.0.lock().unwrap().alerts.clone()
    }

    /// The alerts that a test has caused. The machines share the host's disk, which may really be full or slow.
    pub fn problems(&self) -> Vec<String> {
        self.alerts()
            .into_iter()
            .filter(|it| !it.contains(" full-disk ") && !it.contains(" slow-disk "))
            .collect()
    }

    /// Runs `cause`, waits for one more of each of these alerts, and prints how long they took.
    #[track_caller]
    pub fn expect(&self, wanted: &[&str], cause: impl FnOnce()) {
        let (known, start) = (self.alerts().len(), Instant::now());
        cause();
        while !wanted.iter().all(|want| self.alerts()[known..].iter().any(|it| it == want)) {
            assert!(start.elapsed() < TIMEOUT, "no {wanted:?} among {:?}", self.alerts());
            std::thread::sleep(Duration::from_millis(200));
        }
        println!("alert after {:.0?}: {wanted:?}", start.elapsed());
    }
}

fn respond(mut stream: &TcpStream, inbox: &Mutex<Inbox>) -> io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut reader = BufReader::new(stream);
    let head = Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty()));
    let length = head.iter().find_map(|it| it.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let (mut inbox, json) =
        (inbox.lock().unwrap(), serde_json::from_slice::<Value>(&body).unwrap_or_default());
    let status = match head.first().map_or("", String::as_str) {
        "GET /ping HTTP/1.1" => {
            inbox.heartbeats += 1;
            200
        }
        "POST /busy HTTP/1.1" => {
            inbox.busy.push((Instant::now(), json["text"].to_string()));
            if inbox.busy.len() == 2 { 429 } else { 200 }
        }
        _ if inbox.refusals > 0 => {
            inbox.refusals -= 1;
            503
        }
        // Slack requires these.
        "POST /hook/t0ken HTTP/1.1"
            if json["text"].is_string() && head.iter().any(|it| it == "Content-Type: application/json") =>
        {
            println!("webhook: {}", json["text"]);
            for alert in json["alerts"].as_array().into_iter().flatten() {
                let [kind, subject] = ["kind", "subject"].map(|key| alert[key].as_str().unwrap_or_default());
                let state = if alert["firing"] == true { "firing" } else { "resolved" };
                inbox.alerts.push(format!("{state} {kind} {subject}").trim_end().to_owned());
            }
            200
        }
        _ => 400,
    };
    let pause = if status == 429 { format!("Retry-After: {}\r\n", PAUSE.as_secs()) } else { String::new() };
    write!(stream, "HTTP/1.1 {status} \r\n{pause}Content-Length: 0\r\nConnection: close\r\n\r\n")
}
