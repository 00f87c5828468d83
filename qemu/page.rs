//! One address on this host for what a plain unit serves, whichever machine it runs on.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::Duration,
};

/// The port that people try first, and that units mostly serve.
const USUAL_PORT: u16 = 8080;

/// How long a machine may take to begin its answer before the next one is asked. A machine
/// where nothing serves ends the connection at once; one that was switched off refuses it.
const ANSWER: Duration = Duration::from_secs(10);

/// Serves on loopback and passes each request to the first machine that answers it. `ports`
/// are those of this host that lead to the machines. Returns the port; ends with the process.
///
/// # Errors
/// When no port is free.
pub fn open(ports: Vec<u16>) -> io::Result<u16> {
    let listener = listen()?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let ports = ports.clone();
            // A browser that goes away in the middle is nobody's fault.
            thread::spawn(move || pass(client, &ports));
        }
    });
    Ok(port)
}

/// Listens on port 8080 of loopback, or on any port if that one is in use.
///
/// # Errors
/// If no port is free.
pub fn listen() -> io::Result<TcpListener> {
    TcpListener::bind(("127.0.0.1", USUAL_PORT)).or_else(|_| TcpListener::bind("127.0.0.1:0"))
}

/// The body of the page at a port of this host.
///
/// # Errors
/// If nothing responds in time.
pub fn fetch(port: u16) -> io::Result<String> {
    let (machine, mut response) = ask(port, b"GET / HTTP/1.0\r\n\r\n")?;
    machine.set_read_timeout(Some(ANSWER))?;
    machine.take(1 << 20).read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
}

fn pass(mut client: TcpStream, ports: &[u16]) -> io::Result<()> {
    let mut request = vec![0; 64 << 10];
    let length = client.read(&mut request)?;
    let request = &request[..length];
    for port in ports {
        let Ok((mut machine, beginning)) = ask(*port, request) else { continue };
        client.write_all(&beginning)?;
        let (mut from, mut to) = (client.try_clone()?, machine.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        let passed = io::copy(&mut machine, &mut client);
        client.shutdown(Shutdown::Both)?;
        return passed.map(drop);
    }
    let text = "No machine is serving port 8080 at the moment. This page reloads every 2 seconds.\n";
    // So the page comes by itself once its container serves, here or on another machine.
    let again = "Refresh: 2\r\nRetry-After: 2";
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nConnection: close\r\n{again}"
    );
    write!(client, "{head}\r\nContent-Length: {}\r\n\r\n{text}", text.len())
}

/// The connection to a machine that answers, with the first bytes of its answer.
fn ask(port: u16, request: &[u8]) -> io::Result<(TcpStream, Vec<u8>)> {
    let mut machine = TcpStream::connect(("127.0.0.1", port))?;
    machine.set_read_timeout(Some(ANSWER))?;
    machine.write_all(request)?;
    let mut beginning = vec![0; 16 << 10];
    let length = machine.read(&mut beginning)?;
    if length == 0 {
        return Err(io::ErrorKind::ConnectionReset.into());
    }
    machine.set_read_timeout(None)?;
    beginning.truncate(length);
    Ok((machine, beginning))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn get(port: u16) -> String {
        let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        client.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        answer
    }

    /// A server that answers each request with `text`, or ends the connection if that is empty.
    fn serve(text: &'static str) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let mut request = [0; 1024];
                let _ = client.read(&mut request).and_then(|_| client.write_all(text.as_bytes()));
            }
        });
        port
    }

    #[test]
    fn the_machine_that_serves_answers() {
        let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let ports = vec![nobody, serve(""), serve("HTTP/1.0 200 OK\r\n\r\nhello")];
        assert!(get(open(ports.clone()).unwrap()).ends_with("\r\n\r\nhello"));
        let nothing = get(open(ports[..2].to_vec()).unwrap());
        assert!(nothing.starts_with("HTTP/1.1 503 ") && nothing.contains("\r\nRefresh: 2\r\n"), "{nothing}");
    }
}
