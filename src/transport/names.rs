//! Asking DNS servers.
//!
//! What to ask and what an answer means is decided in [`proa_base::dns`]; here
//! are the sockets.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use proa_base::dns::{Answer, Environment, Record, ResolvConf, Server, is_name, read_answer, write_query};
use proa_base::text::decode_any;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::stagger::first;
use crate::tls::provider;

/// Who says where servers are asked.
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Source: RFC 1035, 4.2.
pub(crate) const PORT: u16 = 53;
/// How long a server is silent before the next is asked as well. Whoever dials does not wait for
/// as long as `options timeout:` in that file.
const NEXT_SERVER: Duration = Duration::from_secs(1);
/// Largest datagram that is taken: more than a server may send unasked.
const DATAGRAM_BYTES: usize = 4_096;

/// Why there are no records, in the words of Go's resolver.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    /// Nobody can have such a name.
    #[error("lookup {0}: no such host")]
    BadName(String),
    /// A server answered, or did not.
    #[error("lookup {name} on {server}: {why}")]
    Server {
        /// What was looked for.
        name: String,
        /// Who was asked last.
        server: SocketAddr,
        /// What came of it.
        why: Why,
    },
}

/// What came of asking one server.
#[derive(Debug, thiserror::Error)]
pub enum Why {
    /// There is no such name, or it has no records of the kind.
    #[error("no such host")]
    NoSuchHost,
    /// The server could not answer.
    #[error("server misbehaving")]
    Misbehaving,
    /// Its answer cannot be read.
    #[error("cannot unmarshal DNS message")]
    Malformed,
    /// It did not answer in time.
    #[error("i/o timeout")]
    Late,
    /// It cannot be asked; the system's words.
    #[error("{0}")]
    Io(String),
}

impl From<io::Error> for Why {
    fn from(error: io::Error) -> Self {
        let text = error.to_string();
        // As Go has it: without Rust's number, in lower case.
        Self::Io(text.split(" (os error").next().unwrap_or_default().to_lowercase())
    }
}

impl From<LookupError> for io::Error {
    fn from(error: LookupError) -> Self {
        Self::other(error)
    }
}

/// How this machine asks. Without the file this machine is asked, as everywhere.
pub(crate) fn conf() -> ResolvConf {
    let read = |path| std::fs::read(path).map(|bytes| decode_any(&bytes)).unwrap_or_default();
    let environment = Environment {
        host_name: read("/proc/sys/kernel/hostname").trim().to_owned(),
        local_domain: std::env::var("LOCALDOMAIN").ok(),
        options: std::env::var("RES_OPTIONS").unwrap_or_default(),
    };
    ResolvConf::with_environment(&read(RESOLV_CONF), &environment)
}

/// A server's port, or that of anything else that is written like one; `None` if there is no
/// such interface.
pub(crate) fn place(server: &Server, port: u16) -> Option<SocketAddr> {
    match (server.ip, &server.interface) {
        (IpAddr::V6(ip), Some(name)) => {
            let number = name.parse().ok().or_else(|| interface_number(name))?;
            Some(SocketAddrV6::new(ip, port, 0, number).into())
        }
        (ip, _) => Some(SocketAddr::new(ip, port)),
    }
}

fn interface_number(name: &str) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/sys/class/net/{name}/ifindex")).ok()?;
    text.trim().parse().ok()
}

/// The records `R` of `name`, or of what it stands for within this machine's domains.
pub(crate) async fn ask_all<R: Record>(
    conf: &ResolvConf,
    port: u16,
    name: &str,
) -> Result<Vec<R>, LookupError> {
    search(conf, name, |whole| async move { ask_servers(conf, port, &whole).await }).await
}

/// What came of asking, and who was asked last.
pub(crate) type Asked<T> = Result<Vec<T>, (SocketAddr, Why)>;

/// Asks for the names that `name` may stand for until one has something.
pub(crate) async fn search<T, F: Future<Output = Asked<T>>>(
    conf: &ResolvConf,
    name: &str,
    ask: impl Fn(String) -> F,
) -> Result<Vec<T>, LookupError> {
    let mut last = LookupError::BadName(name.to_owned());
    for whole in conf.names(name).into_iter().filter(|whole| is_name(whole)) {
        match ask(whole).await {
            Ok(records) => return Ok(records),
            Err((server, why)) => {
                // Whoever is silent now does not know the next name either.
                let is_over = matches!(why, Why::Late | Why::Io(_));
                last = LookupError::Server { name: name.to_owned(), server, why };
                if is_over {
                    break;
                }
            }
        }
    }
    Err(last)
}

/// Asks one server after the other until one knows the records `R` of `whole`.
pub(crate) async fn ask_servers<R: Record>(conf: &ResolvConf, port: u16, whole: &str) -> Asked<R> {
    let query = write_query::<R>(u16::from_be_bytes(random()), whole).expect("only names are searched for");
    let ask_one = |server: &Server| {
        let (there, query, limit, uses_tcp) =
            (place(server, port), query.clone(), conf.timeout, conf.uses_tcp);
        let server = SocketAddr::new(server.ip, port);
        async move {
            let Some(there) = there else {
                return Err((server, Why::Io("no such network interface".to_owned())));
            };
            match timeout(limit, ask(there, &query, uses_tcp)).await {
                Ok(Ok(Answer::Records(records))) if !records.is_empty() => Ok(Ok(records)),
                // The others would say the same.
                Ok(Ok(Answer::Records(_) | Answer::NoSuchName)) => Ok(Err((there, Why::NoSuchHost))),
                Ok(Ok(Answer::Malformed | Answer::Truncated)) => Err((there, Why::Malformed)),
                Ok(Ok(Answer::Failed(_))) => Err((there, Why::Misbehaving)),
                Ok(Err(error)) => Err((there, error.into())),
                Err(_) => Err((there, Why::Late)),
            }
        }
    };
    let rounds = (0..conf.attempts).flat_map(|_| &conf.servers);
    first(rounds.map(ask_one).collect::<Vec<_>>(), NEXT_SERVER).await.flatten()
}

async fn ask<R: Record>(server: SocketAddr, query: &[u8], uses_tcp: bool) -> io::Result<Answer<R>> {
    if !uses_tcp {
        match ask_by_udp(server, query).await? {
            Answer::Truncated => {}
            answer => return Ok(answer),
        }
    }
    ask_by_tcp(server, query).await
}

async fn ask_by_udp<R: Record>(server: SocketAddr, query: &[u8]) -> io::Result<Answer<R>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    // What others send to this port is not received then.
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut packet = [0; DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut packet).await?;
        if let Some(answer) = read_answer(&packet[..length], query) {
            return Ok(answer);
        }
    }
}

async fn ask_by_tcp<R: Record>(server: SocketAddr, query: &[u8]) -> io::Result<Answer<R>> {
    let mut stream = TcpStream::connect(server).await?;
    // A message has its length before it. Source: RFC 1035, 4.2.2.
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], query].concat()).await?;
    let mut packet = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut packet).await?;
    read_answer(&packet, query).ok_or_else(|| io::Error::other("the response does not match the query"))
}

/// Bytes that nobody else can guess, so that nobody else can answer.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    provider().secure_random.fill(&mut bytes).expect("the system has randomness");
    bytes
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use proa_base::dns::Srv;
    use tokio::net::TcpListener;

    /// What a server does with a query.
    #[derive(Clone, Copy)]
    enum Habit {
        Silent,
        /// Answers with this response code and no records.
        Says(u8),
        /// One record; by TCP when the flag is set, and a datagram says so.
        Knows {
            by_tcp: bool,
        },
        /// Answers somebody else's query before.
        Confused,
    }

    fn answer(query: &[u8], flags: [u8; 2], has_record: bool) -> Vec<u8> {
        let mut packet = query.to_vec();
        packet[2..4].copy_from_slice(&flags);
        if has_record {
            packet[7] = 1;
            packet.extend(b"\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x09\0\0\0\0\0\x07\x01a\0");
        }
        packet
    }

    async fn serve(ip: &str, port: u16, habit: Habit) -> u16 {
        let port = if port == 0 { proa_test_ports::free_port() } else { port };
        let udp = UdpSocket::bind((ip, port)).await.unwrap();
        let tcp = TcpListener::bind((ip, port)).await.unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let mut query = vec![0; usize::from(stream.read_u16().await.unwrap())];
                stream.read_exact(&mut query).await.unwrap();
                let packet = answer(&query, [0x81, 0x80], true);
                stream.write_u16(packet.len().try_into().unwrap()).await.unwrap();
                stream.write_all(&packet).await.unwrap();
            }
        });
        tokio::spawn(async move {
            let mut query = [0; 512];
            loop {
                let (length, from) = udp.recv_from(&mut query).await.unwrap();
                let query = &query[..length];
                let packet = match habit {
                    Habit::Silent => continue,
                    Habit::Says(code) => answer(query, [0x81, 0x80 | code], false),
                    Habit::Knows { by_tcp: true } => answer(query, [0x83, 0x80], false),
                    Habit::Knows { by_tcp: false } => answer(query, [0x81, 0x80], true),
                    Habit::Confused => {
                        let mut other = answer(query, [0x81, 0x83], false);
                        other[0] ^= 1;
                        udp.send_to(&other, from).await.unwrap();
                        answer(query, [0x81, 0x80], true)
                    }
                };
                udp.send_to(&packet, from).await.unwrap();
            }
        });
        port
    }

    #[tokio::test]
    async fn servers_are_asked_until_one_knows() {
        let knows = Habit::Knows { by_tcp: false };
        #[rustfmt::skip]
        let rows = [
            ("the first knows",         [knows, Habit::Says(3)],                         "a:7"),
            ("by TCP",                  [Habit::Knows { by_tcp: true }, Habit::Says(3)], "a:7"),
            ("the first is silent",     [Habit::Silent, knows],                          "a:7"),
            ("the first fails",         [Habit::Says(2), knows],                         "a:7"),
            ("a stray answer",          [Habit::Confused, Habit::Says(3)],               "a:7"),
            ("there is no such name",   [Habit::Says(3), knows],                         "lookup _s._tcp.x on 127.0.0.1:PORT: no such host"),
            ("there are no records",    [Habit::Says(0), knows],                         "lookup _s._tcp.x on 127.0.0.1:PORT: no such host"),
            ("both fail",               [Habit::Says(2), Habit::Says(5)],                "lookup _s._tcp.x on 127.0.0.2:PORT: server misbehaving"),
            ("both are silent",         [Habit::Silent, Habit::Silent],                  "lookup _s._tcp.x on 127.0.0.2:PORT: i/o timeout"),
        ];
        for (name, [first, second], want) in rows {
            let port = serve("127.0.0.1", 0, first).await;
            serve("127.0.0.2", port, second).await;
            let mut conf = ResolvConf::parse("nameserver 127.0.0.1\nnameserver 127.0.0.2\n");
            conf.timeout = Duration::from_millis(300);
            let got = match ask_all::<Srv>(&conf, port, "_s._tcp.x").await {
                Ok(records) => records.iter().map(Srv::to_string).collect::<Vec<_>>().join(" "),
                Err(error) => error.to_string().replace(&port.to_string(), "PORT"),
            };
            assert_eq!(got, want, "{name}");
        }
    }

    #[tokio::test]
    async fn who_cannot_be_asked_is_told() {
        let port = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let conf = ResolvConf::parse("nameserver 127.0.0.1");
        let error = ask_all::<Srv>(&conf, port, "_s._tcp.x").await.unwrap_err();
        assert_eq!(error.to_string(), format!("lookup _s._tcp.x on 127.0.0.1:{port}: connection refused"));
        let error = ask_all::<Srv>(&conf, port, "_s._tcp.a b").await.unwrap_err();
        assert_eq!(error.to_string(), "lookup _s._tcp.a b: no such host");
    }
}
