//! A client that starts 20 requests a second, each on a new connection and without retries.
//!
//! `PROA_REQUESTS_PER_S` sets another rate. The client does not wait for responses, so a rate that saturates emulated
//! machines leaves them no CPU time for anything else.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

const REQUESTS_PER_S: u32 = 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of one request.
#[derive(Debug)]
pub struct Sample {
    pub started: Instant,
    pub latency: Duration,
    pub result: io::Result<String>,
}

/// Connects to `ADDRESS:PORT`, with timeouts.
pub fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address.parse::<SocketAddr>().unwrap(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Requests `/` and returns the body. Any status but 200 is an error.
pub fn get_on(stream: TcpStream) -> io::Result<String> {
    get_path(stream, "")
}

fn get_path(mut stream: TcpStream, path: &str) -> io::Result<String> {
    stream.write_all(
        format!("GET /{path} HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("unexpected response {response:?}"))),
    }
}

/// Like [`get_on`], on a new connection to `ADDRESS:PORT[/PATH]`. The error tells a fault of the network from a
/// server that has accepted the connection.
pub fn get(address: &str) -> io::Result<String> {
    let (address, path) = address.split_once('/').unwrap_or((address, ""));
    let during = |step| move |error: io::Error| io::Error::new(error.kind(), format!("{step}: {error}"));
    get_path(connect(address).map_err(during("no connection"))?, path).map_err(during("connected"))
}

/// Sends requests to the addresses in turn while `event` runs.
pub fn record<T>(addresses: &[&str], event: impl FnOnce() -> T) -> (T, Vec<Sample>) {
    let rate = std::env::var("PROA_REQUESTS_PER_S").map_or(REQUESTS_PER_S, |it| it.parse().unwrap());
    record_every(Duration::from_secs(1) / rate, usize::MAX, addresses, event)
}

/// Like [`record`], at another rate. No request starts while `max_pending` others wait for their response.
pub fn record_every<T>(
    interval: Duration,
    max_pending: usize,
    addresses: &[&str],
    event: impl FnOnce() -> T,
) -> (T, Vec<Sample>) {
    let pending = &AtomicUsize::new(0);
    thread::scope(|scope| {
        let ((stop, stopped), (sender, samples)) = (channel::<()>(), channel());
        scope.spawn(move || {
            let start = Instant::now();
            for (address, number) in addresses.iter().cycle().zip(1..) {
                let (sender, started) = (sender.clone(), Instant::now());
                if pending.load(Ordering::SeqCst) < max_pending {
                    pending.fetch_add(1, Ordering::SeqCst);
                    scope.spawn(move || {
                        let result =
                            get(address).map_err(|error| io::Error::other(format!("{address}: {error}")));
                        pending.fetch_sub(1, Ordering::SeqCst);
                        sender.send(Sample { started, latency: started.elapsed(), result })
                    });
                }
                if stopped.recv_timeout((interval * number).saturating_sub(start.elapsed()))
                    != Err(RecvTimeoutError::Timeout)
                {
                    break;
                }
            }
        });
        let value = event();
        drop(stop);
        (value, samples.iter().collect())
    })
}

/// Like [`record`], and asserts that no request fails.
#[track_caller]
pub fn without_failures<T>(what: &str, addresses: &[&str], event: impl FnOnce() -> T) -> T {
    let (value, samples) = record(addresses, event);
    assert_no_failures(what, &samples);
    value
}

/// Prints a summary of the requests, and asserts that none failed.
#[track_caller]
pub fn assert_no_failures(what: &str, samples: &[Sample]) {
    let start = samples.iter().map(|sample| sample.started).min().unwrap();
    let failed: Vec<_> = samples
        .iter()
        .filter_map(|it| Some((it.started - start, it.result.as_ref().err()?.to_string())))
        .collect();
    let slowest = samples.iter().map(|sample| sample.latency).max().unwrap();
    println!("{what}: {} of {} requests failed; the slowest took {slowest:.2?}", failed.len(), samples.len());
    assert!(failed.is_empty(), "{what}: {:?}", &failed[..failed.len().min(20)]);
}
