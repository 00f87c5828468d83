//! What each setting's value must look like.

use proa_base::settings::{checks, list};
use proa_etcd_api::url;

use crate::config::{Cluster, Discovery};

pub(super) fn name(value: &str) -> Result<(), String> {
    match value {
        value if value.contains(['=', ',']) => Err("a name must not contain = or a comma".to_owned()),
        _ => Ok(()),
    }
}

/// URLs parted by commas; none asks for the default.
pub(super) fn urls(value: &str) -> Result<(), String> {
    list(value).iter().try_for_each(|item| url::parse(item).map(drop))
}

pub(super) fn replacement_timeout(value: &str) -> Result<(), String> {
    match proa_base::duration::parse(value) {
        Ok(timeout) if timeout.is_zero() || timeout.as_secs() >= 5 => Ok(()),
        Ok(_) | Err(_) => Err("expected a duration of at least 5s, such as 30m, or 0".to_owned()),
    }
}

pub(super) fn metrics(value: &str) -> Result<(), String> {
    one_of(value, &["basic", "extensive"])
}

pub(super) fn initial_cluster(value: &str) -> Result<(), String> {
    value.parse::<Cluster>().map(drop)
}

pub(super) fn cluster_state(value: &str) -> Result<(), String> {
    one_of(value, &["new", "existing"])
}

pub(super) fn discovery(value: &str) -> Result<(), String> {
    match value {
        "" => Ok(()),
        value if value.starts_with("http://") || value.starts_with("https://") => {
            let is_url = value.parse::<http::Uri>().is_ok_and(|uri| uri.path().len() > 1);
            is_url.then_some(()).ok_or_else(|| "expected http://HOST/PATH/TOKEN".to_owned())
        }
        value => value.parse::<Discovery>().map(drop),
    }
}

/// Source: Go's `net/http` would take SOCKS too, which etcd does not tell of.
pub(super) fn http_proxy(value: &str) -> Result<(), String> {
    match url::parse(value) {
        _ if value.is_empty() => Ok(()),
        Ok(url) if !url.encrypted && url.address.tcp().is_some() => Ok(()),
        Ok(_) | Err(_) => Err("expected http://HOST:PORT".to_owned()),
    }
}

/// A domain name for records of services.
pub(crate) fn domain(value: &str) -> Result<(), String> {
    match value.is_empty() || proa_base::dns::is_name(value) {
        true => Ok(()),
        false => Err("expected a domain name such as example.com".to_owned()),
    }
}

/// What is appended to the name of a service.
pub(crate) fn label(value: &str) -> Result<(), String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    // `_etcd-server-ssl-` and this are one label of at most 63 letters.
    match value.len() <= 46 && value.chars().all(is_part) {
        true => Ok(()),
        false => Err("expected up to 46 letters, digits, dashes or underscores".to_owned()),
    }
}

/// Whether a suite that Go knows is one that nobody should use any more; lists for etcd have some all the same.
pub(crate) fn is_weak_suite(name: &str) -> bool {
    name.starts_with("TLS_RSA_WITH_") || name.contains("_CBC_SHA") || name.contains("_RC4_128_SHA")
}

pub(super) fn suites(value: &str) -> Result<(), String> {
    let good: Vec<String> = list(value).into_iter().filter(|name| !is_weak_suite(name)).collect();
    proa_transport::tls::server::check_suites(&good.join(","))
}

pub(super) fn compaction_mode(value: &str) -> Result<(), String> {
    one_of(value, &["periodic", "revision"])
}

pub(super) fn retention(value: &str) -> Result<(), String> {
    let is_number = value.parse::<u64>().is_ok();
    if value.is_empty() || is_number || proa_base::duration::parse(value).is_ok() {
        return Ok(());
    }
    Err("expected a number of hours or revisions, or a duration such as 30m".to_owned())
}

/// In either case, as etcd takes them.
pub(super) fn log_level(value: &str) -> Result<(), String> {
    one_of(&value.to_lowercase(), &["debug", "info", "warn", "error", "dpanic", "panic", "fatal"])
}

pub(super) fn rotation(value: &str) -> Result<(), String> {
    value.parse::<crate::logging::Rotation>().map(drop)
}

/// Source: etcd, for which less than nothing is no quota.
pub(super) fn quota(value: &str) -> Result<(), String> {
    value.parse::<i64>().map(drop).map_err(|_| "expected a whole number".to_owned())
}

pub(super) fn optional_duration(value: &str) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { checks::duration(value) }
}

pub(super) fn proxy(value: &str) -> Result<(), String> {
    // Read-only, as in etcd 2, would refuse v3 reads too: all of v3 is POST.
    one_of(value, &["on", "off"])
}

pub(super) fn fallback(value: &str) -> Result<(), String> {
    one_of(value, &["exit", "proxy"])
}

/// URLs, or hosts and ports.
pub(super) fn client_endpoints(value: &str) -> Result<(), String> {
    list(value).iter().try_for_each(|text| match text.contains("://") {
        true => url::parse(text).map(drop),
        false => url::parse(&format!("http://{text}")).map(drop),
    })
}

pub(super) fn auth_token(value: &str) -> Result<(), String> {
    crate::auth::TokenKind::parse(value).map(drop)
}

pub(super) fn leave_out(value: &str) -> Result<(), String> {
    if value.is_empty() { Ok(()) } else { Err("not supported; remove this setting".to_owned()) }
}

pub(super) fn one_of(value: &str, choices: &[&str]) -> Result<(), String> {
    if choices.contains(&value) { Ok(()) } else { Err(format!("expected {}", choices.join(" or "))) }
}

pub(super) fn years(value: &str) -> Result<(), String> {
    // The end must be a date that every implementation can read.
    match value.parse::<u32>() {
        Ok(1..=100) => Ok(()),
        Ok(_) | Err(_) => Err("expected a number of years from 1 to 100".to_owned()),
    }
}
