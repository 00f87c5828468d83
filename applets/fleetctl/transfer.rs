//! Sessions whose streams are files or sockets instead of the terminal.

use std::io;

use proa_fleet_model::exec::{Frame, INPUT_WINDOW, Session};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;

use super::exec::{Frames, open};
use super::{Error, remote::Remote};

/// The part of the standard error that explains a failure.
const MAX_MESSAGE_BYTES: usize = 4096;

/// Runs a session that must succeed.
pub async fn run(
    remote: &Remote,
    unit: &str,
    session: Session,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> Result<(), Error> {
    let ((sender, response), window) = (open(remote, unit).await?, Semaphore::new(INPUT_WINDOW));
    let upload = async {
        let (mut frame, mut chunk) = (Frame::Open(session), vec![0; 32 << 10]);
        loop {
            let is_last = frame == Frame::Stdin(Vec::new());
            // If the machine has stopped reading, its output says why.
            if sender.send(frame).await.is_err() || is_last {
                return std::future::pending().await;
            }
            window.acquire().await.map_err(io::Error::other)?.forget();
            let length = input.read(&mut chunk).await?;
            frame = Frame::Stdin(chunk[..length].to_vec());
        }
    };
    let download = async {
        let (mut frames, mut message) = (Frames::new(response), Vec::new());
        loop {
            match frames.next().await? {
                Frame::Stdout(bytes) => output.write_all(&bytes).await?,
                Frame::Stderr(bytes) => message.extend(bytes.iter().take(MAX_MESSAGE_BYTES - message.len())),
                Frame::Ack => window.add_permits(1),
                Frame::Exit(0) => return output.shutdown().await,
                _ => {
                    return Err(io::Error::other(
                        String::from_utf8_lossy(&message).trim().trim_start_matches("Error: "),
                    ));
                }
            }
        }
    };
    let result = tokio::select! { result = upload => result, result = download => result };
    result.map_err(|error| Error::Output(format!("{unit}: {error}")))
}
