//! Where connections are accepted: a port, or a unix socket.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use proa_base::url::{self, Address, HostPort, Url};
use socket2::{Domain, SockAddr, SockRef, Type};
use tokio::net::{TcpListener, UnixListener};

use crate::Socket;

/// Connections that wait to be accepted. Source: Go, which takes the system's
/// `somaxconn`; 4096 since Linux 5.4.
const BACKLOG: i32 = 4096;
/// How long a folder that another process has locked is waited for.
const LOCK_TRIES: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Drops TCP packets that have SYN and not ACK. Source: the kernel's
/// `Documentation/networking/filter.rst`; a listener's filter sees packets from TCP's header on.
#[cfg(target_os = "linux")]
const NO_FIRST_PACKETS: [socket2::SockFilter; 5] = [
    socket2::SockFilter::new(0x30, 0, 0, 13),       // ldb [13], the flags
    socket2::SockFilter::new(0x54, 0, 0, 0x12),     // and #(SYN | ACK)
    socket2::SockFilter::new(0x15, 0, 1, 0x02),     // jeq #SYN, next, the one behind
    socket2::SockFilter::new(0x06, 0, 0, 0),        // ret #0
    socket2::SockFilter::new(0x06, 0, 0, u32::MAX), // ret #-1
];

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// The address.
    pub address: Address<SocketAddr>,
    /// Whether TLS is spoken there.
    pub encrypted: bool,
    /// Whether a client may also do without: one address was given by both schemes.
    pub also_plain: bool,
    /// `--socket-reuse-port`: whether others may listen on the same port.
    pub reuse_port: bool,
}

/// Where to listen by a URL; only `localhost` is a name. The error says what would be right.
impl FromStr for Listen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Url { encrypted, address } = url::parse(text)?;
        let address = match address {
            Address::Tcp(HostPort { host, port }) => {
                let ip = match host.as_str() {
                    "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
                    host => host.parse().map_err(|_| "specify an IP address to listen on".to_owned())?,
                };
                Address::Tcp(SocketAddr::new(ip, port))
            }
            Address::Unix(path) => Address::Unix(path),
        };
        Ok(Self { address, encrypted, also_plain: false, reuse_port: false })
    }
}

impl From<SocketAddr> for Listen {
    /// Without TLS.
    fn from(address: SocketAddr) -> Self {
        Self { address: Address::Tcp(address), encrypted: false, also_plain: false, reuse_port: false }
    }
}

impl Listen {
    /// Opens the listener, for the runtime that this is called in. The file of a unix
    /// socket whose listener has died is replaced, any other is left alone.
    ///
    /// # Errors
    /// What the system says.
    ///
    /// # Panics
    /// When called outside of a runtime.
    pub fn bind(&self) -> io::Result<Listener> {
        match &self.address {
            Address::Tcp(address) => {
                let socket = socket(Domain::for_address(*address))?;
                // A member that starts again must not wait for connections of the last one.
                socket.set_reuse_address(true)?;
                if self.reuse_port {
                    socket.set_reuse_port(true)?;
                }
                socket.bind(&(*address).into())?;
                socket.listen(BACKLOG)?;
                TcpListener::from_std(socket.into()).map(Listener::from)
            }
            Address::Unix(path) => {
                // Whoever finds a file deserted must not remove what another has made in
                // its place: one at a time in a folder.
                let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
                let _locked = lock(folder.unwrap_or(Path::new(".")))?;
                if is_deserted(path)? {
                    fs::remove_file(path)?;
                }
                let socket = socket(Domain::UNIX)?;
                socket.bind(&SockAddr::unix(path)?)?;
                let file = SocketFile::of(path)?;
                socket.listen(BACKLOG)?;
                let kind = Kind::Unix(UnixListener::from_std(socket.into())?);
                Ok(Listener { file: Some(file), kind, is_inherited: false })
            }
        }
    }
}

/// Locks a folder, if it may be read; others do so for the moment of a bind.
fn lock(folder: &Path) -> io::Result<Option<File>> {
    let Ok(file) = File::open(folder) else { return Ok(None) };
    for _ in 0..LOCK_TRIES {
        if file.try_lock().is_ok() {
            return Ok(Some(file));
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    Err(io::Error::other(format!("{} is locked by another process", folder.display())))
}

fn socket(domain: Domain) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(domain, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Whether `path` is a socket that nobody listens on, as a killed process leaves it.
/// A busy listener does not refuse, nor does one that may not be asked.
fn is_deserted(path: &Path) -> io::Result<bool> {
    if !fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        return Ok(false);
    }
    let dialed = socket(Domain::UNIX)?.connect(&SockAddr::unix(path)?);
    Ok(dialed.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused))
}

/// A listening socket: a TCP port or a unix socket.
#[derive(Debug)]
pub struct Listener {
    /// Dropped first: while somebody still listens, no other process replaces the file.
    file: Option<SocketFile>,
    kind: Kind,
    is_inherited: bool,
}

#[derive(Debug)]
enum Kind {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self { file: None, kind: Kind::Tcp(listener), is_inherited: false }
    }
}

impl Listener {
    /// Adopts a listening socket that outlives this process, as with systemd's socket activation.
    ///
    /// # Errors
    /// The descriptor is no socket.
    pub fn inherit(descriptor: OwnedFd) -> io::Result<Self> {
        let socket = socket2::Socket::from(descriptor);
        socket.set_nonblocking(true)?;
        let kind = match socket.local_addr()?.is_unix() {
            true => Kind::Unix(UnixListener::from_std(socket.into())?),
            false => Kind::Tcp(TcpListener::from_std(socket.into())?),
        };
        Ok(Self { file: None, kind, is_inherited: true })
    }

    pub(super) fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    /// Enables TCP keep-alive, which accepted connections inherit.
    pub(super) fn keep_connections_alive(&self) {
        if let Kind::Tcp(listener) = &self.kind
            && let Err(error) = SockRef::from(listener).set_tcp_keepalive(&crate::socket::KEEP_ALIVE)
        {
            tracing::debug!("cannot enable TCP keep-alive: {error}");
        }
    }

    /// Takes no connection that begins from now on. Those that have begun can still be accepted:
    /// the system would reset them with the listener. Who knocks at a port hears nothing and
    /// knocks again after a second, when the port is closed or another has it.
    pub(super) fn refuse_newcomers(&mut self) {
        self.file = None;
        #[cfg(target_os = "linux")]
        if let Kind::Tcp(listener) = &self.kind {
            Self::drop_first_packets(&SockRef::from(listener));
        }
    }

    #[cfg(target_os = "linux")]
    fn drop_first_packets(socket: &SockRef) {
        // Recent kernels require CAP_NET_ADMIN for a filter on a TCP socket. Binding to an interface that
        // does not exist needs no privilege: new connections are refused, and queued ones are unaffected.
        let unbind = |_| socket.bind_device_by_index_v4(std::num::NonZeroU32::new(i32::MAX.unsigned_abs()));
        if let Err(error) = socket.attach_filter(&NO_FIRST_PACKETS).or_else(unbind) {
            tracing::debug!("refusing new connections: {error}");
        }
    }

    /// The next connection and its source address, which is loopback for a unix socket.
    pub(super) async fn accept(&self) -> io::Result<(Socket, SocketAddr)> {
        Ok(match &self.kind {
            Kind::Tcp(listener) => listener.accept().await.map(|(stream, peer)| (stream.into(), peer))?,
            Kind::Unix(listener) => {
                (Socket::Unix(listener.accept().await?.0), (Ipv4Addr::LOCALHOST, 0).into())
            }
        })
    }
}

/// The file of a unix socket, removed when dropped.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// Device and inode: what others put in its place is theirs.
    identity: (u64, u64),
}

impl SocketFile {
    fn of(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), identity: identity(path)? })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|identity| identity == self.identity) {
            // One that stays is found deserted at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::io::Write as _;

    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_deserted_socket_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.sock");
        let listen: Listen = format!("unix://{}", path.display()).parse().unwrap();
        let taken = io::ErrorKind::AddrInUse;

        let first = listen.bind().unwrap();
        assert_eq!(listen.bind().unwrap_err().kind(), taken, "somebody listens there");
        drop(first);
        assert!(!path.exists(), "a listener that ends leaves nothing");

        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        let second = listen.bind().unwrap();
        fs::remove_file(&path).unwrap();
        let third = listen.bind().unwrap();
        drop(second);
        assert_eq!(listen.bind().unwrap_err().kind(), taken, "the file of another was removed");
        drop(third);

        fs::write(&path, "not a socket").unwrap();
        assert_eq!(listen.bind().unwrap_err().kind(), taken);
        assert_eq!(fs::read_to_string(&path).unwrap(), "not a socket");
    }

    #[tokio::test]
    async fn only_who_comes_later_is_a_newcomer() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.sock");
        let listen: Listen = format!("unix://{}", path.display()).parse().unwrap();
        let mut listener = listen.bind().unwrap();
        let _first = std::os::unix::net::UnixStream::connect(&path).unwrap();
        listener.refuse_newcomers();
        listener.accept().await.unwrap();
        std::os::unix::net::UnixStream::connect(&path).unwrap_err();

        let port: Listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into();
        let mut listener = port.bind().unwrap();
        let Kind::Tcp(tcp) = &listener.kind else { panic!("no port") };
        let address = tcp.local_addr().unwrap();
        let mut first = std::net::TcpStream::connect(address).unwrap();
        listener.refuse_newcomers();
        first.write_all(b"hello").unwrap();
        let mut bytes = [0; 5];
        listener.accept().await.unwrap().0.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"hello");
        let late = std::net::TcpStream::connect_timeout(&address, Duration::from_millis(200));
        let kind = late.unwrap_err().kind();
        assert!(matches!(kind, io::ErrorKind::TimedOut | io::ErrorKind::ConnectionRefused), "{kind}");
    }
}
