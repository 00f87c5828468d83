//! Finding a store by the SRV records of a domain, as etcd's own tools do.
//!
use proa_base::dns::{Srv, order};

pub use crate::names::LookupError;
use crate::names::{PORT, ask_all, conf, random};

/// The records of `_SERVICE._tcp.DOMAIN`, in the order in which they are to be used.
///
/// # Errors
/// There are none, or nobody who knows could be asked.
pub async fn lookup(service: &str, domain: &str) -> Result<Vec<Srv>, LookupError> {
    let mut records = ask_all(&conf(), PORT, &format!("_{service}._tcp.{domain}")).await?;
    order(&mut records, |_| u32::from_be_bytes(random()));
    Ok(records)
}

/// A service as the two kinds of records name it: `NAME-ssl` and `NAME`, and
/// behind either `-SUFFIX`. Source: etcd's `srv.GetSRVService`.
pub fn services(name: &str, suffix: &str) -> [(&'static str, String); 2] {
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    [("https", format!("{name}-ssl{suffix}")), ("http", format!("{name}{suffix}"))]
}

/// A member as clients reach it, by its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `https://HOST:PORT` or `http://HOST:PORT`.
    pub url: String,
    /// Those of the lowest are to be asked first.
    pub priority: u16,
}

/// The client URLs of a domain's members, from `_etcd-client-ssl._tcp` and
/// `_etcd-client._tcp`. Source: etcd's `srv.GetClient`.
///
/// # Errors
/// Neither kind has records.
pub async fn clients(domain: &str, suffix: &str) -> Result<Vec<Endpoint>, String> {
    let [(_, encrypted), (_, plain)] = services("etcd-client", suffix);
    match tokio::join!(lookup(&encrypted, domain), lookup(&plain, domain)) {
        (Err(encrypted), Err(plain)) => Err(format!("dns lookup errors: {encrypted} and {plain}")),
        (encrypted, plain) => {
            let endpoint = |scheme: &'static str| {
                move |record: Srv| Endpoint { url: format!("{scheme}://{record}"), priority: record.priority }
            };
            let encrypted = encrypted.unwrap_or_default().into_iter().map(endpoint("https"));
            Ok(encrypted.chain(plain.unwrap_or_default().into_iter().map(endpoint("http"))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_named_as_by_etcd() {
        let names = |suffix| services("etcd-client", suffix).map(|(scheme, name)| format!("{scheme} {name}"));
        assert_eq!(names(""), ["https etcd-client-ssl", "http etcd-client"]);
        assert_eq!(names("x"), ["https etcd-client-ssl-x", "http etcd-client-x"]);
    }
}
