//! Passing connections on to members: for machines that are none, and for
//! `etcd gateway`. TLS goes through untouched, from the client to the member.

pub(crate) mod exposure;
mod programs;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use proa_base::settings::{Program, Settings, checks, setting, switch};
use proa_etcd_api::url::{self, is_on_network};
use proa_etcd_member::peer::question;
use proa_transport::listener::{Limits, Listen, Listener, Server, Ticket, Tier};
use proa_transport::tls::{ClientTls, HANDSHAKE_RECORD, Stream, require_tls};
use proa_transport::{Socket, reach};
use tokio::io::{AsyncWriteExt as _, copy, split};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::run::tell_systemd;
use crate::settings::{domain, label};

pub use programs::Programs;
use records::Records;

/// Connections passed on at a time; each has two sockets and 16 KiB of buffers.
const LIMITS: Limits = Limits { descriptors_each: 2, pending: 2048, ..Limits::of(4096) };
/// Longest wait for one member to take a connection.
const DIAL: Duration = Duration::from_secs(1);
/// How long a member that took no connection is asked last. Source: etcd's
/// `--retry-delay`.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// How long a client may keep a connection that the member has closed.
const LINGER: Duration = Duration::from_secs(1);

/// Who is passed on to first.
struct Rules {
    /// How long a member that takes no connection is asked last.
    retry_delay: Duration,
    /// By URL; all others come first.
    priorities: BTreeMap<String, u16>,
}

/// Which members took no connection, and when.
#[derive(Default)]
struct Lost(Mutex<BTreeMap<String, Instant>>);

impl Lost {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Instant>> {
        // A poisoned lock still holds a whole map.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `urls` from the `turn`th on, those of the lowest priority first and lost
    /// ones last: when nobody else is left they are tried all the same.
    fn order(&self, mut urls: Vec<String>, turn: usize, now: Instant, rules: &Rules) -> Vec<String> {
        let shift = turn % urls.len().max(1);
        urls.rotate_left(shift);
        let mut lost = self.lock();
        lost.retain(|url, at| urls.contains(url) && now.saturating_duration_since(*at) < rules.retry_delay);
        urls.sort_by_key(|url| (lost.contains_key(url), rules.priorities.get(url)));
        urls
    }
}

/// Passes every connection on to one of `urls`, in turn and by `rules`.
async fn run(
    listener: &Listener,
    urls: watch::Receiver<Vec<String>>,
    rules: &Rules,
    programs: Option<&Programs>,
) {
    let (lost, turn) = (Arc::new(Lost::default()), AtomicUsize::new(1));
    let handler = |socket, ticket| {
        let known = urls.borrow().clone();
        let order = lost.order(known, turn.fetch_add(1, Ordering::Relaxed), Instant::now(), rules);
        let (lost, programs) = (Arc::clone(&lost), programs.cloned());
        async move { pass_on(socket, &ticket, &order, &lost, programs.as_ref()).await }
    };
    Server::new("proxy", LIMITS).accept(listener, handler).await;
}

/// Passes every connection on to one of `urls`, in turn; a member that takes
/// none is left alone for a while. The members of a closed cluster ask for TLS: `programs`
/// is what those of this machine show there, who speak none themselves.
pub async fn standby(listener: &Listener, urls: watch::Receiver<Vec<String>>, programs: Option<&Programs>) {
    run(listener, urls, &Rules { retry_delay: RETRY_DELAY, priorities: BTreeMap::new() }, programs).await;
}

async fn pass_on(
    socket: Socket,
    ticket: &Ticket,
    urls: &[String],
    lost: &Lost,
    programs: Option<&Programs>,
) -> io::Result<()> {
    let screen = |socket| screen(socket, urls, programs.is_some());
    let (mut client, tier) = ticket.handshake(socket, screen).await?;
    ticket.admit(&ticket.by_address(tier), &mut client).await?;
    let programs =
        programs.filter(|_| tier == Tier::Restricted).map(|it| it.for_client(client.socket())).transpose()?;
    for url in urls {
        let Ok(there) = url::parse(url) else { continue };
        let Ok(Ok(member)) = timeout(DIAL, reach(&there, programs.as_ref())).await else {
            lost.lock().insert(url.clone(), Instant::now());
            continue;
        };
        lost.lock().remove(url);
        return forward(client, member).await;
    }
    tracing::warn!("cannot connect to any member of the cluster ({} known)", urls.len());
    Ok(())
}

/// Ranks a client by its first byte and its source, or refuses it. The member authenticates
/// those that speak TLS; only local programs are [`Tier::Restricted`].
async fn screen(socket: Socket, urls: &[String], has_key: bool) -> io::Result<(Stream<Socket>, Tier)> {
    let first = socket.peek().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    // Not `is_from_here`, which includes containers.
    let is_host = socket.peer()?.ip().to_canonical().is_loopback();
    let mut client = Stream::Plain(socket);
    let tier = match (first == HANDSHAKE_RECORD, has_key) {
        // The machine's own daemons and its root.
        (true, true) if is_host => Tier::Privileged,
        (true, _) => Tier::Unranked,
        (false, true) if client.socket().is_from_here() => Tier::Restricted,
        (false, true) => return Err(require_tls(&mut client).await),
        (false, false) => exposure::guard(&mut client, urls).await.map(|()| Tier::Unranked)?,
    };
    Ok((client, tier))
}

/// Copies both ways until the member closes, so that the member's timeouts apply here too.
async fn forward(client: Stream<Socket>, member: Stream<Socket>) -> io::Result<()> {
    let ((mut from_client, mut to_client), (mut from_member, mut to_member)) = (split(client), split(member));
    let requests = async {
        // A member that has stopped reading may still have an answer on its way.
        let _ = copy(&mut from_client, &mut to_member).await;
        let _ = to_member.shutdown().await;
        std::future::pending().await
    };
    tokio::select! {
        copied = copy(&mut from_member, &mut to_client) => copied?,
        never = requests => never,
    };
    to_client.shutdown().await?;
    // Closing with unread input resets the connection, which discards the last answer.
    let _ = timeout(LINGER, copy(&mut from_client, &mut tokio::io::sink())).await;
    Ok(())
}

/// The client URLs of the members that run at `peer_urls`, asked for again and
/// again for as long as somebody wants to know.
pub fn follow(
    peer_urls: Vec<String>,
    tls: Option<ClientTls>,
    refresh: Duration,
) -> watch::Receiver<Vec<String>> {
    let (urls, client_urls) = watch::channel(Vec::new());
    tokio::spawn(async move {
        let mut peer_urls = peer_urls;
        loop {
            let (ask, tls) = (peer_urls.clone(), tls.clone());
            let known = tokio::task::spawn_blocking(move || ask_any(&ask, tls.as_ref())).await;
            let pause = match known {
                Ok(Some((clients, peers))) => {
                    urls.send_replace(clients);
                    // Members come and go; who is one now can be asked next time.
                    peer_urls = peers;
                    refresh
                }
                Ok(None) | Err(_) => Duration::from_secs(1),
            };
            tokio::select! {
                () = urls.closed() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    });
    client_urls
}

/// Client URLs and peer URLs of all members, from the first that answers.
fn ask_any(peer_urls: &[String], tls: Option<&ClientTls>) -> Option<(Vec<String>, Vec<String>)> {
    for url in peer_urls {
        match question::ask_members(url, tls) {
            Ok(known) => {
                let clients = known.members.iter().flat_map(|member| member.client_urls.clone());
                // A socket that a member of another machine names is not on this one.
                let is_near = !is_on_network(url);
                let clients: Vec<String> = clients.filter(|url| is_near || is_on_network(url)).collect();
                let peers = known.members.iter().flat_map(|member| member.peer_urls.clone()).collect();
                if !clients.is_empty() {
                    return Some((clients, peers));
                }
            }
            Err(error) => tracing::warn!("proxy: cannot get the member list from {url}: {error}"),
        }
    }
    None
}

/// The settings of `etcd gateway start`. Source: etcd's `gateway` command.
pub const GATEWAY: Program = Program {
    name: "etcd gateway start",
    cmdline: "etcd-gateway",
    env: "ETCD_GATEWAY",
    settings: &[
        setting(
            "endpoints",
            "127.0.0.1:2379",
            "comma-separated members to forward connections to, as HOST:PORT",
            endpoints,
        ),
        setting("listen-addr", "127.0.0.1:23790", "address to listen on, HOST:PORT", listen_address),
        setting(
            "retry-delay",
            "1m0s",
            "delay before retrying a member after a failed connection",
            checks::duration,
        ),
        setting(
            "discovery-srv",
            "",
            "discover the members from the _etcd-client[-ssl]._tcp SRV records of this domain",
            domain,
        ),
        setting(
            "discovery-srv-name",
            "",
            "look up _etcd-client[-ssl]-NAME._tcp instead of _etcd-client[-ssl]._tcp",
            label,
        ),
        setting(
            "trusted-ca-file",
            "",
            "CA bundle used to verify that discovered members have a certificate for the domain",
            checks::any,
        ),
        switch(
            "insecure-discovery",
            "false",
            "accept discovered members without verifying their certificates",
            checks::boolean,
        ),
    ],
};

/// An endpoint is a URL, or a host and a port.
fn endpoint(text: &str) -> Result<String, String> {
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    url::parse(&url).map_err(|_| format!("{text:?} is not HOST:PORT"))?;
    Ok(url)
}

fn endpoints(value: &str) -> Result<(), String> {
    value.split(',').try_for_each(|text| endpoint(text.trim()).map(drop))
}

fn listen_address(value: &str) -> Result<(), String> {
    match value.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}")) {
        Some(local) => local.parse::<SocketAddr>(),
        None => value.parse(),
    }
    .map(drop)
    .map_err(|_| "expected an IP address and a port, such as 127.0.0.1:23790".to_owned())
}

/// `etcd gateway ...`: passes connections on until it is told to stop.
pub fn gateway(args: &[String]) -> ExitCode {
    // Flags may stand before the word, as cobra takes them.
    let start = args.iter().position(|word| word == "start");
    let Some(place) = start else {
        eprintln!("etcd: usage: etcd gateway start [flags]");
        return ExitCode::FAILURE;
    };
    let rest = [&args[..place], &args[place + 1..]].concat();
    let settings = match GATEWAY.settle_here(&rest, &[]) {
        Ok(settings) => settings,
        Err(error) => return proa_base::cli::fail("etcd gateway", &error),
    };
    proa_base::log::start("info");
    match serve(&settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => proa_base::cli::fail("etcd gateway", &error),
    }
}

fn serve(settings: &Settings) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (urls, rules) = targets(settings).await.map_err(std::io::Error::other)?;
        let address = settings.get("listen-addr").replacen("localhost", "127.0.0.1", 1);
        let address: SocketAddr = address.parse().map_err(std::io::Error::other)?;
        let named = |error: std::io::Error| {
            std::io::Error::new(error.kind(), format!("listen tcp {address}: {error}"))
        };
        let listener = Listen::from(address).bind().map_err(named)?;
        // The words of etcd's gateway: there are programs that wait for them.
        tracing::info!("gateway: ready to proxy client requests at {address} to {}", urls.join(","));
        crate::watchdog::Watchdog::start();
        tell_systemd();
        let (_keep, urls) = watch::channel(urls);
        let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        tokio::select! {
            () = run(&listener, urls, &rules, None) => Ok(()),
            _ = terminate.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    })
}

/// Who is passed on to. Source: etcd's `startGateway`, which turns to
/// `--endpoints` when no member that was found is good.
async fn targets(settings: &Settings) -> Result<(Vec<String>, Rules), String> {
    let records = Records {
        domain: settings.get("discovery-srv").to_owned(),
        suffix: settings.get("discovery-srv-name").to_owned(),
        trusted_ca: settings.given("trusted-ca-file").map(Into::into),
        takes_all: settings.is_on("insecure-discovery"),
    };
    let (found, rejected) = match records.domain.as_str() {
        "" => (Vec::new(), Vec::new()),
        _ => records::find(&records).await?,
    };
    for why in &rejected {
        tracing::warn!("gateway: ignoring a discovered endpoint: {why}");
    }
    let mut urls: Vec<String> = found.iter().map(|endpoint| endpoint.url.clone()).collect();
    if urls.is_empty() {
        urls = settings.list("endpoints").iter().filter_map(|text| endpoint(text).ok()).collect();
    }
    let retry_delay = settings.duration("retry-delay");
    let priorities = found.into_iter().map(|endpoint| (endpoint.url, endpoint.priority)).collect();
    Ok((urls, Rules { retry_delay, priorities }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::{TcpListener, TcpStream};

    #[test]
    fn lost_members_are_asked_last_for_a_while() {
        let lost = Lost::default();
        let urls: Vec<String> = ["a", "b", "c"].map(str::to_owned).to_vec();
        let now = Instant::now();
        let delay = Duration::from_secs(60);
        let mut rules = Rules { retry_delay: delay, priorities: BTreeMap::new() };
        let order = |turn, now| lost.order(urls.clone(), turn, now, &rules).concat();
        assert_eq!((order(0, now), order(1, now), order(5, now)), ("abc".into(), "bca".into(), "cab".into()));
        lost.lock().insert("a".to_owned(), now);
        assert_eq!((order(0, now), order(2, now)), ("bca".into(), "cba".into()));
        assert_eq!(order(0, now + delay), "abc");
        assert!(lost.order(Vec::new(), 3, now, &rules).is_empty());
        rules.priorities = [("a".to_owned(), 1), ("b".to_owned(), 2), ("c".to_owned(), 1)].into();
        let order = |turn| lost.order(urls.clone(), turn, now + delay, &rules).concat();
        assert_eq!((order(0), order(1)), ("acb".to_owned(), "cab".to_owned()));
    }

    #[tokio::test]
    async fn the_gateway_goes_on_to_the_next_member() {
        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = |address: SocketAddr| format!("http://{address}");
        let dead = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let urls = vec![url(dead.local_addr().unwrap()), url(member.local_addr().unwrap())];
        drop(dead);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = member.accept().await.unwrap();
                let mut word = [0; 4];
                stream.read_exact(&mut word).await.unwrap();
                stream.write_all(&[b"re: ", &word[..]].concat()).await.unwrap();
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let listener = Listener::from(listener);
        let (_sender, receiver) = watch::channel(urls);
        tokio::spawn(async move { standby(&listener, receiver, None).await });
        for _ in 0..4 {
            let mut client = TcpStream::connect(address).await.unwrap();
            client.write_all(b"ping").await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert_eq!(answer, "re: ping");
        }
    }

    #[test]
    fn settings_of_the_gateway_are_checked() {
        for setting in GATEWAY.settings.iter().filter(|setting| !setting.default.is_empty()) {
            assert_eq!((setting.check)(setting.default), Ok(()), "{}", setting.name);
        }
        let refusal =
            |arg: &str| GATEWAY.settle(&[arg.to_owned()], &|_| None, &[], &[]).unwrap_err().to_string();
        assert_eq!(refusal("--endpoints=a"), "--endpoints: bad value \"a\": \"a\" is not HOST:PORT");
        assert!(refusal("--listen-addr=x:1").contains("expected an IP address and a port"));
    }
}
