//! Authentication of update requests: `rollout::membership` decides, with what is gathered here.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use http::HeaderMap;
use proa_key::Role;
use proa_transport::tls::TlsError;
use proa_transport::tls::request_signature::{self, Verifier};
use proa_update_model::rollout::membership::{CHALLENGE_HEADER, Challenge};

use crate::config::Config;

/// Interval between warnings about outsiders, who can send any number of requests.
const WARNING_INTERVAL_S: u64 = 60;

/// What is known about the sender of a request before the store is read.
#[derive(Clone, Debug)]
pub enum Sender {
    /// It needs no authentication: the store has none, or its network is trusted.
    Trusted,
    /// It can sign, and needs a challenge for that.
    WantsChallenge,
    /// A machine of the cluster signed it with this challenge, which may be stale.
    Signed(Challenge),
    /// It has no valid signature.
    Unsigned,
}

/// Tells the cluster's machines from other clients.
#[derive(Clone)]
pub struct Members {
    /// `None` if the store needs no client certificate.
    verifier: Option<Verifier>,
    config: Arc<Config>,
}

impl Members {
    /// # Errors
    /// The store's TLS files cannot be used.
    pub fn new(config: Arc<Config>) -> Result<Self, TlsError> {
        let credentials = config.tls.as_ref().filter(|tls| tls.pass.is_some() || tls.identity.is_some());
        Ok(Self { verifier: credentials.map(Verifier::new).transpose()?, config })
    }

    /// Classifies the sender of `document`.
    pub fn sender(&self, headers: &HeaderMap, document: &[u8], peer: IpAddr) -> Sender {
        let peer = peer.to_canonical();
        let is_trusted = self.config.trusted_networks.iter().any(|network| network.contains(&peer));
        let verifier = self.verifier.as_ref().filter(|verifier| !verifier.accepts_unauthenticated());
        let Some(verifier) = verifier.filter(|_| !is_trusted) else { return Sender::Trusted };
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let signed = |challenge: Challenge| {
            let signer =
                verifier.verify(header(request_signature::HEADER)?, &challenge.message(document)).ok()?;
            (signer.role == Role::Machine).then_some(Sender::Signed(challenge))
        };
        let sender = header(CHALLENGE_HEADER)
            .and_then(|text| text.parse().map_or(Some(Sender::WantsChallenge), signed));
        sender.unwrap_or(Sender::Unsigned)
    }
}

/// Logs, at most once a minute, that a client is served outside the rollout.
pub fn warn_of_outsider(machine: &str, address: &str, now_unix_s: u64) {
    static WARNED_UNIX_S: AtomicU64 = AtomicU64::new(0);
    if WARNED_UNIX_S.load(Ordering::Relaxed).abs_diff(now_unix_s) >= WARNING_INTERVAL_S {
        WARNED_UNIX_S.store(now_unix_s, Ordering::Relaxed);
        tracing::warn!(
            "client {machine} at {address} is not a machine of this cluster: it gets updates, but is not \
             listed, takes no rollout slot, and its reports are ignored. To include it, set --trusted-networks"
        );
    }
}
