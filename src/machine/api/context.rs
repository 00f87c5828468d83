//! Contexts: the clusters that an operator's clients know.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Clients warn when a certificate expires within this time.
pub const EXPIRY_WARNING_S: u64 = 14 * 86_400;
/// The conventional port of `fleet.listen`.
const FLEET_PORT: u16 = 49153;

/// The file of all contexts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contexts {
    /// The name of the default context.
    pub current: Option<String>,
    /// The contexts, by name.
    pub contexts: BTreeMap<String, Context>,
}

/// One cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Context {
    /// The name by which it was selected.
    #[serde(skip)]
    pub name: Option<String>,
    /// The `HOST:PORT` of the machine API on some machines.
    pub endpoints: Vec<String>,
    /// The store's URLs, if they are not on port 2379 of those machines.
    pub store_endpoints: Vec<String>,
    /// fleetd's URLs without authentication, if they are not on port 49153 of those machines.
    pub fleet_endpoints: Vec<String>,
    /// The path of the identity file; `None` for an unauthenticated cluster.
    pub identity: Option<String>,
}

impl Context {
    /// The cluster's name and addresses, for the plan of a change.
    pub fn describe(&self) -> String {
        let hosts = self.hosts().collect::<Vec<_>>().join(", ");
        match &self.name {
            Some(name) => format!("{name} ({hosts})"),
            None if hosts.is_empty() => "that of this machine".to_owned(),
            None => hosts,
        }
    }

    /// The hosts of the endpoints.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.endpoints.iter().filter_map(|endpoint| Some(endpoint.rsplit_once(':')?.0))
    }

    /// The store's client URLs.
    pub fn store_urls(&self) -> Vec<String> {
        let scheme = if self.identity.is_some() { "https" } else { "http" };
        match self.store_endpoints.is_empty() {
            true => self.hosts().map(|host| format!("{scheme}://{host}:2379")).collect(),
            false => self
                .store_endpoints
                .iter()
                .map(|it| format!("{scheme}://{}", it.rsplit("://").next().unwrap_or(it)))
                .collect(),
        }
    }

    /// The URLs of fleet's API. In an authenticated cluster, the machine API serves it.
    pub fn fleet_urls(&self) -> Vec<String> {
        match self.identity {
            Some(_) => self.endpoints.iter().map(|endpoint| format!("https://{endpoint}")).collect(),
            None if self.fleet_endpoints.is_empty() => {
                self.hosts().map(|host| format!("http://{host}:{FLEET_PORT}")).collect()
            }
            None => self.fleet_endpoints.clone(),
        }
    }
}

/// An endpoint as `HOST:PORT`.
///
/// # Errors
/// It is not of the form `[https://]HOST[:PORT]`.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    let bare = text.trim().trim_start_matches("https://").trim_end_matches('/');
    if let Ok(address) = bare.trim_matches(['[', ']']).parse::<std::net::Ipv6Addr>() {
        return Ok(format!("[{address}]:{}", crate::PORT));
    }
    let (host, port) =
        bare.rsplit_once(':').map_or((bare, Ok(crate::PORT)), |(host, port)| (host, port.parse()));
    let is_name = !host.is_empty()
        && host.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter));
    match port {
        Ok(port) if is_name || bare.parse::<std::net::SocketAddr>().is_ok() => Ok(format!("{host}:{port}")),
        _ => Err(format!("invalid endpoint {text:?}: expected HOST or HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn endpoints_get_the_default_port() {
        for (text, want) in [
            ("10.0.0.1", Some("10.0.0.1:2387")),
            (" https://m1.example:9/", Some("m1.example:9")),
            ("fd00::1", Some("[fd00::1]:2387")),
            ("[fd00::1]:9", Some("[fd00::1]:9")),
            ("http://m1", None),
            ("m1:70000", None),
            ("", None),
        ] {
            assert_eq!(super::parse_endpoint(text).ok().as_deref(), want, "{text}");
        }
    }
}
