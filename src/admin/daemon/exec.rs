//! Commands whose streams are carried by the frames of `fleetctl exec`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use futures_util::FutureExt;
use http::{Request, Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_fleet_model::exec::{CONTENT_TYPE, Frame, INPUT_WINDOW, Start};
use proa_machine_api::{Code, Error, Result};
use proa_machine_client::wire::Body;
use proa_machine_host::serve::{QUEUE_FRAMES, frames};
use proa_machine_host::system;
use proa_system::terminal;
use proa_transport::delegation::Principal;
use tokio::process::Child;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::time::timeout;

use crate::api::audit;

/// The time that a client has to send its command, and to disconnect after the exit status.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between SIGHUP and SIGKILL for the command of a client that has disconnected.
const HANGUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for more output after the exit, if a background process keeps the stream open.
const LINGER: Duration = Duration::from_secs(1);
/// Runs a command without input.
pub fn run(command: Vec<String>) -> Response<Body> {
    let (client, response) = frames();
    tokio::spawn(async move { session(&Start { command, user: None, terminal: None }, None, &client).await });
    response
}

/// Runs the command in the request's first frame.
pub fn interact(user: Principal, request: Request<Incoming>) -> Result<Response<Body>> {
    if request.headers().get(header::CONTENT_TYPE).is_none_or(|it| it != CONTENT_TYPE) {
        return Err(Error::new(Code::WrongType, format!("expected the content type {CONTENT_TYPE}")));
    }
    let ((client, response), mut input) =
        (frames(), Input { body: request.into_body(), received: Vec::new() });
    tokio::spawn(async move {
        let Ok(Some(Frame::Start(start))) = timeout(CLIENT_TIMEOUT, input.next()).await else { return };
        let Some(program) = start.command.first().filter(|_| start.user.is_none()) else { return };
        // Arguments can contain secrets.
        audit(&user, "exec", program.split(char::is_whitespace).next().unwrap_or_default()).ended("started");
        session(&start, Some(&mut input), &client).await;
        // Closing with unread input would reset the connection, and the client could lose the last frames.
        let _ = timeout(CLIENT_TIMEOUT, async { while input.next().await.is_some() {} }).await;
    });
    Ok(response)
}

struct Input {
    body: Incoming,
    received: Vec<u8>,
}

impl Input {
    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.received).ok()? {
                return Some(frame);
            }
            self.received.extend_from_slice(self.body.frame().await?.ok()?.data_ref()?);
        }
    }

    /// Passes input to the command until the client disconnects.
    async fn copy(&mut self, stdin: &Sender<Vec<u8>>, master: Option<&File>) {
        loop {
            match (self.next().await, master) {
                // Ctrl-D twice: the first one ends an unfinished line.
                (Some(Frame::Stdin(bytes)), Some(_)) if bytes.is_empty() => {
                    drop(stdin.send(vec![4, 4]).await)
                }
                (Some(Frame::Stdin(bytes)), _) => drop(stdin.send(bytes).await),
                (Some(Frame::Resize(size)), Some(master)) => terminal::resize(master, size),
                _ => return,
            }
        }
    }
}

struct Process {
    child: Child,
    /// It stays open until the command has been killed, which must not mistake truncated input for complete input.
    stdin: Sender<Vec<u8>>,
    output: Receiver<Frame>,
    master: Option<File>,
}

async fn session(start: &Start, input: Option<&mut Input>, client: &Sender<Frame>) {
    let Process { mut child, stdin, mut output, master } = match spawn(start, client) {
        Ok(process) => process,
        Err(error) => {
            let _ = client.send(Frame::Stderr(format!("{}: {error}\n", start.command[0]).into())).await;
            let _ = client
                .send(Frame::Exit(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }))
                .await;
            return;
        }
    };
    let receive = async {
        match input {
            Some(input) => input.copy(&stdin, master.as_ref()).await,
            None => stdin.send(Vec::new()).then(|_| std::future::pending()).await,
        }
    };
    tokio::select! {
        () = copy_output(&mut child, &mut output, client) => return,
        () = receive => {}
        () = client.closed() => {}
    }
    for signal in [libc::SIGHUP, libc::SIGKILL] {
        let Some(pid) = child.id() else { return };
        // SAFETY: no pointer is involved, and the child has not been reaped, so the group is its own.
        unsafe { libc::killpg(pid.cast_signed(), signal) };
        let _ = timeout(HANGUP_TIMEOUT, child.wait()).await;
    }
}

async fn copy_output(child: &mut Child, output: &mut Receiver<Frame>, client: &Sender<Frame>) {
    let status = loop {
        tokio::select! {
            Some(frame) = output.recv() => drop(client.send(frame).await),
            status = child.wait() => break status.ok(),
        }
    };
    while let Ok(Some(frame)) = timeout(LINGER, output.recv()).await {
        let _ = client.send(frame).await;
    }
    let code = status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
    let _ = client.send(Frame::Exit(code.unwrap_or(1) as u8)).await;
}

fn spawn(start: &Start, client: &Sender<Frame>) -> io::Result<Process> {
    let mut command = system::command(&start.command);
    let (frames, output) = mpsc::channel(QUEUE_FRAMES);
    let (writer, master) = match start.terminal {
        Some(size) => {
            let (master, slave) = terminal::open()?;
            terminal::resize(&master, size);
            command.env("TERM", "xterm").stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
            read_in_thread(master.try_clone()?, Frame::Stdout, frames)?;
            (master.try_clone()?, Some(master))
        }
        None => {
            let (stdin, stdout, stderr) = (io::pipe()?, io::pipe()?, io::pipe()?);
            command.stdin(Stdio::from(stdin.0)).stdout(stdout.1).stderr(stderr.1);
            read_in_thread(stdout.0, Frame::Stdout, frames.clone())?;
            read_in_thread(stderr.0, Frame::Stderr, frames)?;
            (OwnedFd::from(stdin.1).into(), None)
        }
    };
    // SAFETY: the closure makes only async-signal-safe calls, with pointers to constants.
    unsafe {
        command.pre_exec(|| {
            libc::setsid();
            libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0);
            libc::chdir(c"/root".as_ptr());
            // The command must not inherit the daemon's protection from the OOM killer.
            let score = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
            libc::write(score, c"0".as_ptr().cast(), 1);
            Ok(())
        });
    }
    Ok(Process { child: command.spawn()?, stdin: write_in_thread(writer, client.clone())?, output, master })
}

fn read_in_thread(
    mut source: impl Read + Send + 'static,
    frame: fn(Vec<u8>) -> Frame,
    frames: Sender<Frame>,
) -> io::Result<()> {
    let copy = move || {
        let mut bytes = vec![0; 32 << 10];
        while let Ok(length @ 1..) = source.read(&mut bytes)
            && frames.blocking_send(frame(bytes[..length].to_vec())).is_ok()
        {}
    };
    std::thread::Builder::new().spawn(copy).map(drop)
}

fn write_in_thread(mut target: File, client: Sender<Frame>) -> io::Result<Sender<Vec<u8>>> {
    let (sender, mut chunks) = mpsc::channel::<Vec<u8>>(INPUT_WINDOW);
    let copy = move || {
        while chunks
            .blocking_recv()
            .is_some_and(|bytes| !bytes.is_empty() && target.write_all(&bytes).is_ok())
        {
            let _ = client.blocking_send(Frame::Ack);
        }
    };
    std::thread::Builder::new().spawn(copy).map(|_| sender)
}
