//! An HTTP proxy for tests. It alone knows where the hosts below `example` are: here.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A proxy that passes requests on and, when asked to CONNECT, bytes.
pub struct HttpProxy {
    /// `http://HOST:PORT`.
    pub url: String,
    heads: Arc<Mutex<Vec<String>>>,
}

impl HttpProxy {
    /// One that serves everybody.
    pub fn start() -> Self {
        Self::wanting("")
    }

    /// One that serves whose requests have this line.
    pub fn wanting(line: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let heads = Arc::new(Mutex::new(Vec::new()));
        let all = Arc::clone(&heads);
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let heads = Arc::clone(&all);
                std::thread::spawn(move || carry(client.unwrap(), line, &heads));
            }
        });
        Self { url, heads }
    }

    /// The same with a name and a password in it.
    pub fn url_as(&self, user: &str) -> String {
        self.url.replace("http://", &format!("http://{user}@"))
    }

    /// The first lines of what it was asked.
    pub fn asked(&self) -> Vec<String> {
        let heads = self.heads.lock().unwrap();
        heads.iter().map(|head| head.lines().next().unwrap_or_default().to_owned()).collect()
    }
}

/// One connection. Whatever breaks it, who asks will notice.
fn carry(mut client: TcpStream, line: &str, heads: &Mutex<Vec<String>>) -> Option<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte).ok()?;
        head.extend(byte);
    }
    let head = String::from_utf8(head).ok()?;
    heads.lock().unwrap().push(head.clone());
    if !head.to_lowercase().contains(&line.to_lowercase()) {
        client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n").ok()?;
        return client.shutdown(Shutdown::Both).ok();
    }
    let (method, rest) = head.split_once(' ')?;
    let mut server = if method == "CONNECT" {
        let server = dial(rest.split_once(' ')?.0)?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").ok()?;
        server
    } else {
        let (at, path) = rest.strip_prefix("http://")?.split_once('/')?;
        let mut server = dial(at)?;
        server.write_all(format!("{method} /{path}").as_bytes()).ok()?;
        server
    };
    let (mut from, mut to) = (client.try_clone().ok()?, server.try_clone().ok()?);
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    std::io::copy(&mut server, &mut client).ok()?;
    client.shutdown(Shutdown::Both).ok()
}

fn dial(at: &str) -> Option<TcpStream> {
    let (host, port) = at.rsplit_once(':')?;
    let host = if host.ends_with(".example") { "127.0.0.1" } else { host };
    TcpStream::connect(format!("{host}:{port}")).ok()
}
