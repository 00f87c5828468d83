//! An HTTP server on a machine's port, whose responses show what the proxy has passed on.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    os::fd::AsRawFd,
    thread,
};

use proa_test_support::userland::Machine;

/// The example handshake of RFC 6455.
pub const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
const ACCEPT: &str =
    "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";

/// `/socket` echoes after an upgrade, `/events` sends one line and never ends, and other paths return the request.
pub fn start(machine: &Machine, port: u16) {
    let namespace = File::open(machine.host_path("/proc/1/ns/net")).unwrap();
    thread::spawn(move || {
        // SAFETY: the descriptor is open.
        assert_eq!(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }, 0);
        for stream in TcpListener::bind(("0.0.0.0", port)).unwrap().incoming().flatten() {
            thread::spawn(move || respond(&stream));
        }
    });
}

/// Reads up to the end of the headers.
pub fn read_head(reader: &mut impl BufRead) -> String {
    reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).map(|line| line + "\n").collect()
}

fn respond(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = read_head(&mut reader);
    match head.split(' ').nth(1) {
        Some("/socket") => write!(stream, "HTTP/1.1 101 Switching Protocols\r\n{ACCEPT}\r\n")?,
        Some("/events") => {
            write!(stream, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nevent\n\r\n")?
        }
        _ => return write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{head}"),
    }
    io::copy(&mut reader, &mut stream).map(drop)
}
