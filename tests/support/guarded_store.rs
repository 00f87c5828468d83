//! A store that its clients reach by TLS alone, and with a certificate.

use std::path::Path;

use super::{
    etcd::{Cluster, Member, free_url},
    pki::Ca,
};

/// Such a store, and what its clients need.
pub struct GuardedStore {
    /// It still answers plainly, which no member tells anybody: so the test can ask it.
    pub cluster: Cluster,
    /// Where clients are to ask, parted by commas.
    pub urls: String,
    /// What lets them in, as flags of our daemons.
    pub flags: [String; 3],
}

impl GuardedStore {
    pub fn start(folder: &Path, size: usize) -> Self {
        let ca = Ca::new(folder, "store-ca");
        let (server, client) = (ca.sign("server", 1), ca.sign("client", 2));
        let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
        let peers: Vec<String> = (0..size).map(|_| free_url()).collect();
        let list: Vec<String> = peers.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
        let mut urls = Vec::new();
        let member = |(number, peer): (usize, &String)| {
            let mut member = Member::new(folder, &format!("m{number}"), peer, &list.join(","), &[]);
            let url = member.client_url.replace("http://", "https://");
            member.add_flags(&[
                &format!("--listen-client-urls={},{url}", member.client_url),
                &format!("--advertise-client-urls={url}"),
                &flag("cert-file", &server.certificate),
                &flag("key-file", &server.key),
                &flag("trusted-ca-file", &ca.path()),
                "--client-cert-auth",
            ]);
            urls.push(url);
            member
        };
        let members = peers.iter().enumerate().map(member).collect();
        let flags = [
            flag("etcd-cafile", &ca.path()),
            flag("etcd-certfile", &client.certificate),
            flag("etcd-keyfile", &client.key),
        ];
        Self { cluster: Cluster::start_these(members), urls: urls.join(","), flags }
    }
}
