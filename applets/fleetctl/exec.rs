//! `fleetctl exec`: runs a command in the container of a unit or service.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read, Write};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::{thread, time::Duration};

use argh::{ArgsInfo, FromArgs};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{self, Bytes, Incoming};
use proa_fleet_client::terminal::{self, Mode};
use proa_fleet_model::exec::{CONTENT_TYPE, Frame, INPUT_WINDOW, KEEPALIVE_MS, Session, Start};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};

use super::globals::{GLOBAL, PROJECT};
use super::{Error, compose::Selection, old_flags, remote::Remote, services::project};

/// Frames of input that may wait for the connection.
const QUEUE_FRAMES: usize = 4;
/// The size of the command's terminal if there is no local one.
const DEFAULT_SIZE: [u16; 2] = [24, 80];
const SILENCE_TIMEOUT: Duration = Duration::from_millis(6 * KEEPALIVE_MS);

/// Run a command in the container of a service or unit, and exit with its status.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "exec")]
pub struct Exec {
    /// forward standard input (always on; accepted for compatibility with docker exec)
    #[argh(switch, short = 'i', long = "interactive")]
    _interactive: bool,
    /// allocate a terminal (default: if standard input and output are terminals)
    #[argh(switch, short = 't')]
    tty: bool,
    /// do not allocate a terminal
    #[argh(switch, short = 'T')]
    no_tty: bool,
    /// run as USER or USER:GROUP, by name or ID (default: the container's user)
    #[argh(option, short = 'u')]
    user: Option<String>,
    /// set a variable, or pass on the one of that name; can be repeated
    #[argh(option, short = 'e', arg_name = "name[=value]")]
    env: Vec<String>,
    /// absolute path of the working directory (default: the container's)
    #[argh(option, short = 'w', from_str_fn(directory))]
    workdir: Option<String>,
    /// position of the replica in fleetctl ps, from 1
    #[argh(option)]
    index: Option<usize>,
    /// service, stateful replica or unit
    #[argh(positional)]
    name: String,
    /// program to run
    #[argh(positional)]
    program: String,
    /// arguments of the program
    #[argh(positional)]
    arguments: Vec<String>,
}

/// Inserts `--` before the program of an `exec`, `run` or `ssh` command line, so that its flags are not read as
/// fleetctl's, and splits `-it`. Other command lines stay unchanged.
pub fn separate_program(words: Vec<String>) -> Vec<String> {
    let (mut separated, mut positionals) = (Vec::new(), 0);
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next_if(|word| word != "--") {
        let flag = word.trim_start_matches('-');
        if flag == word {
            positionals += 1;
            let is_last =
                positionals == 3 || (positionals == 1 && !["exec", "run", "ssh"].contains(&word.as_str()));
            separated.extend((positionals == 3).then(|| "--".to_owned()).into_iter().chain([word]));
            if is_last {
                break;
            }
        } else if positionals > 0 && !flag.is_empty() && flag.chars().all(|letter| "itT".contains(letter)) {
            separated.extend(flag.chars().map(|letter| format!("-{letter}")));
        } else {
            // These flags of `ssh` replace its first argument.
            if positionals == 1 && matches!(flag.split('=').next(), Some("machine" | "unit")) {
                positionals += 1;
            }
            let has_value = matches!(
                flag,
                "u" | "user" | "machine" | "unit" | "e" | "env" | "w" | "workdir" | "entrypoint" | "index"
            ) || PROJECT.contains(&flag)
                || GLOBAL.contains(&flag)
                || super::habits::takes_value(flag, words.peek())
                || old_flags::takes_value(flag);
            separated.push(word);
            separated.extend(words.next_if(|_| has_value));
        }
    }
    separated.extend(words);
    separated
}

pub fn directory(path: &str) -> Result<String, String> {
    path.starts_with('/').then(|| path.to_owned()).ok_or_else(|| "expected an absolute path".into())
}

/// The variables of `--env` or `--build-arg`.
pub fn variables(words: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let parse = |word: &String| match word.split_once('=') {
        Some(("", _)) => Err(Error::Output("a variable has no name; expected NAME=VALUE or NAME".into())),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => std::env::var(word)
            .map(|it| (word.clone(), it))
            .map_err(|_| Error::Output(format!("the variable {word} is not set"))),
    };
    words.iter().map(parse).collect()
}

/// The size of the command's terminal, if it gets one, for `--tty` and `--no-tty`.
pub fn terminal([tty, no_tty]: [bool; 2]) -> Result<Option<[u16; 2]>, Error> {
    if tty && no_tty {
        return Err(Error::Output("specify only one of --tty and --no-tty".into()));
    }
    // A terminal would corrupt redirected output, such as a database dump.
    Ok((tty || (!no_tty && io::stdin().is_terminal() && io::stdout().is_terminal())).then(size))
}

/// Runs the command and returns its exit status.
pub async fn run(remote: &Remote, selection: &Selection, args: &Exec) -> Result<u8, Error> {
    let (terminal, environment) = (terminal([args.tty, args.no_tty])?, variables(&args.env)?);
    let unit = project::running_unit(remote, selection, &args.name, args.index).await?;
    let command = [&args.program].into_iter().chain(&args.arguments).cloned().collect();
    let start = Start { command, user: args.user.clone(), terminal };
    let first = Frame::Open(Session::Command { start, environment, directory: args.workdir.clone() });
    let (sender, output) = open(remote, &unit).await?;
    interact(first, terminal.is_some(), sender, output)
        .await
        .map_err(|error| Error::Output(format!("exec in {unit}: {error}")))
}

/// Opens a session with a unit's machine.
pub async fn open(remote: &Remote, unit: &str) -> Result<(Sender<Frame>, Incoming), Error> {
    let (sender, input) = input();
    Ok((sender, remote.stream(unit, "exec", CONTENT_TYPE, input).await?))
}

/// A request body, and the sender of its frames.
pub fn input() -> (Sender<Frame>, proa_transport::http::Body) {
    let (sender, frames) = mpsc::channel(QUEUE_FRAMES);
    let encode = |frame: Frame| io::Result::Ok(body::Frame::data(Bytes::from(frame.encode())));
    (sender, StreamBody::new(ReceiverStream::new(frames).map(encode)).boxed_unsync())
}

pub fn size() -> [u16; 2] {
    terminal::size(io::stdin()).or_else(|| terminal::size(io::stdout())).unwrap_or(DEFAULT_SIZE)
}

/// Connects a command to the standard streams, and returns its exit status.
pub async fn session(start: Start, sender: Sender<Frame>, output: Incoming) -> io::Result<u8> {
    let has_terminal = start.terminal.is_some();
    interact(Frame::Start(start), has_terminal, sender, output).await
}

/// Like [`session`], for any first frame.
pub async fn interact(
    first: Frame,
    has_terminal: bool,
    sender: Sender<Frame>,
    output: Incoming,
) -> io::Result<u8> {
    let (mut resized, mut terminated) =
        (signal(SignalKind::window_change())?, signal(SignalKind::terminate())?);
    let _raw_mode = has_terminal.then(Mode::raw);
    sender.send(first).await.map_err(|_| connection_lost())?;
    let (window, unacknowledged) = sync_channel(INPUT_WINDOW);
    // A blocked read cannot be cancelled, so it has a thread that nothing waits for.
    let (input, (failure, mut failures)) = (sender.clone(), mpsc::channel(1));
    thread::spawn(move || copy_input(&input, &window).or_else(|error| failure.blocking_send(error)));
    tokio::spawn(async move {
        while resized.recv().await.is_some() {
            if has_terminal && sender.send(Frame::Resize(size())).await.is_err() {
                return;
            }
        }
    });
    tokio::select! {
        status = copy_output(output, unacknowledged) => status,
        Some(error) = failures.recv() => Err(io::Error::other(format!("cannot read standard input: {error}"))),
        // Returning restores the terminal.
        _ = terminated.recv() => Ok(128 + libc::SIGTERM as u8),
    }
}

fn copy_input(sender: &Sender<Frame>, window: &SyncSender<()>) -> io::Result<()> {
    let mut chunk = [0; 32 << 10];
    loop {
        let length = io::stdin().read(&mut chunk)?;
        let frame = Frame::Stdin(chunk[..length].to_vec());
        if window.send(()).is_err() || sender.blocking_send(frame).is_err() || length == 0 {
            return Ok(());
        }
    }
}

fn connection_lost() -> io::Error {
    io::Error::other("lost the connection before the command exited")
}

async fn copy_output(output: Incoming, unacknowledged: Receiver<()>) -> io::Result<u8> {
    let mut frames = Frames::new(output);
    loop {
        match frames.next().await? {
            Frame::Stdout(bytes) => io::stdout().write_all(&bytes).and_then(|()| io::stdout().flush())?,
            Frame::Stderr(bytes) => io::stderr().write_all(&bytes)?,
            Frame::Ack => unacknowledged.try_recv().map_err(io::Error::other)?,
            Frame::Exit(status) => return Ok(status),
            _ => return Err(io::Error::other("unexpected frame from the machine")),
        }
    }
}

/// The frames of a response.
pub struct Frames(Incoming, Vec<u8>);

impl Frames {
    pub fn new(body: Incoming) -> Self {
        Self(body, Vec::new())
    }

    pub async fn next(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.1).map_err(io::Error::other)? {
                return Ok(frame);
            }
            let Ok(Some(Ok(chunk))) = tokio::time::timeout(SILENCE_TIMEOUT, self.0.frame()).await else {
                return Err(connection_lost());
            };
            self.1.extend_from_slice(&chunk.into_data().unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_after_the_program_belong_to_it() {
        for (line, want) in [
            ("exec -it db psql -h x -it", "exec -i -t db -- psql -h x -it"),
            ("--endpoint exec exec -u me db ls -- a", "--endpoint exec exec -u me db -- ls -- a"),
            ("exec db -T -- ls -l", "exec db -T -- ls -l"),
            ("--tunnel ssh ssh -A web ls -l", "--tunnel ssh ssh -A web -- ls -l"),
            ("ssh -unit web ls -h", "ssh -unit web -- ls -h"),
            ("start exec a b -it", "start exec a b -it"),
        ] {
            assert_eq!(separate_program(line.split(' ').map(str::to_owned).collect()).join(" "), want);
        }
    }
}
