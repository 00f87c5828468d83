//! The settings of `etcd grpc-proxy start`, and what they mean.
//!
//! Source: etcd 3.5, `grpc_proxy.go`, whose flags these are.

use std::path::PathBuf;
use std::time::Duration;

use proa_base::settings::{Program, Settings, checks, setting, switch};
use proa_transport::tls::TlsFiles;

use crate::settings::{domain, label};

/// The table.
pub const PROXY: Program = Program {
    name: "etcd grpc-proxy start",
    cmdline: "etcd-grpc-proxy",
    env: "ETCD_GRPC_PROXY",
    settings: &[
        setting("endpoints", "127.0.0.1:2379", "comma-separated members, as HOST:PORT or URLs", checks::any),
        setting("listen-addr", "127.0.0.1:23790", "address to listen on, HOST:PORT", address),
        setting(
            "advertise-client-url",
            "127.0.0.1:23790",
            "address of this proxy to advertise to clients",
            checks::any,
        ),
        setting("namespace", "", "prefix added to every key", checks::any),
        setting(
            "resolver-prefix",
            "",
            "key prefix under which this proxy registers its address",
            checks::any,
        ),
        setting("resolver-ttl", "0", "TTL of the registration, in seconds", checks::number),
        setting("discovery-srv", "", "discover the members from the DNS SRV records of this domain", domain),
        setting(
            "discovery-srv-name",
            "",
            "look up _etcd-client[-ssl]-NAME._tcp instead of _etcd-client[-ssl]._tcp",
            label,
        ),
        switch(
            "insecure-discovery",
            "false",
            "accept SRV records for endpoints without TLS",
            checks::boolean,
        ),
        setting(
            "endpoints-auto-sync-interval",
            "0s",
            "if not 0, also use members that are added to the cluster later",
            checks::duration,
        ),
        setting("cacert", "", "CA bundle used to verify the members' certificates", checks::any),
        setting(
            "cert",
            "",
            "client certificate presented to the members; it must have no common name",
            checks::any,
        ),
        setting("key", "", "private key file for --cert", checks::any),
        switch(
            "insecure-skip-tls-verify",
            "false",
            "skip verification of the members' certificates (insecure)",
            checks::boolean,
        ),
        setting("cert-file", "", "server certificate presented to clients; enables TLS", checks::any),
        setting("key-file", "", "private key file for --cert-file", checks::any),
        setting("trusted-ca-file", "", "CA bundle used to verify client certificates", checks::any),
        setting("client-crl-file", "", "revocation list (CRL) for client certificates", checks::any),
        switch(
            "auto-tls",
            "false",
            "serve clients with a generated self-signed certificate",
            checks::boolean,
        ),
        setting(
            "self-signed-cert-validity",
            "1",
            "validity of the self-signed certificate, in years",
            checks::positive,
        ),
        setting("data-dir", "default.proxy", "directory for the self-signed certificate", checks::any),
        setting(
            "listen-cipher-suites",
            "",
            "TLS 1.2 cipher suites for clients (default: all secure suites)",
            checks::any,
        ),
        setting(
            "max-send-bytes",
            "1572864",
            "maximum size of a request to a member, in bytes",
            checks::number,
        ),
        setting(
            "max-recv-bytes",
            "2147483647",
            "maximum size of a response from a member, in bytes",
            checks::number,
        ),
        setting(
            "max-concurrent-streams",
            "4294967295",
            "maximum number of concurrent requests per client",
            checks::number,
        ),
        setting("metrics-addr", "", "additional URL on which to serve /metrics and /health", checks::any),
        setting(
            "grpc-keepalive-min-time",
            "5s",
            "accepted, without effect: client pings are not rate-limited",
            checks::duration,
        ),
        setting(
            "grpc-keepalive-interval",
            "2h0m0s",
            "idle time after which a client is pinged; 0 disables pings",
            checks::duration,
        ),
        setting(
            "grpc-keepalive-timeout",
            "20s",
            "time to wait for a ping response before the connection is closed",
            checks::duration,
        ),
        setting(
            "dial-keepalive-time",
            "0s",
            "accepted, without effect: members are pinged every 10s",
            checks::duration,
        ),
        setting(
            "dial-keepalive-timeout",
            "20s",
            "accepted, without effect: the keepalive timeout for members is always 5s",
            checks::duration,
        ),
        switch(
            "permit-without-stream",
            "false",
            "accepted, without effect: members are pinged only while requests are active",
            checks::boolean,
        ),
        switch(
            "experimental-serializable-ordering",
            "false",
            "accepted for compatibility; reads are always monotonic",
            checks::boolean,
        ),
        setting(
            "experimental-leasing-prefix",
            "",
            "accepted, without effect: reads are never cached",
            checks::any,
        ),
        switch("enable-pprof", "false", "accepted, without effect: there is no profiler", checks::boolean),
        switch("debug", "false", "enable debug logging", checks::boolean),
    ],
};

/// `HOST:PORT`; no host means all addresses, as in Go.
pub fn listen_url(text: &str, scheme: &str) -> String {
    let text = text.split_once("://").map_or(text, |(_, rest)| rest);
    let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{scheme}://{host}{text}")
}

fn address(text: &str) -> Result<(), String> {
    listen_url(text, "http").parse::<proa_transport::listener::Listen>().map(drop)
}

/// How this proxy tells others about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// `--advertise-client-url`; empty when the members are to be shown.
    pub advertised: String,
    /// `--resolver-prefix`, if it registers.
    pub prefix: Option<String>,
    /// `--resolver-ttl`.
    pub ttl_s: i64,
}

/// Where this proxy is to be found by others.
///
/// # Errors
/// Settings that need each other.
pub fn place(settings: &Settings) -> Result<Place, String> {
    let ttl_s: i64 = settings.parsed::<u32>("resolver-ttl").into();
    let prefix = settings.given("resolver-prefix").map(str::to_owned);
    match (&prefix, ttl_s) {
        (Some(_), 0) => return Err("--resolver-prefix requires --resolver-ttl, in seconds".to_owned()),
        (None, 1..) => return Err("--resolver-ttl requires --resolver-prefix".to_owned()),
        (_, _) => {}
    }
    let advertised = settings.get("advertise-client-url").to_owned();
    if prefix.is_some() && advertised.is_empty() {
        return Err("--resolver-prefix requires --advertise-client-url".to_owned());
    }
    Ok(Place { advertised, prefix, ttl_s })
}

/// A certificate and its key: both or neither.
pub fn pair(settings: &Settings, certificate: &str, key: &str) -> Result<Option<(PathBuf, PathBuf)>, String> {
    match (settings.given(certificate), settings.given(key)) {
        (Some(certificate), Some(key)) => Ok(Some((certificate.into(), key.into()))),
        (None, None) => Ok(None),
        (Some(_), None) => Err(format!("--{certificate} requires --{key}")),
        (None, Some(_)) => Err(format!("--{key} requires --{certificate}")),
    }
}

/// How members are dialed; `None` without TLS.
///
/// # Errors
/// As [`pair`].
pub fn member_files(settings: &Settings) -> Result<Option<TlsFiles>, String> {
    let identity = pair(settings, "cert", "key")?;
    let trusted_ca = settings.given("cacert").map(PathBuf::from);
    let trusts_anybody = settings.is_on("insecure-skip-tls-verify");
    let is_wanted = identity.is_some() || trusted_ca.is_some() || trusts_anybody;
    Ok(is_wanted.then(|| TlsFiles { trusted_ca, identity, trusts_anybody, ..TlsFiles::default() }))
}

/// A time of 0 means never.
pub fn interval(settings: &Settings, name: &str) -> Option<Duration> {
    Some(settings.duration(name)).filter(|time| !time.is_zero())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn settle(line: &str) -> Settings {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        PROXY.settle(&words, &|_| None, &[], &[]).unwrap()
    }

    #[test]
    fn settings_that_need_each_other_say_so() {
        #[rustfmt::skip]
        let rows = [
            ("",                                       Ok((None, 0))),
            ("--resolver-prefix=p --resolver-ttl=60",  Ok((Some("p"), 60))),
            ("--resolver-prefix=p",                    Err("--resolver-prefix requires --resolver-ttl, in seconds")),
            ("--resolver-ttl=60",                      Err("--resolver-ttl requires --resolver-prefix")),
            ("--resolver-prefix=p --resolver-ttl=60 --advertise-client-url=", Err("--resolver-prefix requires --advertise-client-url")),
        ];
        for (line, want) in rows {
            let found = place(&settle(line)).map(|place| (place.prefix, place.ttl_s));
            let want = want.map(|(prefix, ttl_s): (Option<&str>, i64)| (prefix.map(str::to_owned), ttl_s));
            assert_eq!(found, want.map_err(str::to_owned), "{line}");
        }
    }

    #[test]
    fn what_does_nothing_is_said_once_and_only_when_given() {
        assert!(PROXY.without_effect(&settle("--endpoints=a:1 --debug")).is_empty());
        let told = PROXY.without_effect(&settle("--enable-pprof --dial-keepalive-time=3s"));
        assert_eq!(told.len(), 2, "{told:?}");
        assert_eq!(told[0], "--dial-keepalive-time has no effect: members are pinged every 10s");
    }

    #[test]
    fn a_port_alone_is_on_all_addresses() {
        let rows =
            [("127.0.0.1:1", "http://127.0.0.1:1"), (":1", "http://0.0.0.0:1"), ("http://a:1", "http://a:1")];
        rows.iter().for_each(|(text, want)| assert_eq!(listen_url(text, "http"), *want));
    }
}
