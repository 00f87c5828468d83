//! The machine's end of a session's frames.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::{thread, time::Duration};

use proa_fleet_model::exec::{Frame, INPUT_WINDOW, KEEPALIVE_MS};
use proa_system::{process::poll, terminal};

use crate::{Error, output::Relay};

/// The time that a client has to send its command, and to disconnect after the exit status.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Ctrl-D twice: the first one ends an unfinished line.
const TERMINAL_EOF: &[u8] = b"\x04\x04";

/// The connection to the client, shared by the threads that copy the streams.
pub struct Connection {
    pub socket: UnixStream,
    received: Mutex<Vec<u8>>,
    sending: Mutex<()>,
}

impl Connection {
    pub fn new(socket: UnixStream) -> Arc<Self> {
        Arc::new(Self { socket, received: Mutex::default(), sending: Mutex::default() })
    }

    /// A failure shows as a hangup of the socket.
    pub fn send(&self, frame: Frame) {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = (&self.socket).write_all(&frame.encode());
    }

    fn receive(&self) -> io::Result<Frame> {
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let mut chunk = [0; 32 << 10];
        loop {
            if let Some(frame) = Frame::decode(&mut received).map_err(io::Error::other)? {
                return Ok(frame);
            }
            match (&self.socket).read(&mut chunk)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                length => received.extend_from_slice(&chunk[..length]),
            }
        }
    }

    /// One of the frames that begin a session.
    pub fn request(&self) -> Result<Frame, Error> {
        let receive = || {
            self.socket.set_read_timeout(Some(CLIENT_TIMEOUT))?;
            let frame = self.receive()?;
            self.socket.set_read_timeout(None).map(|()| frame)
        };
        receive().map_err(Error::io("read the request"))
    }

    /// The bytes that have been read after the last frame.
    pub fn take_buffered(&self) -> Vec<u8> {
        std::mem::take(&mut self.received.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends the output of a command, in frames of one type.
    pub fn relay(self: &Arc<Self>, source: File, frame: fn(Vec<u8>) -> Frame) -> io::Result<Relay> {
        let connection = Arc::clone(self);
        Relay::start(source, move |bytes| connection.send(frame(bytes.to_vec())))
    }

    /// Passes the client's input and size changes to a command from now on.
    pub fn feed(self: &Arc<Self>, input: File, terminal: Option<File>) {
        let connection = Arc::clone(self);
        thread::spawn(move || receive_input(&connection, input, terminal.as_ref()));
    }

    /// Sends keepalives from now on. Sending can block, so they have a thread of their own.
    pub fn keep_alive(self: &Arc<Self>) {
        let connection = Arc::clone(self);
        thread::spawn(move || {
            loop {
                connection.send(Frame::Stdout(Vec::new()));
                thread::sleep(Duration::from_millis(KEEPALIVE_MS));
            }
        });
    }

    /// Returns when the client has disconnected.
    pub fn wait_for_hangup(&self) {
        poll(&[(self.socket.as_fd(), 0)], None);
    }

    /// Sends the exit status or the error, and waits for the client to disconnect.
    pub fn finish(&self, result: Result<u8, Error>) {
        let status = result.unwrap_or_else(|error| {
            self.send(Frame::Stderr(format!("{}\n", proa_base::cli::chain(&error)).into_bytes()));
            1
        });
        self.send(Frame::Exit(status));
        // Closing first would reset a connection with unread input, and the client could lose the last frames.
        poll(&[(self.socket.as_fd(), 0)], Some(CLIENT_TIMEOUT));
    }
}

/// Passes input and size changes to the command. A second thread writes, so that this one always reads.
fn receive_input(connection: &Arc<Connection>, input: File, terminal: Option<&File>) {
    let ((queue, chunks), writer) = (mpsc::sync_channel(INPUT_WINDOW), Arc::clone(connection));
    thread::spawn(move || write_input(&writer, input, chunks));
    loop {
        match (connection.receive(), terminal) {
            (Ok(Frame::Stdin(bytes)), Some(_)) if bytes.is_empty() => drop(queue.send(TERMINAL_EOF.to_vec())),
            (Ok(Frame::Stdin(bytes)), _) => drop(queue.send(bytes)),
            (Ok(Frame::Resize(size)), Some(terminal)) => terminal::resize(terminal, size),
            _ => break,
        }
    }
    let _ = connection.socket.shutdown(std::net::Shutdown::Both);
}

fn write_input(connection: &Connection, mut input: File, chunks: mpsc::Receiver<Vec<u8>>) {
    for chunk in chunks {
        if chunk.is_empty() || input.write_all(&chunk).is_err() {
            return;
        }
        connection.send(Frame::Ack);
    }
    // The command must not mistake truncated input for complete input, so it gets SIGHUP instead of EOF.
    std::mem::forget(input);
}
