//! The entries of HAProxy's map for a route's options. `haproxy.cfg` reads them.
//!
//! Each key starts with the ID of the route and its options, and HAProxy finds the longest key that is a prefix of
//! its query. Users' text is in hexadecimal or base64, so it has no syntax.
//!
//! A missing entry admits nobody. Lua sets the headers and reads the cookie, because HAProxy's rules take only
//! constant names. A socket-activated process computes password hashes, and HAProxy caches the result.

use std::net::IpAddr;

use base64::{Engine, prelude::BASE64_STANDARD};
use ipnet::IpNet;
use proa_fleet_model::service::route_policy::{Credentials, Headers, Policy, TICKS_PER_S};

/// Keys without the ID, and their values.
pub type Entries = Vec<(String, String)>;

/// The backend that a route's requests use.
pub fn backend(policy: &Policy) -> String {
    format!("{}{}", if policy.h2c { "h2c" } else { "plain" }, if policy.compress { "-gzip" } else { "" })
}

/// The options whose entries are required, or that have none. No name is part of another.
pub fn names(policy: &Policy) -> String {
    let all = [
        ("options", true),
        ("allow", !policy.allow.is_empty()),
        ("auth", policy.basic_auth.is_some()),
        ("credentials", policy.has_credentials()),
        ("permanent", policy.redirect.as_ref().is_some_and(|it| it.permanent)),
        ("h2c", policy.h2c),
        ("log", policy.access_log),
    ];
    Vec::from_iter(all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name))).join(",")
}

/// The entries for the public options. Routes with the same `bucket` share their rate limit.
pub fn public_entries(policy: &Policy, bucket: &str) -> Entries {
    let networks = policy.allow.iter().flat_map(|it| address_prefixes(it.0));
    let mut entries: Entries = networks.map(|it| (format!("allow/{it}"), "allowed".to_owned())).collect();
    let mut add = |key: &str, value: Option<String>| entries.extend(value.map(|it| (format!("{key}/"), it)));
    let rate = policy.rate_limit.map(|it| {
        let (interval, refill) = (u64::from(it.interval_ticks), it.refill_ticks());
        // Another thread may have stored a slightly later time.
        format!("{bucket}:{interval}:{}:{}", refill.saturating_sub(interval), refill + TICKS_PER_S)
    });
    add("rate", rate);
    let target = policy.redirect.as_ref().map(|it| it.to.as_ref());
    add("redirect", target.map(|to| to.map_or("https".to_owned(), ToString::to_string)));
    add("realm", policy.basic_auth.as_ref().map(|it| encode(&it.realm)));
    add("user-header", policy.basic_auth.as_ref().and_then(|it| it.user_header.as_ref()).map(encode));
    add("response", encode_headers(&policy.response_headers));
    add("cookie", policy.sticky_cookie.as_ref().map(encode));
    entries
}

/// The entries for the encrypted options.
pub fn confidential_entries(credentials: &Credentials) -> Entries {
    let users = credentials.users.iter();
    let known =
        users.map(|(name, hash)| (format!("user/{}/", hex(name.as_bytes())), format!("known:{hash}")));
    let unknown =
        credentials.users.values().next().map(|hash| ("user/".to_owned(), format!("unknown:{hash}")));
    let headers = encode_headers(&credentials.request_headers).map(|it| ("request/".to_owned(), it));
    known.chain(unknown).chain(headers).chain([("loaded/".to_owned(), "loaded".to_owned())]).collect()
}

fn encode(text: &impl ToString) -> String {
    BASE64_STANDARD.encode(text.to_string())
}

fn encode_headers(headers: &Headers) -> Option<String> {
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    (!lines.is_empty()).then(|| encode(&lines))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|it| format!("{it:02X}")).collect()
}

/// The number of hexadecimal digits in the network's addresses, followed by each start that those can have.
fn address_prefixes(network: IpNet) -> Vec<String> {
    let length = network.prefix_len().next_multiple_of(4);
    let prefix = |subnet: IpNet| {
        let digits = match subnet.addr() {
            IpAddr::V4(address) => hex(&address.octets()),
            IpAddr::V6(address) => hex(&address.octets()),
        };
        format!("{}/{}", digits.len(), &digits[..usize::from(length / 4)])
    };
    network.subnets(length).expect("address lengths are multiples of 4").map(prefix).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_network_becomes_the_prefixes_of_its_addresses() {
        #[rustfmt::skip]
        let cases = [
            ("0.0.0.0/0",       "8/"),
            ("10.0.0.0/8",      "8/0A"),
            ("100.64.0.0/10",   "8/644 8/645 8/646 8/647"),
            ("192.0.2.254/31",  "8/C00002FE 8/C00002FF"),
            ("192.0.2.1/32",    "8/C0000201"),
            ("fc00::/7",        "32/FC 32/FD"),
            ("2001:db8::1/128", "32/20010DB8000000000000000000000001"),
        ];
        for (network, want) in cases {
            assert_eq!(address_prefixes(network.parse().unwrap()).join(" "), want, "{network}");
        }
    }
}
