//! The nftables rules that keep containers and users from downloading the user data.

use std::net::SocketAddr;

use crate::{record::Record, settings::METADATA_URL};

const PORTS: [(&str, u16); 3] = [("http", 80), ("https", 443), ("tftp", 69)];

/// The host and port of a URL.
pub fn server(url: &str) -> Option<(String, u16)> {
    // curl assumes HTTP, and accepts more characters in a path than the parser does.
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let authority: http::uri::Authority = rest.split(['/', '?', '#']).next()?.parse().ok()?;
    let (_, port) = PORTS.into_iter().find(|(name, _)| scheme.eq_ignore_ascii_case(name))?;
    Some((authority.host().trim_matches(['[', ']']).to_owned(), authority.port_u16().unwrap_or(port)))
}

/// The server of a URL whose host is an IP address.
pub fn socket_address(url: &str) -> Option<SocketAddr> {
    server(url).and_then(|(host, port)| Some(SocketAddr::new(host.parse().ok()?, port)))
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
            let sender = if level == "root" { "meta skuid != 0" } else { "" };
            // TFTP and HTTP/3 use UDP.
            for (protocol, verdict) in [("tcp", "reject with tcp reset"), ("udp", "reject")] {
                let packet = format!("{family} daddr {} {protocol} dport {}", address.ip(), address.port());
                forward += &format!("{packet} {verdict}\n");
                output += &format!("{packet} {sender} {verdict}\n");
            }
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

#[cfg(test)]
mod tests {
    #[test]
    fn every_url_that_curl_downloads_has_a_server() {
        for (url, host, port) in [
            ("HTTPS://me:secret@boot.example/a b", "boot.example", 443),
            ("tftp://10.0.0.2/user-data", "10.0.0.2", 69),
            ("[fd00::1]:81?a", "fd00::1", 81),
        ] {
            assert_eq!(super::server(url), Some((host.to_owned(), port)));
        }
    }
}
