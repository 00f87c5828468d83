//! Authentication of API requests.
//!
//! On a machine with the cluster key, mutual TLS identifies the caller. On a user's computer omahad
//! has no server certificate, and reaches the store with that user's identity, which it must not
//! lend out. There omahactl signs each request with its own identity; an unsigned request is
//! accepted from the Unix user who runs omahad, and from root, who can read the identity file anyway.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
};

use http::{Method, StatusCode, header, request::Parts};
use proa_key::Role;
use proa_transport::tls::request_signature::{self, Subject, Verifier};
use proa_transport::tls::{Guest, Pass, TlsError, certificates};

use crate::{config::Config, error::Refused, store::Store};

/// The header that makes a signed request unique: `UNIX_SECONDS.RANDOM`.
pub const NONCE_HEADER: &str = "proa-nonce";
/// Largest difference between a nonce's time and ours.
const CLOCK_SKEW_S: u64 = 300;
/// Nonces that are remembered for each user: 30 requests a second, about 1 MB.
const NONCES_MAX: usize = 10_000;

/// The message that omahactl signs. An upload passes no `body`: its hash is in `target`.
pub fn message(method: &Method, target: &str, nonce: &str, body: &[u8]) -> Vec<u8> {
    [format!("omahactl {method} {target} {nonce}\n").as_bytes(), body].concat()
}

/// The sender of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The user's name, or the address of a caller without one.
    pub name: String,
    /// `None` where the API needs no authentication.
    pub role: Option<Role>,
}

/// Identifies callers.
#[derive(Clone, Default)]
pub struct Callers {
    /// Present if omahad reaches the store with a user's identity.
    user: Option<Arc<UserIdentity>>,
}

struct UserIdentity {
    subject: Subject,
    verifier: Verifier,
    /// The API's own address, if that is loopback.
    loopback: Option<SocketAddr>,
    started_unix_s: u64,
    /// The time of each accepted nonce, by user.
    nonces: Mutex<BTreeMap<String, BTreeMap<String, u64>>>,
}

impl Callers {
    /// For an API that listens on `address`.
    ///
    /// # Errors
    /// The store's TLS files cannot be used.
    pub fn new(config: &Config, address: SocketAddr, now_unix_s: u64) -> Result<Self, TlsError> {
        let Some(tls) = &config.tls else { return Ok(Self { user: None }) };
        let subject = match (&tls.pass, &tls.identity) {
            (Some(Pass::Person(file)), _) | (None, Some((file, _))) => {
                certificates(file)?.first().and_then(Subject::of)
            }
            (Some(_), _) | (None, None) => None,
        };
        let Some(subject) = subject else { return Ok(Self { user: None }) };
        let loopback = Some(address).filter(|address| address.ip().is_loopback());
        if loopback.is_none() {
            tracing::warn!(
                "--api-listen={address} is not loopback: every unauthenticated client that reaches it acts as \
                 user {:?}. Listen on 127.0.0.1, or run omahad on a machine of the cluster",
                subject.name
            );
        }
        let (verifier, nonces) = (Verifier::new(tls)?, Mutex::default());
        let user = UserIdentity { subject, verifier, loopback, started_unix_s: now_unix_s, nonces };
        Ok(Self { user: Some(Arc::new(user)) })
    }

    /// The caller of a request; `body` is empty for an upload.
    ///
    /// # Errors
    /// 403 with the reason; 503 if revocations cannot be read.
    pub async fn identify(
        &self,
        store: &Store,
        request: &Parts,
        body: &[u8],
        peer: SocketAddr,
        now_unix_s: u64,
    ) -> Result<Caller, Refused> {
        if let Some(caller) = request.extensions.get::<Arc<Caller>>() {
            return Ok(Caller { name: caller.name.clone(), role: caller.role });
        }
        let address = || peer.ip().to_canonical().to_string();
        if let Some(guest) = request.extensions.get::<Guest>() {
            return Ok(Caller { name: guest.name.clone().unwrap_or_else(address), role: Some(guest.role) });
        }
        let anonymous = || Ok(Caller { name: address(), role: None });
        let Some(user) = &self.user else { return anonymous() };
        let text = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
        let subject = match (text(request_signature::HEADER), user.loopback) {
            (Some(signature), _) => {
                let nonce = text(NONCE_HEADER).unwrap_or_default();
                let target = request.uri.path_and_query().map_or("", |target| target.as_str());
                let message = message(&request.method, target, nonce, body);
                let subject = user.verifier.verify(signature, &message).map_err(forbidden)?;
                refuse_revoked(store, &subject, now_unix_s).await?;
                user.accept_once(&subject.name, nonce, now_unix_s).map_err(forbidden)?;
                subject
            }
            (None, None) => return anonymous(),
            // A web page can make the user's own browser send a request.
            (None, Some(own)) if is_own_user(peer, own) && !request.headers.contains_key(header::ORIGIN) => {
                user.subject.clone()
            }
            (None, Some(_)) => {
                return Err(forbidden("authentication required: pass --identity FILE to omahactl"));
            }
        };
        Ok(Caller { name: subject.name, role: Some(subject.role) })
    }
}

impl UserIdentity {
    fn accept_once(&self, user: &str, nonce: &str, now_unix_s: u64) -> Result<(), &'static str> {
        let is_current = |unix_s: &u64| unix_s.abs_diff(now_unix_s) <= CLOCK_SKEW_S;
        let unix_s =
            nonce.split_once('.').filter(|_| nonce.len() <= 64).and_then(|(unix_s, _)| unix_s.parse().ok());
        // The nonces of an earlier process are not known.
        let unix_s = unix_s.filter(|unix_s| is_current(unix_s) && *unix_s >= self.started_unix_s);
        let unix_s = unix_s.ok_or("the request's signature is stale; check the clocks of both computers")?;
        let mut users = self.nonces.lock().unwrap_or_else(PoisonError::into_inner);
        let nonces = users.entry(user.to_owned()).or_default();
        nonces.retain(|_, unix_s| is_current(unix_s));
        if nonces.len() >= NONCES_MAX {
            return Err("too many requests in five minutes; try again later");
        }
        nonces.insert(nonce.to_owned(), unix_s).map_or(Ok(()), |_| Err("the request was replayed"))
    }
}

fn forbidden(reason: &str) -> Refused {
    Refused::new(StatusCode::FORBIDDEN, reason)
}

async fn refuse_revoked(store: &Store, subject: &Subject, now_unix_s: u64) -> Result<(), Refused> {
    let (_, revoked) = proa_etcd_client::identities::revoked(&store.client).await?;
    match revoked.has(&subject.name, subject.issued_unix_s, now_unix_s) {
        true => Err(forbidden(&format!("the identity of {} was revoked", subject.name))),
        false => Ok(()),
    }
}

/// Whether root or this process's user owns the client's end of a loopback connection.
fn is_own_user(client: SocketAddr, server: SocketAddr) -> bool {
    // SAFETY: geteuid(2) takes no arguments and cannot fail.
    let own = unsafe { libc::geteuid() };
    let table = std::fs::read_to_string(if server.is_ipv4() { "/proc/net/tcp" } else { "/proc/net/tcp6" });
    table.ok().and_then(|table| owner(&table, client, server)).is_some_and(|uid| uid == 0 || uid == own)
}

/// The user id of a connection's socket. Source: the kernel's `proc_net_tcp.rst`.
fn owner(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    /// A socket that its process has closed is listed as root's, in another state.
    const ESTABLISHED: &str = "01";
    let (local, remote) = (in_table(local), in_table(remote));
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, from, to, ESTABLISHED, _, _, _, uid, ..] if from == local && to == remote => uid.parse().ok(),
        _ => None,
    })
}

fn in_table(address: SocketAddr) -> String {
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |bytes: &[u8]| format!("{:08X}", u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]));
    format!("{}:{:04X}", octets.chunks(4).map(word).collect::<String>(), address.port())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_has_the_owner_of_its_client_socket_while_that_is_open() {
        let table =
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
            0: 0100007F:1F41 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1000        0 501 1
            1: 0100007F:9C40 0100007F:1F41 01 00000000:00000000 00:00000000 00000000  1001        0 502 1
            2: 0100007F:9C41 0100007F:1F41 05 00000000:00000000 03:00001000 00000000     0        0 0 3";
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(
            [40000, 40001, 40002].map(|port| owner(table, at(port), at(8001))),
            [Some(1001), None, None]
        );
    }
}
