//! The `firewall.*` settings.

use proa_base::cmdline;
use proa_base::safe_defaults::{self, SafeDefault};
use proa_base::settings::{Program, review, setting};
use proa_network_client::Error;
use proa_network_model::ruleset::policy::{Forward, Networks, Peers, Policy, parse_networks, parse_ports};

/// The table of settings.
pub const PROGRAM: Program = Program {
    name: "netd firewall",
    cmdline: "firewall",
    env: "FIREWALL",
    settings: &[
        setting(
            "forward",
            "containers",
            "traffic that the machine routes: containers, all, or comma-separated interfaces whose traffic is \
             routed in addition to the containers'",
            |value| value.parse::<Forward>().map(drop),
        ),
        setting(
            "cluster-networks",
            "",
            "comma-separated networks that may connect to the cluster's own ports (default: all)",
            |value| parse_networks(value).map(drop),
        ),
        setting(
            "cluster-ports",
            "",
            "more ports, also published ones, to restrict to those networks, such as 22,161/udp",
            |value| parse_ports(value).map(drop),
        ),
        setting(
            "peer-networks",
            "",
            "hosts that may connect to the ports between machines: cluster, all, or comma-separated networks in \
             addition to the cluster's (default: cluster, or all on a machine that 0.2.0 or older has installed)",
            |value| value.parse::<Peers>().map(drop),
        ),
    ],
};

/// Reads the settings, and lists those that have no effect. An invalid kernel parameter is one of them, because
/// the other rules must not depend on it.
///
/// # Errors
/// A flag or environment variable is invalid.
pub fn load(args: &[String]) -> Result<(Policy, Vec<String>), Error> {
    let mut words = cmdline::parse(&std::fs::read_to_string("/proc/cmdline").unwrap_or_default());
    let mut ignored = Vec::new();
    words.retain(|word| {
        let error = review(&[&PROGRAM], std::slice::from_ref(word)).pop();
        error.map(|error| ignored.push(format!("ignoring {error}"))).is_none()
    });
    let settings = PROGRAM.settle(args, &|name| std::env::var(name).ok(), &words, &[])?;
    let policy = Policy {
        forward: settings.parsed("forward"),
        cluster_networks: Networks(parse_networks(settings.get("cluster-networks")).map_err(Error::Refused)?),
        cluster_ports: parse_ports(settings.get("cluster-ports")).map_err(Error::Refused)?,
        peers: match settings.given("peer-networks") {
            None if !safe_defaults::applies(SafeDefault::PeerPorts) => Peers::Inherited,
            _ => settings.parsed("peer-networks"),
        },
    };
    if policy.restricts_ports() && settings.given("peer-networks").is_some_and(|it| it != "cluster") {
        ignored.push("firewall.peer-networks has no effect with firewall.cluster-networks".to_owned());
    }
    if !policy.restricts_ports() && !policy.cluster_ports.is_empty() {
        ignored.push("firewall.cluster-ports has no effect without firewall.cluster-networks".to_owned());
    }
    Ok((policy, ignored))
}
