//! A minimal HTTP server for the files that the machines download from this host.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
    time::Duration,
};

/// Nine machines download two layers each.
const WORKERS: usize = 18;
const MAX_HEADER_BYTES: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(120);
/// The body of a 404, in the form that container engines expect.
const NOT_FOUND: &[u8] = br#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"not found"}]}"#;

/// A file's media subtype and content.
pub type Found = Option<(&'static str, Vec<u8>)>;

/// Serves what `find` returns for each request's path, until the process exits.
///
/// # Errors
/// If the listener cannot be shared among threads.
pub fn serve(listener: &TcpListener, find: impl Fn(&str) -> Found + Send + Sync + 'static) -> io::Result<()> {
    let find = Arc::new(find);
    for _ in 0..WORKERS {
        let (listener, find) = (listener.try_clone()?, Arc::clone(&find));
        // The client reports a failed download.
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|client| drop(respond(&client, &*find)))
        });
    }
    Ok(())
}

fn respond(mut client: &TcpStream, find: &dyn Fn(&str) -> Found) -> io::Result<()> {
    client.set_read_timeout(Some(TIMEOUT))?;
    client.set_write_timeout(Some(TIMEOUT))?;
    let mut reader = BufReader::new(client.take(MAX_HEADER_BYTES));
    // podman tries TLS first, and falls back when it sees HTTP.
    if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
        return client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let header: Vec<String> =
        reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let request: Vec<&str> = header.iter().take(1).flat_map(|line| line.split(' ')).collect();
    let found = match request[..] {
        ["GET" | "HEAD", path, _] => find(path),
        _ => None,
    };
    let status = if found.is_some() { "200 OK" } else { "404 Not Found" };
    let (kind, body) = found.unwrap_or(("json", NOT_FOUND.to_vec()));
    let fields = format!("Content-Type: application/{kind}\r\nContent-Length: {}", body.len());
    client.write_all(format!("HTTP/1.1 {status}\r\n{fields}\r\nConnection: close\r\n\r\n").as_bytes())?;
    if request.first() == Some(&"HEAD") { Ok(()) } else { client.write_all(&body) }
}
