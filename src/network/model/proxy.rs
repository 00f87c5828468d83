//! The proxy's routing table.
//!
//! HAProxy never reloads: its configuration is constant, and routes are entries of a map. An entry leads to a
//! port of the service address, from which the kernel balances connections like any others.
//!
//! After a reload, old processes would keep their connections and send requests to replicas that are gone.
//! Certificates use the runtime API.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddrV4},
};

use data_encoding::HEXLOWER;
use proa_fleet_model::service::route_policy::{AllCredentials, Cidr};
use proa_fleet_model::service::{name::Name, records::SecretId, route::Route};
use sha1::{Digest, Sha1};

use crate::{
    policy,
    rotation::{Candidates, Tier, tier},
    state::State,
};

/// The user and group ID of the proxy, as in the image's `/etc/passwd`.
pub const PROXY_ID: u32 = 193;

/// The load balancers and CDNs in front of the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upstream {
    /// Those whose `X-Forwarded-For` and `X-Forwarded-Proto` are trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Those that start each connection with a PROXY header.
    pub proxy_protocol: Vec<Cidr>,
}

/// The names and contents of the files that HAProxy reads only when it starts.
pub fn constant_files(
    upstream: &Upstream,
    memory_mib: u64,
    max_open_files: u64,
) -> [(&'static str, String); 4] {
    let lines = |all: &[Cidr]| all.iter().map(|it| format!("{}\n", it.0)).collect();
    [
        ("trusted-proxies.list", lines(&upstream.trusted_proxies)),
        ("proxy-protocol.list", lines(&upstream.proxy_protocol)),
        ("actions.lua", include_str!("actions.lua").to_owned()),
        ("haproxy.cfg", configuration(memory_mib, max_open_files)),
    ]
}

/// HAProxy's configuration. Its buffers can take about a quarter of the machine's memory.
fn configuration(memory_mib: u64, max_open_files: u64) -> String {
    let connections = (memory_mib * 2).clamp(1024, 65_536).min(max_open_files / 3);
    let presets = format!(
        "global\n    setenv MAX_CONNECTIONS {connections}\n    setenv BUSY_CONNECTIONS {}\n",
        connections / 2
    );
    presets + include_str!("haproxy.cfg")
}

/// The routes of one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The entries of HAProxy's map; `haproxy.cfg` describes their values.
    pub map: BTreeMap<String, String>,
    /// The replicas behind each address that the proxy connects to.
    pub backends: BTreeMap<SocketAddrV4, BTreeSet<SocketAddrV4>>,
    /// The host names that need a certificate.
    pub hosts: BTreeSet<String>,
    /// For the ID of each route with credentials: its URL, and the records that have them, by preference.
    confidential: BTreeMap<String, (String, Vec<SecretId>)>,
}

/// A service's offer to serve a URL.
struct Claim<'a> {
    service: &'a Name,
    route: &'a Route,
    replicas: BTreeSet<SocketAddrV4>,
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&Sha1::digest(text)[..8])
}

/// The records with a route's credentials. During a deployment, that of most replicas in rotation comes first.
fn records(state: &State, claim: &Claim) -> Vec<SecretId> {
    let mut counts = BTreeMap::<&SecretId, usize>::new();
    for (_, endpoint) in state.all_endpoints().filter(|(_, it)| it.service == *claim.service) {
        let same = |it: &&Route| it.url() == claim.route.url() && it.policy == claim.route.policy;
        for id in endpoint.definition.network.routes.iter().filter(same).flat_map(|it| &it.credentials) {
            let is_in_rotation = claim.replicas.iter().any(|it| *it.ip() == endpoint.address);
            *counts.entry(id).or_default() += usize::from(is_in_rotation);
        }
    }
    let mut used = Vec::from_iter(counts.into_iter().filter(|(_, count)| *count > 0));
    used.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    used.into_iter().map(|(id, _)| id.clone()).collect()
}

/// The records with the credentials of all replicas' routes, including replicas that are still starting.
pub fn wanted_records(state: &State) -> BTreeSet<SecretId> {
    let routes = state.all_endpoints().flat_map(|(_, it)| &it.definition.network.routes);
    routes.filter_map(|it| it.credentials.clone()).collect()
}

/// Each URL's service. During a deployment that moves a URL or changes its options, that is the old one until the
/// new one is healthy.
fn claims(state: &State) -> BTreeMap<String, Claim<'_>> {
    let mut candidates = Candidates::new();
    for endpoint in state.live_endpoints() {
        for route in &endpoint.definition.network.routes {
            let Some((tier, port)) = tier(state, endpoint).zip(route.port) else { continue };
            let key = (route.url(), &endpoint.service, route.strip_prefix, &route.policy);
            let tiers = candidates.entry(key).or_default();
            tiers.entry(tier).or_default().insert(SocketAddrV4::new(endpoint.address, port));
        }
    }
    let mut offers = Vec::new();
    for (service, definition) in state.definitions() {
        for route in &definition.network.routes {
            let best = candidates
                .remove(&(route.url(), service, route.strip_prefix, &route.policy))
                .and_then(|mut it| it.pop_first());
            let (tier, replicas): (Option<Tier>, _) = best.unzip();
            offers.push((
                (tier.is_none(), tier),
                Claim { service, route, replicas: replicas.unwrap_or_default() },
            ));
        }
    }
    // The sort is stable and current definitions come first. Of equal keys, the map keeps the last.
    offers.sort_by_key(|(preference, _)| *preference);
    offers.into_iter().rev().map(|(_, claim)| (claim.route.url(), claim)).collect()
}

impl Routes {
    /// Computes the table.
    pub fn plan(state: &State) -> Self {
        let (mut routes, mut guarded) = (Self::default(), BTreeSet::new());
        for (url, claim) in claims(state) {
            let route = claim.route;
            guarded.extend(route.policy.restricts_access().then(|| url.clone()));
            routes.hosts.extend(route.tls_host().map(str::to_owned));
            if route.tls {
                routes
                    .map
                    .entry(format!("http://{}", route.location))
                    .or_insert_with(|| "redirect".to_owned());
            }
            let address = state.service_address(claim.service).filter(|_| !claim.replicas.is_empty());
            let destination = match address {
                _ if !route.is_proxied() => "none:0.0.0.0:0:1:0".to_owned(),
                Some(address) => routes.add_backends(address, &claim, state.subnet.gateway()),
                None => {
                    routes.map.insert(url, "unavailable".to_owned());
                    continue;
                }
            };
            let stripped =
                if route.strip_prefix { route.location.path().trim_end_matches('/').len() } else { 0 };
            let options =
                if route.has_policy() { routes.add_options(state, &claim, address) } else { String::new() };
            routes
                .map
                .insert(url, format!("{destination}:{stripped}:{}{options}", policy::backend(&route.policy)));
        }
        if !guarded.is_empty() {
            routes.add_lowercase_urls(&guarded);
        }
        routes
    }

    /// Adds each URL in lower case, with the ID of its route if that is `guarded`. Of equal URLs, a guarded one counts.
    fn add_lowercase_urls(&mut self, guarded: &BTreeSet<String>) {
        let mut entries = BTreeMap::new();
        for (url, entry) in self.map.iter().filter(|(key, _)| key.contains("://")) {
            let value = entries
                .entry(url.to_lowercase().replacen("://", "-lower://", 1))
                .or_insert("open".to_owned());
            if guarded.contains(url) {
                *value = entry.rsplit(':').next().unwrap_or_default().to_owned();
            }
        }
        self.map.extend(entries);
    }

    /// [`Self::map`] with the credentials. A route whose credentials are absent responds with 503.
    pub fn with_credentials(&self, all: &AllCredentials) -> BTreeMap<String, String> {
        let mut map = self.map.clone();
        for (id, (url, records)) in &self.confidential {
            let credentials = records.iter().find_map(|it| all.get(it)?.get(url));
            let entries = credentials.into_iter().flat_map(policy::confidential_entries);
            map.extend(entries.map(|(key, value)| (format!("{id}/{key}"), value)));
        }
        map
    }

    /// Returns the last fields of the route's entry.
    fn add_options(&mut self, state: &State, claim: &Claim, address: Option<Ipv4Addr>) -> String {
        let Claim { service, route, replicas } = claim;
        let bucket = hash(&format!("{service} {:?}", route.policy));
        let (id, mut entries) =
            (hash(&format!("{} {bucket}", route.url())), policy::public_entries(&route.policy, &bucket));
        if let Some(address) = address.filter(|_| route.policy.sticky_cookie.is_some()) {
            for (index, replica) in replicas.iter().enumerate() {
                let token = hash(&format!("{service} {}", replica.ip()));
                let port = self.add_listener(address, &format!("{id} {token}"), [*replica].into());
                entries.push((format!("replica/{token}/"), port.to_string()));
                entries.push((format!("token/{index}/"), token));
            }
        }
        if route.policy.has_credentials() {
            self.confidential.insert(id.clone(), (route.url(), records(state, claim)));
        }
        self.map.extend(entries.into_iter().map(|(key, value)| (format!("{id}/{key}"), value)));
        format!(":{}:{id}", policy::names(&route.policy))
    }

    /// Returns a free port of the service address, which is the same for the same name unless two collide.
    fn add_listener(&mut self, address: Ipv4Addr, name: &str, replicas: BTreeSet<SocketAddrV4>) -> u16 {
        let digest = Sha1::digest(name);
        let ports = (u16::from_be_bytes([digest[0], digest[1]]).max(1)..=u16::MAX).chain(1..=u16::MAX);
        let mut free = ports.filter(|port| !self.backends.contains_key(&SocketAddrV4::new(address, *port)));
        let port = free.next().unwrap_or(u16::MAX);
        self.backends.extend((!replicas.is_empty()).then_some((SocketAddrV4::new(address, port), replicas)));
        port
    }

    /// Returns the first fields of the route's entry.
    fn add_backends(&mut self, address: Ipv4Addr, claim: &Claim, gateway: Ipv4Addr) -> String {
        let (route, mut replicas) = (claim.route, claim.replicas.clone());
        let (pool, count) = (HEXLOWER.encode(&Sha1::digest(format!("{replicas:?}"))[..4]), replicas.len());
        // A unit's port may be podman's DNAT rule, and one machine translates a connection only once.
        let local = replicas.iter().copied().find(|replica| *replica.ip() == gateway);
        replicas.retain(|replica| *replica.ip() != gateway);
        let count = if replicas.is_empty() { 1 } else { count };
        let port = self.add_listener(address, &route.url(), replicas);
        format!("{pool}:{address}:{port}:{count}:{}", local.map_or(0, |it| it.port()))
    }
}
