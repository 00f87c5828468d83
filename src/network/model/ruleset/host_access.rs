//! The rules for a replica in its machine's network. It has no address of its own, so they match its cgroup.

use proa_fleet_model::service::network::{Access, Network};

use super::{CLUSTER_PORTS, STORE_PORTS};

/// The nftables script that removes a unit's rules, if it has any.
pub fn removal(unit: &str) -> String {
    format!("destroy table inet {}\n", table(unit))
}

/// The script that replaces them. `cgroup` is the unit's, such as `/system.slice/web.service`.
pub fn render(unit: &str, cgroup: &str, network: &Network) -> String {
    let refusals = [
        (Access::Store, format!("fib daddr type local tcp dport {STORE_PORTS} reject with tcp reset")),
        (Access::Cluster, format!("fib daddr type local tcp dport {CLUSTER_PORTS} reject with tcp reset")),
        // The machine's name server may be there.
        (
            Access::LinkLocal,
            "ip daddr 169.254.0.0/16 fib daddr type != local th dport != 53 reject".to_owned(),
        ),
    ];
    let rules: String =
        refusals.iter().filter(|it| !network.allows(it.0)).map(|(_, rule)| format!("    {rule}\n")).collect();
    let (path, table) = (cgroup.trim_start_matches('/'), table(unit));
    let level = path.split('/').count();
    format!(
        "{}table inet {table} {{\n  chain refusals {{\n{rules}  }}\n  chain output {{\n    \
         type filter hook output priority -150\n    \
         ct state new socket cgroupv2 level {level} \"{path}\" jump refusals\n  }}\n}}\n",
        removal(unit)
    )
}

/// A table's name cannot have `@`, `:` or a backslash, and a unit's has no slash.
fn table(unit: &str) -> String {
    format!("proa-host-{}", unit.replace('@', "/a").replace(':', "/c").replace('\\', "/b"))
}
