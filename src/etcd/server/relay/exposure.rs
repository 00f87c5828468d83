//! Keeps a gateway or gRPC proxy from lending the rights of a local program to the network.
//!
//! A member with a cluster key accepts plaintext connections from its own machine. A proxy on that
//! machine makes every client look like one of those.

use std::io;

use proa_base::{exposure::Permission, net};
use proa_etcd_api::url::{self, Address};
use proa_transport::reject::{Reason, reject};
use proa_transport::tls::{Pass, Stream, read_keys};
use proa_transport::{Socket, host};

const REFUSAL: &str = "client certificate required: this proxy runs on a machine with a cluster key and \
    forwards unauthenticated requests only from that machine; connect to a member with --identity FILE";
const NOT_OPEN: &str = "this proxy runs on a machine without a cluster key, and forwards requests to its store \
    only from that machine. To allow others, set the kernel parameter proa.open";

/// Refuses an unauthenticated client of another host if one of `endpoints` would take it for a
/// local program.
pub(crate) async fn guard(client: &mut Stream<Socket>, endpoints: &[String]) -> io::Result<()> {
    if client.socket().is_from_here() {
        return Ok(());
    }
    let Some(refusal) = refusal() else { return Ok(()) };
    for endpoint in endpoints {
        if is_local(endpoint).await {
            reject(client, Reason::Forbidden, refusal).await;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal));
        }
    }
    Ok(())
}

/// The reason why this machine requires authentication, if it does. A key that this user cannot read counts.
fn refusal() -> Option<&'static str> {
    match Pass::of_machine() {
        Ok(None) => (Permission::current() == Permission::Denied).then_some(NOT_OPEN),
        Ok(Some(pass)) => (!read_keys(pass.file()).is_ok_and(|keys| keys.takes_open)).then_some(REFUSAL),
        Err(_) => Some(REFUSAL),
    }
}

/// Whether a URL may lead to this machine. In doubt it does.
async fn is_local(endpoint: &str) -> bool {
    let Ok(Address::Tcp(there)) = url::parse(endpoint).map(|url| url.address) else { return true };
    let (Ok(found), Ok(locals)) = (host::lookup(&there.host, there.port).await, net::locals()) else {
        return true;
    };
    found
        .iter()
        .map(|address| address.ip().to_canonical())
        .any(|ip| ip.is_loopback() || ip.is_unspecified() || locals.iter().any(|local| local.address == ip))
}
