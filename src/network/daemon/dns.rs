//! `netd dns`: the replicas' DNS server.
//!
//! It is an unprivileged process of its own that reads netd's zone file, so names resolve while netd is down.
//! systemd owns the sockets and queues queries during a restart.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::{fd::FromRawFd, unix::fs::MetadataExt},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::future::select_ok;
use proa_base::{dns::ResolvConf, notify};
use proa_network_client::{Context, Error};
use proa_network_model::dns::{Code, MAX_MESSAGE_BYTES, MAX_UDP_BYTES, Query};
use proa_network_model::zone::{Resolution, Zone};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{interval, sleep, timeout},
};

use crate::ZONE_FILE;

/// Forwarded queries and TCP connections of one replica. Local names over UDP do not count.
const MAX_TASKS_PER_CLIENT: usize = 1024;
/// The part of those that is reserved for each replica.
const RESERVED_TASKS_PER_CLIENT: usize = 64;
/// The tasks beyond their reservations of all replicas together. A task has up to three sockets, and the total
/// must stay below the unit's `LimitNOFILE=`.
const MAX_SHARED_TASKS: usize = 4096;
/// Below the 5 s after which resolvers retry.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);
/// The head start of each upstream server over the next one.
const FALLBACK_DELAY: Duration = Duration::from_millis(500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest EDNS payload in common use.
const MAX_DATAGRAM_BYTES: usize = 4096;

#[derive(Clone, Copy)]
enum Transport {
    Udp,
    Tcp,
}

/// The zone, with the inode number and modification time of the file that it was read from.
#[derive(Default)]
struct ZoneCache(Mutex<(Option<(u64, i64)>, Zone)>);

enum Outcome {
    Respond(Vec<u8>),
    Forward(Vec<IpAddr>),
}

impl ZoneCache {
    fn resolve(&self, client: SocketAddr, query: &Query, max_bytes: usize) -> Outcome {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let version = fs::metadata(ZONE_FILE).ok().map(|file| (file.ino(), file.mtime_nsec()));
        if version != cache.0
            && let Some(zone) = fs::read(ZONE_FILE).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
        {
            *cache = (version, zone);
        }
        let SocketAddr::V4(client) = client else { return Outcome::Respond(query.respond(Code::Refused)) };
        match cache.1.resolve(*client.ip(), &query.name) {
            Resolution::Addresses(addresses) => Outcome::Respond(query.answer(None, &addresses, max_bytes)),
            Resolution::Own(own, others) => Outcome::Respond(query.answer(Some(own), &others, max_bytes)),
            Resolution::Unknown => Outcome::Respond(query.respond(Code::NoSuchName)),
            Resolution::Refused => Outcome::Respond(query.respond(Code::Refused)),
            Resolution::Forward(servers) => Outcome::Forward(servers),
        }
    }
}

/// The running tasks.
struct Quotas {
    /// By the last octet of the client's address, which identifies a replica.
    clients: BTreeMap<u8, Arc<Semaphore>>,
    shared: Arc<Semaphore>,
}

/// The client's permit, and a shared one if its reservation is used up.
type Permit = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Quotas {
    fn new() -> Self {
        Self { clients: BTreeMap::new(), shared: Arc::new(Semaphore::new(MAX_SHARED_TASKS)) }
    }

    fn acquire(&mut self, client: SocketAddr) -> Option<Permit> {
        let IpAddr::V4(address) = client.ip() else { return None };
        let key = if address.is_loopback() { 0 } else { address.octets()[3] };
        let quota = self.clients.entry(key).or_insert_with(|| Arc::new(Semaphore::new(MAX_TASKS_PER_CLIENT)));
        let is_reserved = MAX_TASKS_PER_CLIENT - quota.available_permits() < RESERVED_TASKS_PER_CLIENT;
        let shared = if is_reserved { None } else { Some(self.shared.clone().try_acquire_owned().ok()?) };
        Some((quota.clone().try_acquire_owned().ok()?, shared))
    }
}

/// Serves the sockets of `netd-dns.socket` until the process is killed.
///
/// # Errors
/// If systemd has not passed them.
pub async fn serve() -> Result<(), Error> {
    let (udp, tcp) = inherit_sockets().context("serve DNS")?;
    let (udp, zone, mut quotas) = (Arc::new(udp), Arc::new(ZoneCache::default()), Quotas::new());
    let mut watchdog = interval(notify::watchdog_interval().unwrap_or(IDLE_TIMEOUT));
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        tokio::select! {
            _ = watchdog.tick() => notify::watchdog_ping(),
            Ok((stream, client)) = tcp.accept() => {
                if let Some(permit) = quotas.acquire(client) {
                    tokio::spawn(serve_connection(stream, zone.clone(), permit));
                }
            }
            Ok((length, client)) = udp.recv_from(&mut buffer) => {
                let Some(query) = Query::parse(&buffer[..length]) else { continue };
                let response = match (zone.resolve(client, &query, MAX_UDP_BYTES), quotas.acquire(client)) {
                    (Outcome::Respond(response), _) => response,
                    (Outcome::Forward(_), None) => query.respond(Code::ServerFailure),
                    (Outcome::Forward(servers), Some(permit)) => {
                        let (udp, message) = (udp.clone(), buffer[..length].to_vec());
                        tokio::spawn(async move {
                            let _permit = permit;
                            udp.try_send_to(&forward(&message, servers, Transport::Udp).await?, client).ok()
                        });
                        continue;
                    }
                };
                let _ = udp.try_send_to(&response, client);
            }
        }
    }
}

/// Source: sd_listen_fds(3).
fn inherit_sockets() -> io::Result<(UdpSocket, TcpListener)> {
    let is_set = |name, value: u32| std::env::var(name) == Ok(value.to_string());
    if !is_set("LISTEN_FDS", 2) || !is_set("LISTEN_PID", std::process::id()) {
        return Err(io::Error::other(
            "expected the sockets of netd-dns.socket; start netd-dns.service instead",
        ));
    }
    // SAFETY: systemd has passed these descriptors, and nothing else in the process owns them.
    let (udp, tcp) = unsafe { (std::net::UdpSocket::from_raw_fd(3), std::net::TcpListener::from_raw_fd(4)) };
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    Ok((UdpSocket::from_std(udp)?, TcpListener::from_std(tcp)?))
}

async fn serve_connection(mut stream: TcpStream, zone: Arc<ZoneCache>, _permit: Permit) -> Option<()> {
    let client = stream.peer_addr().ok()?;
    loop {
        let message = timeout(IDLE_TIMEOUT, read_frame(&mut stream)).await.ok()?.ok()?;
        let response = match zone.resolve(client, &Query::parse(&message)?, MAX_MESSAGE_BYTES) {
            Outcome::Respond(response) => response,
            Outcome::Forward(servers) => forward(&message, servers, Transport::Tcp).await?,
        };
        timeout(IDLE_TIMEOUT, write_frame(&mut stream, &response)).await.ok()?.ok()?;
    }
}

async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).await
}

/// The first result from an upstream server, or SERVFAIL.
async fn forward(message: &[u8], mut servers: Vec<IpAddr>, transport: Transport) -> Option<Vec<u8>> {
    let query = &Query::parse(message)?;
    if servers.is_empty() {
        let machine = ResolvConf::parse(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        servers.extend(machine.servers.iter().map(|server| server.ip));
    }
    let attempts = servers.into_iter().zip(0..).map(|(server, position)| {
        Box::pin(async move {
            sleep(FALLBACK_DELAY * position).await;
            exchange(message, server, transport)
                .await
                .ok()
                .filter(|response| query.is_resolved_by(response))
                .ok_or(())
        })
    });
    match timeout(FORWARD_TIMEOUT, select_ok(attempts)).await {
        Ok(Ok((response, _))) => Some(response),
        Ok(Err(())) | Err(_) => Some(query.respond(Code::ServerFailure)),
    }
}

async fn exchange(message: &[u8], server: IpAddr, transport: Transport) -> io::Result<Vec<u8>> {
    match transport {
        Transport::Tcp => {
            let mut stream = proa_transport::host::connect(&server.to_string(), 53).await?;
            write_frame(&mut stream, message).await?;
            read_frame(&mut stream).await
        }
        Transport::Udp => {
            let any: IpAddr =
                if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = crate::bind_udp((any, 0).into())?;
            socket.connect((server, 53)).await?;
            socket.send(message).await?;
            let mut response = vec![0; MAX_DATAGRAM_BYTES];
            let length = socket.recv(&mut response).await?;
            response.truncate(length);
            Ok(response)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bursts_of_other_replicas_leave_each_its_reservation() {
        let mut quotas = Quotas::new();
        let mut burst =
            |host: u8| Vec::from_iter(std::iter::from_fn(|| quotas.acquire(([10, 0, 0, host], 9).into())));
        let held: Vec<_> = (2..10).map(&mut burst).collect();
        assert_eq!([held[0].len(), held[7].len()], [MAX_TASKS_PER_CLIENT, RESERVED_TASKS_PER_CLIENT]);
        drop(held);
        assert_eq!(burst(9).len(), MAX_TASKS_PER_CLIENT);
    }
}
