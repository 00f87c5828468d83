//! Keeps a gateway or gRPC proxy from lending the rights of a local program to the network.
//!
//! A member with a cluster key accepts plaintext connections from its own machine. A proxy on that
//! machine makes every client look like one of those.

use std::io;

use proa_base::net;
use proa_etcd_api::url::{self, Address};
use proa_transport::reject::{Reason, reject};
use proa_transport::tls::{Pass, Stream, read_keys};
use proa_transport::{Socket, host};

const REFUSAL: &str = "client certificate required: this proxy runs on a machine with a cluster key and \
    forwards unauthenticated requests only from that machine; connect to a member with --identity FILE";

/// Refuses an unauthenticated client of another host if one of `endpoints` would take it for a
/// local program.
pub(crate) async fn guard(client: &mut Stream<Socket>, endpoints: &[String]) -> io::Result<()> {
    if client.socket().is_from_here() || !requires_authentication() {
        return Ok(());
    }
    for endpoint in endpoints {
        if is_local(endpoint).await {
            reject(client, Reason::Forbidden, REFUSAL).await;
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, REFUSAL));
        }
    }
    Ok(())
}

/// Whether this machine has a cluster key without `open`. A key that this user cannot read counts.
fn requires_authentication() -> bool {
    match Pass::of_machine() {
        Ok(None) => false,
        Ok(Some(pass)) => !read_keys(pass.file()).is_ok_and(|keys| keys.takes_open),
        Err(_) => true,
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
