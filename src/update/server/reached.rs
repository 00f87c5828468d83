//! How a machine reaches this server: by the address that it has asked, also through a proxy.

use http::{HeaderMap, header};

use crate::error::Refused;

/// The URL that a request was sent to, without a path.
///
/// A proxy says in `X-Forwarded-Proto` and `X-Forwarded-Host` what it was asked by; of several
/// the first one counts. Whoever makes such a header up sends itself elsewhere, and nobody else.
///
/// # Errors
/// 400 for a request that names no host.
pub fn url(headers: &HeaderMap, speaks_tls: bool) -> Result<String, Refused> {
    let first = |name: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok())?;
        value.split(',').next().map(str::trim).filter(|value| !value.is_empty())
    };
    let host = first("x-forwarded-host").or_else(|| first(header::HOST.as_str())).unwrap_or_default();
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b".:-[]".contains(&byte);
    if host.is_empty() || host.len() > 255 || !host.bytes().all(is_good) {
        return Err(Refused::bad("the Host header is missing or invalid"));
    }
    let scheme = match first("x-forwarded-proto") {
        Some(scheme) if scheme.eq_ignore_ascii_case("https") => "https",
        Some(scheme) if scheme.eq_ignore_ascii_case("http") => "http",
        _ if speaks_tls => "https",
        _ => "http",
    };
    Ok(format!("{scheme}://{host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_reached_as_it_was_asked() {
        #[rustfmt::skip]
        let cases = [
            ("host 10.0.0.1:8000",                                        false, Some("http://10.0.0.1:8000")),
            ("host 10.0.0.1:8000",                                        true,  Some("https://10.0.0.1:8000")),
            ("host [fd00::1]:8000",                                       false, Some("http://[fd00::1]:8000")),
            ("host updates.example; x-forwarded-proto https",             false, Some("https://updates.example")),
            ("host updates.example; x-forwarded-proto HTTPS, http",       false, Some("https://updates.example")),
            ("host updates.example; x-forwarded-proto http",              true,  Some("http://updates.example")),
            ("host updates.example; x-forwarded-proto ftp",               false, Some("http://updates.example")),
            ("host 127.0.0.1:8000; x-forwarded-host updates.example, a",  false, Some("http://updates.example")),
            ("host updates.example; x-forwarded-host a/b",                false, None),
            ("x-forwarded-proto https",                                   false, None),
        ];
        for (given, speaks_tls, want) in cases {
            let headers = given.split("; ").map(|header| {
                let (name, value) = header.split_once(' ').expect("a name and a value");
                (name.parse().expect("a header's name"), value.parse().expect("a header's value"))
            });
            let headers: HeaderMap = headers.collect();
            assert_eq!(url(&headers, speaks_tls).ok().as_deref(), want, "{given} {speaks_tls}");
        }
    }
}
