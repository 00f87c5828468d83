//! HTTP routes. Their types admit only characters that have no meaning in a proxy's configuration or a unit file.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{is_default, records::SecretId, route_policy::Policy};

/// The limit for the routes of one service.
pub const MAX_ROUTES: usize = 100;
/// The ports on which every machine serves routes.
pub const PROXY_PORTS: [u16; 2] = [80, 443];
/// Leaves room for a prefix in the name of the certificate's secret.
const MAX_HOST_BYTES: usize = 190;
const MAX_PATH_BYTES: usize = 255;

/// The requests that are proxied to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRoute", into = "StoredRoute")]
pub struct Route {
    /// The requests' host and path.
    pub location: Location,
    /// Whether this is an `https` URL. HTTP requests are redirected to it, unless they have a route of their own.
    pub tls: bool,
    /// The replica's port. The default is the lowest TCP port that its image exposes.
    pub port: Option<u16>,
    /// Whether the path prefix is removed from requests.
    pub strip_prefix: bool,
    /// The other options.
    pub policy: Policy,
    /// In a replica's configuration: the encrypted record of its version, if the policy has credentials.
    pub credentials: Option<SecretId>,
}

/// The stored form of a [`Route`]. With a policy, the port is among the options.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredRoute {
    location: Location,
    tls: bool,
    port: Option<u16>,
    #[serde(default, skip_serializing_if = "is_default")]
    strip_prefix: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    options: Option<StoredOptions>,
}

#[derive(Serialize, Deserialize)]
struct StoredOptions {
    port: Option<u16>,
    policy: Policy,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    credentials: Option<SecretId>,
}

impl From<Route> for StoredRoute {
    fn from(Route { location, tls, port, strip_prefix, policy, credentials }: Route) -> Self {
        let options = (!is_default(&policy)).then_some(StoredOptions { port, policy, credentials });
        Self { location, tls, port: port.filter(|_| options.is_none()), strip_prefix, options }
    }
}

impl From<StoredRoute> for Route {
    fn from(StoredRoute { location, tls, port, strip_prefix, options }: StoredRoute) -> Self {
        let StoredOptions { port, policy, credentials } =
            options.unwrap_or(StoredOptions { port, policy: Policy::default(), credentials: None });
        Self { location, tls, port, strip_prefix, policy, credentials }
    }
}

/// A lowercase host name, or `*` for any, followed by a path prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Location(String);

impl Location {
    /// Validates both parts.
    ///
    /// # Errors
    /// The invalid part, and what is expected.
    pub fn new(host: &str, path: &str) -> Result<Self, String> {
        let consists_of =
            |text: &str, extra: &str| text.chars().all(|it| it.is_ascii_alphanumeric() || extra.contains(it));
        let is_label = |label: &str| {
            (1..=63).contains(&label.len()) && consists_of(label, "-_") && !label.starts_with('-')
        };
        let name = host.strip_suffix('.').unwrap_or(host);
        if host != "*" && !(name.len() <= MAX_HOST_BYTES && name.split('.').all(is_label)) {
            return Err(format!(
                "invalid host {:?}: expected a DNS name of at most {MAX_HOST_BYTES} ASCII characters, without a port or wildcard",
                excerpt(host)
            ));
        }
        if !path.starts_with('/') || path.len() > MAX_PATH_BYTES || !consists_of(path, "/._~-@+:=") {
            return Err(format!(
                "invalid path {:?}: expected '/' followed by letters, digits or any of /._~-@+:=, at most {MAX_PATH_BYTES} in total",
                excerpt(path)
            ));
        }
        Ok(Self(name.to_ascii_lowercase() + path))
    }

    /// The host name, unless any host matches.
    pub fn host(&self) -> Option<&str> {
        self.0.split('/').next().filter(|host| *host != "*")
    }

    /// Checks that normalized requests can match the path. Stored routes of earlier releases may fail this.
    ///
    /// # Errors
    /// What is expected.
    pub fn check_normalized(&self) -> Result<(), String> {
        match ["//", "/./", "/../"].into_iter().find(|it| self.path().contains(it)) {
            Some(part) => Err(format!("no request can match {self}: expected a path without {part}")),
            None => Ok(()),
        }
    }

    /// The path prefix.
    pub fn path(&self) -> &str {
        self.0.trim_start_matches(|it| it != '/')
    }
}

pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(60).collect()
}

impl TryFrom<String> for Location {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (host, path) = text.find('/').map_or((text.as_str(), "/"), |slash| text.split_at(slash));
        Self::new(host, path)
    }
}

impl From<Location> for String {
    fn from(location: Location) -> Self {
        location.0
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Route {
    /// Parses `[http://|https://]HOST[/PATH]`. The default scheme is `https`.
    ///
    /// # Errors
    /// The invalid part, and what is expected.
    pub fn from_url(url: &str) -> Result<Self, String> {
        let (tls, rest) = match url.split_once("://") {
            None => (true, url),
            Some((scheme @ ("http" | "https"), rest)) => (scheme == "https", rest),
            Some((scheme, _)) => {
                return Err(format!("invalid scheme {:?}: expected http or https", excerpt(scheme)));
            }
        };
        Ok(Self::new(rest.to_owned().try_into()?, tls))
    }

    /// A route without options.
    pub fn new(location: Location, tls: bool) -> Self {
        Self { location, tls, port: None, strip_prefix: false, policy: Policy::default(), credentials: None }
    }

    /// Whether it has options beyond its port and prefix.
    pub fn has_policy(&self) -> bool {
        !is_default(&self.policy)
    }

    /// Whether its requests go to replicas.
    pub fn is_proxied(&self) -> bool {
        self.policy.redirect.is_none()
    }

    /// The scheme, host and path, which identify the route in the cluster.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.tls { "https" } else { "http" }, self.location)
    }

    /// The host name that needs a certificate.
    pub fn tls_host(&self) -> Option<&str> {
        self.location.host().filter(|_| self.tls)
    }
}

/// Parses a port number.
///
/// # Errors
/// What is expected.
pub fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.trim().parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("invalid port {:?}: expected a number from 1 to 65535", excerpt(text)))
}

/// The value of `Route=`: `URL [port=PORT] [strip-prefix]`.
impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_whitespace();
        let mut route = Self::from_url(words.next().unwrap_or_default())?;
        for word in words {
            match word.strip_prefix("port=") {
                Some(port) => route.port = Some(parse_port(port)?),
                None if word == "strip-prefix" => route.strip_prefix = true,
                None => {
                    return Err(format!(
                        "invalid option {:?}: expected port=PORT or strip-prefix",
                        excerpt(word)
                    ));
                }
            }
        }
        Ok(route)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port.map(|port| format!(" port={port}")).unwrap_or_default();
        write!(f, "{}{port}{}", self.url(), if self.strip_prefix { " strip-prefix" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_normalized() {
        for (text, want) in [
            ("Shop.Example.", "https://shop.example/"),
            ("http://*/Api  strip-prefix port=81", "http://*/Api port=81 strip-prefix"),
        ] {
            assert_eq!(text.parse::<Route>().map(|it| it.to_string()).as_deref(), Ok(want));
        }
        for bad in ["", "ftp://a", "a:443", "*.a", "a..b", "a port=0", "a b"] {
            assert!(bad.parse::<Route>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_route_with_a_policy_has_no_port_for_earlier_releases() {
        let plain: Route = "a port=81".parse().expect("it is valid");
        let logged = Route { policy: Policy { access_log: true, ..Policy::default() }, ..plain.clone() };
        for (route, port) in [(plain, Some(81)), (logged, None)] {
            let json = serde_json::json!(route);
            assert_eq!(json["port"].as_u64(), port);
            assert_eq!(serde_json::from_value::<Route>(json).ok(), Some(route));
        }
    }

    #[test]
    fn a_location_has_no_syntax_of_haproxy_or_systemd_even_if_it_comes_from_the_api() {
        for character in " \t\r\n\0\"'`\\#;,$%<>{}[]()!*?\u{e9}".chars() {
            for text in [format!("a{character}b/"), format!("a/{character}")] {
                assert!(serde_json::from_value::<Location>(text.as_str().into()).is_err(), "{text:?}");
            }
        }
    }
}
