//! Findings about a machine's firewall, connection tracking and published ports.

use proa_machine_api::status::Checks;

use super::{Findings, list};

/// The use of the conntrack table that leaves little room for a burst.
const BUSY_PERCENT: u64 = 80;
/// Entries expire all the time, so a table that drops connections is rarely quite full.
const FULL_PERCENT: u64 = 98;

pub(super) fn check(name: &str, checks: &Checks, findings: &mut Findings) {
    conntrack(name, checks, findings);
    open_ports(name, checks, findings);
    if let Some(problem) = &checks.firewall_problem {
        let remedy =
            format!("read proactl logs -m {name} -u netd-firewall, and correct the firewall.* settings");
        findings.error("broken-firewall", format!("the firewall on {name}: {problem}"), remedy);
    }
    let remedy =
        format!("find the program with proactl exec -m {name} netstat -lnptu; stop it or use another port");
    if let Some(ports) = list(&checks.ports_in_use) {
        let cause = format!("{name} does not forward the published port {ports}, which a program there uses");
        findings.error("port-conflict", cause, &remedy);
    }
    if let Some(ports) = list(&checks.shadowed_ports) {
        let cause = format!("a program on {name} listens on port {ports}, but a service gets that traffic");
        findings.error("port-conflict", cause, &remedy);
    }
}

fn open_ports(name: &str, checks: &Checks, findings: &mut Findings) {
    if let Some(port) = checks.inherited_ports.first() {
        let cause = format!("{name} keeps the access that an earlier release allowed: {port}");
        let remedy = "enable authentication, or confirm the open cluster with proactl config set proa.open";
        findings.warning("unsafe-default", cause, remedy);
    }
    if let Some(port) = checks.refused_ports.first() {
        let cause = format!("{name} refuses to listen, because {port}");
        findings.error(
            "refused-port",
            cause,
            "correct the settings, or allow them with proactl config set proa.open",
        );
    }
    if checks.has_public_peer_ports {
        let cause =
            format!("{name} admits any host to the ports 2380 and 2382 to 2385 on its public address");
        let remedy = "run proactl config set --all firewall.peer-networks=cluster, or =all to keep that";
        findings.warning("unsafe-default", cause, remedy);
    }
}

fn conntrack(name: &str, checks: &Checks, findings: &mut Findings) {
    let (entries, limit) = (checks.conntrack_entries, checks.conntrack_limit);
    let percent = entries.saturating_mul(100).checked_div(limit).unwrap_or(0);
    let cause = format!("the conntrack table on {name} is {percent}% full ({entries} of {limit} entries)");
    let remedy = "a full table drops new connections; raise net.netfilter.nf_conntrack_max in /etc/sysctl.d, or \
         spread the traffic over more machines";
    match percent {
        FULL_PERCENT.. => findings.error("full-conntrack", cause, remedy),
        BUSY_PERCENT.. => findings.warning("full-conntrack", cause, remedy),
        _ => {}
    }
}
