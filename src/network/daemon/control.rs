//! The control socket, which passes replicas' requests to the daemon's loop. Only root can connect.

use std::{fs, io, os::unix::fs::PermissionsExt, time::Duration};

use proa_network_client::{CONTROL_SOCKET, tolerate};
use proa_network_model::protocol::{Request, Response};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixSocket, UnixStream},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

/// Below the store's request limit. It holds about 10,000 published ports.
const MAX_REQUEST_BYTES: u64 = 600_000;
/// More than one request for each replica that a machine can have.
const BACKLOG: u16 = 256;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// A request and the channel for its response.
pub type Call = (Request, oneshot::Sender<Response>);

pub fn listen() -> io::Result<mpsc::Receiver<Call>> {
    tolerate(fs::remove_file(CONTROL_SOCKET), &[libc::ENOENT])?;
    let socket = UnixSocket::new_stream()?;
    socket.bind(CONTROL_SOCKET)?;
    fs::set_permissions(CONTROL_SOCKET, fs::Permissions::from_mode(0o600))?;
    let listener = socket.listen(BACKLOG.into())?;
    let (sender, calls) = mpsc::channel(BACKLOG.into());
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    drop(tokio::spawn(timeout(CONNECTION_TIMEOUT, serve(stream, sender.clone()))))
                }
                Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    });
    Ok(calls)
}

async fn serve(mut stream: UnixStream, calls: mpsc::Sender<Call>) -> Option<()> {
    let mut line = Vec::new();
    BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).read_until(b'\n', &mut line).await.ok()?;
    let response = match serde_json::from_slice(&line) {
        Ok(request) => {
            let (reply, response) = oneshot::channel();
            calls.send((request, reply)).await.ok()?;
            response.await.ok()?
        }
        Err(error) => {
            Response::Refused(format!("expected a request of at most {MAX_REQUEST_BYTES} bytes: {error}"))
        }
    };
    stream.write_all((serde_json::to_string(&response).ok()? + "\n").as_bytes()).await.ok()
}
