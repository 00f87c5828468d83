//! The nftables rules that keep containers and users from downloading the user data.

use std::net::SocketAddr;

use crate::{record::Record, settings::METADATA_URL};

/// The server of an HTTP URL whose host is an IP address.
pub fn socket_address(url: &str) -> Option<SocketAddr> {
    let uri: http::Uri = url.parse().ok()?;
    let (_, port) = [("http", 80), ("https", 443)].into_iter().find(|it| Some(it.0) == uri.scheme_str())?;
    Some(SocketAddr::new(uri.host()?.trim_matches(['[', ']']).parse().ok()?, uri.port_u16().unwrap_or(port)))
}

/// All addresses of a cloud's metadata service. Its other ports serve DNS and NTP.
pub fn metadata_services(cloud: &str, url: &str) -> Vec<SocketAddr> {
    let aliases: &[&str] = match cloud {
        _ if url != METADATA_URL => &[],
        "aws" => &["[fd00:ec2::254]:80"],
        "gce" => &["169.254.169.254:443", "169.254.169.254:8080", "[fd20:ce::254]:80", "[fd20:ce::254]:443"],
        _ => &["[fe80::a9fe:a9fe]:80"],
    };
    socket_address(url).into_iter().chain(aliases.iter().filter_map(|it| it.parse().ok())).collect()
}

/// The rules for a value of `provision.metadata-access`; `None` if there is nothing to protect.
///
/// Root in a container with the host's network cannot be told from the host's root, so `none` blocks both.
/// That is not the default for a URL's server, which may also serve images and updates.
pub fn rules(record: &Record, access: &str) -> Option<String> {
    let default = if record.has_key { ["none", "root"] } else { ["root", "all"] };
    let levels = if access.is_empty() { default } else { [access; 2] };
    let (mut forward, mut output) = (String::new(), String::new());
    for (addresses, level) in [&record.metadata_services, &record.servers].into_iter().zip(levels) {
        for address in addresses.iter().filter(|_| level != "all") {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            let packet = format!("{family} daddr {} tcp dport {}", address.ip(), address.port());
            let sender = if level == "root" { "meta skuid != 0" } else { "" };
            forward += &format!("{packet} reject with tcp reset\n");
            output += &format!("{packet} {sender} reject with tcp reset\n");
        }
    }
    (!forward.is_empty()).then(|| {
        format!(
            "table inet proa-user-data {{}}\ndelete table inet proa-user-data\ntable inet proa-user-data {{\n\
             chain containers {{\ntype filter hook forward priority filter - 10\n{forward}}}\n\
             chain processes {{\ntype filter hook output priority filter - 10\n{output}}}\n}}\n"
        )
    })
}
