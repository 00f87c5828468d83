//! Who is served what, where a cluster's key closes the store.
//!
//! Machines and operators have all of it. What others are held to is bounds of their
//! connection ([`Bounds`]), beside what the store's own users are asked for.

use std::sync::Arc;

use proa_base::cmdline;
use proa_etcd_store::Bounds;
use proa_key::Role;
use proa_net::tls::server::ClientName;

use crate::grpc::Front;

/// Below these keys is what the cluster lives by. Who can write there is root on every
/// machine: a unit is a key.
const GUARDED: [&str; 2] = ["/proa/", "/_coreos.com/"];
/// Words of the kernel command line that have others of our programs keep it elsewhere.
const ELSEWHERE: [&str; 2] = ["fleet.etcd-key-prefix", "omaha.prefix"];

/// What those are held to who may not do everything.
#[derive(Debug)]
pub struct Guests {
    viewers: Arc<Bounds>,
    apps: Arc<Bounds>,
    /// Where programs of this machine reach the store.
    here: Option<String>,
}

impl Guests {
    /// With these client URLs of the member, on a machine with this kernel command line.
    pub fn new(client_urls: &[String], line: &str) -> Self {
        let here = client_urls.first().map(|url| url.replacen("https://", "http://", 1));
        let apps = Arc::new(Bounds::without(&guarded(line)));
        Self { viewers: Arc::new(Bounds::reading()), apps, here }
    }
}

fn guarded(line: &str) -> Vec<String> {
    let words = cmdline::parse(line);
    let elsewhere = ELSEWHERE.into_iter().filter_map(|key| cmdline::last(&words, key));
    let prefixes = GUARDED.into_iter().chain(elsewhere);
    prefixes.map(|prefix| format!("{}/", prefix.trim_end_matches('/'))).collect()
}

impl Front {
    /// The same services for a connection of somebody with this role.
    pub fn to(self: &Arc<Self>, role: Role, name: Option<&ClientName>) -> Arc<Self> {
        let Guests { viewers, apps, here } = &*self.guests;
        let (bounds, only_url) = match role {
            Role::Machine | Role::Operator => return Arc::clone(self),
            Role::Viewer => (viewers, None),
            Role::App => (apps, None),
            // It speaks no TLS, which all members ask for who are not on its machine.
            Role::Program => {
                (apps, name.map(|ClientName(at)| format!("http://{at}")).or_else(|| here.clone()))
            }
        };
        let auth = self.auth.within(Arc::clone(bounds));
        Arc::new(Self { auth, only_url, ..Self::clone(self) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_elsewhere_is_guarded_there() {
        assert_eq!(guarded("quiet"), ["/proa/", "/_coreos.com/"]);
        let line = "fleet.etcd_key_prefix=/units omaha.prefix=/o/";
        assert_eq!(guarded(line), ["/proa/", "/_coreos.com/", "/units/", "/o/"]);
    }
}
