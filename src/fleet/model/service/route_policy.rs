//! The options of a route beyond its location and port: access control, headers, redirects and the like.
//!
//! The types validate their text, also if it comes from the API. The proxy receives it encoded.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::records::SecretId;
use super::{is_default, route::excerpt};

/// The limit for the networks of one allow list, and for the users of one route.
pub const MAX_ENTRIES: usize = 256;
/// The limit for the names and values of a route's request headers, and of its response headers. The proxy keeps
/// this much of each buffer free.
pub const MAX_HEADER_BYTES: usize = 4096;
/// The resolution of rate limits.
pub const TICKS_PER_S: u64 = 10_000;
/// The proxy forgets a client after this time, so its whole burst must be available again by then.
const MAX_REFILL_S: u64 = 86_400;
/// A cost of 14 takes about a second, and each further step doubles that.
const BCRYPT_COSTS: std::ops::RangeInclusive<u32> = 4..=14;
/// These frame the message, or select its route.
const RESERVED_HEADERS: [&str; 8] =
    ["connection", "content-length", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Headers by name. An empty value removes the header.
pub type Headers = BTreeMap<HeaderName, HeaderValue>;
/// The hashes of passwords, by the users' names.
pub type Users = BTreeMap<String, PasswordHash>;

/// The part of a route's options that viewers can read.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Policy {
    /// The only clients that are admitted, unless it is empty.
    #[serde(skip_serializing_if = "is_default")]
    pub allow: Vec<Cidr>,
    /// The limit for each client, on each machine.
    #[serde(skip_serializing_if = "is_default")]
    pub rate_limit: Option<RateLimit>,
    /// The response to all requests, in place of a replica's.
    #[serde(skip_serializing_if = "is_default")]
    pub redirect: Option<Redirect>,
    /// Requires one of [`Credentials::users`].
    #[serde(skip_serializing_if = "is_default")]
    pub basic_auth: Option<BasicAuth>,
    /// Whether [`Credentials::request_headers`] has any.
    #[serde(skip_serializing_if = "is_default")]
    pub has_request_headers: bool,
    /// The headers to set in responses.
    #[serde(skip_serializing_if = "is_default")]
    pub response_headers: Headers,
    /// Whether text responses are compressed.
    #[serde(skip_serializing_if = "is_default")]
    pub compress: bool,
    /// The cookie that keeps a client on one replica.
    #[serde(skip_serializing_if = "is_default")]
    pub sticky_cookie: Option<Token>,
    /// Whether replicas receive HTTP/2 without TLS, as gRPC servers expect.
    #[serde(skip_serializing_if = "is_default")]
    pub h2c: bool,
    /// Whether successful requests are logged too.
    #[serde(skip_serializing_if = "is_default")]
    pub access_log: bool,
}

/// The part of a route's options that is stored encrypted. A request header may carry a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Credentials {
    /// The users of basic authentication.
    pub users: Users,
    /// The headers to set in requests.
    pub request_headers: Headers,
}

/// The [`Credentials`] of several versions of services, by their encrypted records and the URLs of their routes.
pub type AllCredentials = BTreeMap<SecretId, BTreeMap<String, Credentials>>;

/// The settings of basic authentication.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BasicAuth {
    /// The name of the protected area.
    pub realm: Realm,
    /// The request header that receives the user's name.
    pub user_header: Option<HeaderName>,
}

/// A token bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RateLimit {
    /// The time after which one more request is admitted; see [`TICKS_PER_S`].
    pub interval_ticks: u32,
    /// The number of requests that are admitted at once.
    pub burst: u32,
}

/// A redirect that keeps the path and the query.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Redirect {
    /// The URL that they are appended to. The default is the request's host, with HTTPS.
    pub to: Option<BaseUrl>,
    /// Whether the status is 308 instead of 307.
    pub permanent: bool,
}

impl Policy {
    /// Whether only some clients are admitted.
    pub fn restricts_access(&self) -> bool {
        self.basic_auth.is_some() || !self.allow.is_empty()
    }

    /// Whether the proxy needs the route's [`Credentials`].
    pub fn has_credentials(&self) -> bool {
        self.basic_auth.is_some() || self.has_request_headers
    }

    /// Checks the limits, and the combination of options.
    ///
    /// # Errors
    /// The limit that is exceeded, or the options that exclude each other.
    pub fn check(&self, credentials: &Credentials) -> Result<(), String> {
        let bytes = |all: &Headers| all.iter().map(|(name, value)| name.0.len() + value.0.len() + 16).sum();
        let limits = [
            (self.allow.len(), MAX_ENTRIES, "allowed networks"),
            (credentials.users.len(), MAX_ENTRIES, "users"),
            (credentials.users.keys().map(String::len).max().unwrap_or(0), 255, "bytes in a user's name"),
            (bytes(&credentials.request_headers), MAX_HEADER_BYTES, "bytes of request headers"),
            (bytes(&self.response_headers), MAX_HEADER_BYTES, "bytes of response headers"),
        ];
        if let Some((count, limit, what)) = limits.into_iter().find(|(count, limit, _)| count > limit) {
            return Err(format!("the route has {count} {what}; at most {limit} are allowed"));
        }
        let needs_replica =
            self.has_credentials() || self.compress || self.h2c || self.sticky_cookie.is_some();
        if self.redirect.is_some() && needs_replica {
            return Err("a redirect reaches no replica; expected only allow, rate_limit, response_headers, \
                        strip_prefix and access_log beside it"
                .into());
        }
        if self.basic_auth.is_some() && credentials.users.is_empty() {
            return Err("basic authentication needs at least one user".into());
        }
        self.rate_limit.map_or(Ok(()), RateLimit::check)
    }
}

impl RateLimit {
    /// A limit of `requests` in each period, on average.
    ///
    /// # Errors
    /// The limit that is exceeded.
    pub fn new(requests: u32, period_ms: u64, burst: u32) -> Result<Self, String> {
        let ticks = period_ms.saturating_mul(TICKS_PER_S / 1000);
        let interval = (requests > 0 && ticks >= requests.into()).then(|| ticks.div_ceil(requests.into()));
        let limit = Self { interval_ticks: interval.unwrap_or(0).try_into().unwrap_or(u32::MAX), burst };
        limit.check().map(|()| limit)
    }

    /// The time after which an idle client has its whole burst again.
    pub fn refill_ticks(self) -> u64 {
        u64::from(self.interval_ticks) * u64::from(self.burst)
    }

    fn check(self) -> Result<(), String> {
        match (1..=MAX_REFILL_S * TICKS_PER_S).contains(&self.refill_ticks()) {
            true => Ok(()),
            false => Err(format!(
                "invalid rate limit: expected at most {TICKS_PER_S} requests a second, and a burst between one \
                 request and those of a day"
            )),
        }
    }
}

/// Defines a string that a function has validated and normalized.
macro_rules! checked_text {
    ($(#[$doc:meta])* $name:ident, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(String);

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                $check(&text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

checked_text!(
    /// The name of a cookie. Source: RFC 9110, "token".
    Token,
    check_token
);
checked_text!(
    /// The lowercase name of a header that a route may set.
    HeaderName,
    check_header_name
);
checked_text!(
    /// The value of a header.
    HeaderValue,
    check_header_value
);
checked_text!(
    /// Text that can stand in quotes in a header.
    Realm,
    check_realm
);
checked_text!(
    /// An HTTP or HTTPS URL without a query or a final slash.
    BaseUrl,
    check_base_url
);
checked_text!(
    /// A hash that `htpasswd` writes: bcrypt, Apache's MD5 or SHA-1.
    PasswordHash,
    check_password_hash
);

fn consists_of(text: &str, extra: &str) -> bool {
    text.chars().all(|it| it.is_ascii_alphanumeric() || extra.contains(it))
}

fn check_token(text: &str) -> Result<String, String> {
    match (1..=100).contains(&text.len()) && consists_of(text, "!#$%&'*+-.^_`|~") {
        true => Ok(text.to_owned()),
        false => {
            Err(format!("invalid name {:?}: expected up to 100 letters, digits or hyphens", excerpt(text)))
        }
    }
}

fn check_header_name(text: &str) -> Result<String, String> {
    let name = check_token(text)?.to_ascii_lowercase();
    match RESERVED_HEADERS.contains(&name.as_str()) {
        true => Err(format!("the header {text} belongs to the proxy; expected any other")),
        false => Ok(name),
    }
}

/// The value may be a secret, and is therefore not in the message.
fn check_header_value(text: &str) -> Result<String, String> {
    match text.trim().contains(char::is_control) {
        true => Err("invalid header value: expected one line without control characters".into()),
        false => Ok(text.trim().to_owned()),
    }
}

fn check_realm(text: &str) -> Result<String, String> {
    match (1..=100).contains(&text.len()) && !text.contains(|it: char| it.is_control() || "\"\\".contains(it))
    {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "invalid realm {:?}: expected up to 100 bytes without quotes or backslashes",
            excerpt(text)
        )),
    }
}

fn check_base_url(text: &str) -> Result<String, String> {
    let rest = text.strip_prefix("https://").or(text.strip_prefix("http://")).unwrap_or_default();
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    match !host.is_empty()
        && consists_of(host, "-_.:[]")
        && consists_of(path, "/._~-@+:=%")
        && text.len() <= 500
    {
        true => Ok(text.trim_end_matches('/').to_owned()),
        false => Err(format!(
            "invalid redirect {:?}: expected http:// or https://, a host and optionally a path, without a query",
            excerpt(text)
        )),
    }
}

fn check_password_hash(text: &str) -> Result<String, String> {
    let is_encoded = |text: &str, length: usize| text.len() == length && consists_of(text, "./");
    let is_valid = match text.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, rest] if is_encoded(cost, 2) && is_encoded(rest, 53) => {
            if !cost.parse().is_ok_and(|it| BCRYPT_COSTS.contains(&it)) {
                return Err(format!("invalid bcrypt cost {cost}: expected 4 to {}", BCRYPT_COSTS.end()));
            }
            true
        }
        ["", "apr1", salt, digest] => (1..=8).any(|it| is_encoded(salt, it)) && is_encoded(digest, 22),
        _ => text.strip_prefix("{SHA}").is_some_and(|it| it.len() == 28 && consists_of(it, "+/=")),
    };
    match is_valid {
        true => Ok(text.to_owned()),
        false => {
            Err("expected NAME:HASH as printed by htpasswd -nB NAME; in a Compose file, write each $ as $$"
                .into())
        }
    }
}

/// Parses a line of an `htpasswd` file.
///
/// # Errors
/// What is expected. The line may have a password, and is therefore not in the message.
pub fn parse_user(line: &str) -> Result<(String, PasswordHash), String> {
    let is_name = |name: &str| !name.is_empty() && !name.contains(char::is_control);
    let (name, hash) = line.trim().split_once(':').filter(|(name, _)| is_name(name)).unwrap_or_default();
    Ok((name.to_owned(), hash.to_owned().try_into()?))
}

/// An IPv4 or IPv6 network, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(pub IpNet);

impl Cidr {
    /// Parses a network as Traefik does, which ignores host bits.
    ///
    /// # Errors
    /// The expected form.
    pub fn truncated(text: &str) -> Result<Self, String> {
        text.trim().parse().map(|it: IpNet| Self(it.trunc())).or_else(|_| text.to_owned().try_into())
    }
}

impl TryFrom<String> for Cidr {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let network =
            text.trim().parse::<IpNet>().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
        match network {
            Ok(network) if network == network.trunc() => Ok(Self(network)),
            // Either reading may be meant, and one of them admits far more clients.
            Ok(network) => {
                Err(format!("{network} has host bits; expected {} or {}", network.trunc(), network.addr()))
            }
            Err(_) => Err(format!(
                "invalid network {:?}: expected an address, or a network such as 10.0.0.0/8",
                excerpt(&text)
            )),
        }
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.0.to_string()
    }
}

#[cfg(test)]
mod mutation {
    use super::*;

    #[test]
    fn no_accepted_text_can_end_a_line_or_a_field() {
        let samples = [
            "ann:$apr1$saltsalt$0123456789012345678901",
            "bo:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
            "https://a.test:8443/x/",
            "X-Name",
        ];
        proa_test_mutation::check_text(10_000, &samples, |text| {
            let words =
                [parse_user(text).map(|(_, hash)| hash.0), check_base_url(text), check_header_name(text)];
            let lines = [check_header_value(text), check_realm(text)];
            assert!(words.iter().flatten().all(|it| it.chars().all(|it| it.is_ascii_graphic())));
            assert!(lines.iter().flatten().all(|it| !it.contains(['\r', '\n', '\0'])));
            words.iter().any(Result::is_ok)
        });
    }
}
