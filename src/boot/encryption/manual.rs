//! Unlocking by an operator: at a console, or over the network with `proactl disk unlock`.
//!
//! The fingerprint is new for each boot, because any lasting key would be on the disk that a thief has.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use proa_base::cmdline::{self, Word};
use proa_config::encryption::{CONFIRMING, Locked, MAX_MESSAGE_BYTES, Request, Response, UNCONFIRMED};
use proa_key::{Keys, UnlockKey};
use proa_network_model::ruleset::policy::Networks;
use socket2::{Domain, Socket, Type};

use super::Result;
use super::gate::{Gate, Unconfirmed};
use super::volume::Credential;
use crate::console;

/// The default of `proad.listen`, which firewalls already allow.
const LISTEN: &str = "0.0.0.0:2387";
const MAX_CONNECTIONS: usize = 32;
/// The time for a client to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state that the threads of a locked machine share.
pub struct Shared<'a> {
    pub gate: &'a Gate<'a>,
    pub key: UnlockKey,
    pub locked: Mutex<Locked>,
    pub is_done: AtomicBool,
}

impl Shared<'_> {
    pub fn locked(&self) -> MutexGuard<'_, Locked> {
        self.locked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the volume with a cluster key, or the passphrase of any keyslot. Either may follow [`CONFIRMING`].
    fn try_key(&self, text: &str) -> Result {
        let (text, unconfirmed) = text
            .strip_prefix(CONFIRMING)
            .map_or((text, Unconfirmed::Refuse), |it| (it, Unconfirmed::ConfirmShown));
        let Locked { uuid, cluster_keys, .. } = self.locked().clone();
        let derive =
            |keys: Keys| Vec::from_iter(keys.all().map(|key| key.wrapping_key().recovery_key(&uuid)));
        let mut candidates =
            text.parse().map_or_else(|_| vec![text.to_owned(), text.trim().to_lowercase()], derive);
        candidates.dedup();
        let found =
            candidates.into_iter().find(|it| self.gate.volume.test(Credential::Passphrase(it)).is_ok());
        let wrong = || {
            format!(
                "wrong key: expected the cluster key {}, or this disk's recovery key",
                cluster_keys.join(" or ")
            )
        };
        let credential = Credential::Passphrase(found.as_ref().ok_or_else(wrong)?);
        self.gate.open(credential, "the operator's key", unconfirmed).map_err(|error| {
            match error.starts_with(UNCONFIRMED) {
                true => format!(
                    "the key is right, but {error}; if you want them, pass --confirm-parameters to proactl, or type \
                     `{CONFIRMING}KEY` at the console"
                ),
                false => error,
            }
        })
    }

    /// Serves the consoles and the network until [`Self::is_done`].
    pub fn serve(&self, words: &[Word]) {
        let report = |error: &_| console::say(format_args!("cannot listen for proactl: {error}"));
        let listener = listen(words).inspect_err(report).ok().flatten();
        // As in the firewall, an invalid list is ignored.
        let allowed = cmdline::last(words, "firewall.cluster-networks").unwrap_or_default().to_owned();
        let Networks(allowed) = Networks::try_from(allowed).unwrap_or_default();
        let is_allowed = |peer: SocketAddr| {
            allowed.is_empty() || allowed.iter().any(|it| it.contains(&peer.ip().to_canonical()))
        };
        let mut terminals =
            Vec::from_iter(console::active().iter().filter_map(|name| Terminal::open(name).ok()));
        thread::scope(|scope| {
            let mut connections: Vec<ScopedJoinHandle<_>> = Vec::new();
            while !self.is_done.load(Ordering::Relaxed) {
                for line in terminals.iter_mut().filter_map(Terminal::line) {
                    if line.trim().is_empty() || self.locked().uuid.is_empty() {
                        self.announce();
                    } else if let Err(error) = self.try_key(&line) {
                        console::say(error);
                    }
                }
                connections.retain(|it| !it.is_finished());
                while connections.len() < MAX_CONNECTIONS
                    && let Some((stream, peer)) = listener.as_ref().and_then(|it| it.accept().ok())
                {
                    connections
                        .extend(is_allowed(peer).then(|| scope.spawn(move || self.respond(&stream, peer))));
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
    }

    fn respond(&self, mut stream: &TcpStream, peer: SocketAddr) -> io::Result<()> {
        let mut reader =
            BufReader::new(Deadline(stream, Instant::now() + REQUEST_TIMEOUT).take(MAX_MESSAGE_BYTES));
        // Most connections are TLS handshakes for the machine API, which must fail at once.
        if !reader.fill_buf()?.starts_with(b"{") {
            return Ok(());
        }
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let locked = self.locked().clone();
        let response: Response = match serde_json::from_str::<Request>(&line)?.sealed_key {
            None => Ok(locked),
            Some(sealed) => self
                .key
                .open(&locked.uuid, &sealed)
                .ok_or_else(|| {
                    "the machine has restarted and has another fingerprint; run the command again".to_owned()
                })
                .and_then(|passphrase| self.try_key(&passphrase))
                .inspect(|()| {
                    console::say_for_the_log(format_args!(
                        "received the recovery key from {}",
                        peer.ip().to_canonical()
                    ))
                })
                .map(|()| locked),
        };
        stream.write_all(format!("{}\n", serde_json::to_string(&response)?).as_bytes())
    }

    /// Prints the cause and the remedy on the consoles.
    pub fn announce(&self) {
        let locked = self.locked().clone();
        console::say(locked.describe(if locked.name.is_empty() { "this machine" } else { &locked.name }));
        if locked.uuid.is_empty() {
            return console::say("retrying; the boot does not continue without encryption");
        }
        let addresses = super::early_network::addresses();
        let address = addresses.first().map_or("ADDRESS".to_owned(), ToString::to_string);
        console::say(format_args!("disk {}, cluster key {}", locked.uuid, locked.cluster_keys.join(" or ")));
        console::say(format_args!("fingerprint {}", locked.fingerprint()));
        console::say(match locked.is_unconfirmed() {
            true => format!("undo the change, or run `proactl disk unlock {address} --confirm-parameters`"),
            false => format!(
                "retrying; run `proactl disk unlock {address}`, or type the cluster key or the recovery key here"
            ),
        });
    }
}

/// The port of the machine API; `None` if that is disabled.
fn listen(words: &[Word]) -> io::Result<Option<TcpListener>> {
    let given =
        cmdline::last(words, "proad.listen").filter(|it| it.is_empty() || it.parse::<SocketAddr>().is_ok());
    let Ok(mut address) = given.unwrap_or(LISTEN).parse::<SocketAddr>() else { return Ok(None) };
    if address.ip().is_unspecified() && std::path::Path::new("/proc/net/if_inet6").exists() {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    // The address may not be configured yet.
    socket.set_freebind_v4(true)?;
    socket.bind(&address.into())?;
    socket.listen(128)?;
    Ok(Some(socket.into()))
}

/// A stream that can be read only until an instant.
struct Deadline<'a>(&'a TcpStream, Instant);

impl Read for Deadline<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A timeout of zero is an error.
        self.0.set_read_timeout(Some(self.1.saturating_duration_since(Instant::now())))?;
        self.0.read(buffer)
    }
}

/// A console that does not echo what is typed, until this is dropped.
struct Terminal {
    device: File,
    previous: libc::termios,
}

impl Terminal {
    fn open(name: &str) -> io::Result<Self> {
        let device = File::options()
            .read(true)
            .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
            .open(format!("/dev/{name}"))?;
        // SAFETY: zero is a valid value of the structure, and both calls get an open terminal and a pointer to one.
        unsafe {
            let mut previous: libc::termios = std::mem::zeroed();
            if libc::tcgetattr(device.as_raw_fd(), &raw mut previous) < 0 {
                return Err(io::Error::last_os_error());
            }
            let silent = libc::termios {
                c_lflag: previous.c_lflag & !libc::ECHO | libc::ICANON | libc::ECHONL,
                ..previous
            };
            libc::tcsetattr(device.as_raw_fd(), libc::TCSANOW, &raw const silent);
            Ok(Self { device, previous })
        }
    }

    /// A complete line, if one has been typed.
    fn line(&mut self) -> Option<String> {
        let mut buffer = [0; 4096];
        let length = self.device.read(&mut buffer).ok().filter(|length| *length > 0)?;
        Some(String::from_utf8_lossy(&buffer[..length]).trim_end_matches(['\r', '\n']).to_owned())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // SAFETY: as in `open`. The flush keeps a half-typed key from a later shell.
        unsafe {
            libc::tcflush(self.device.as_raw_fd(), libc::TCIFLUSH);
            libc::tcsetattr(self.device.as_raw_fd(), libc::TCSANOW, &raw const self.previous);
        }
    }
}
