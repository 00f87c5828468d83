//! Ignition's resources: `data:` URLs, and downloads with their CAs, proxies and timeouts.

use std::net::IpAddr;

use crate::{Content, Loader, Remote, Result, encoding, files::MAX_CONTENT_BYTES, reader::Field};

/// The limit for the CA bundles of a configuration, which every download carries.
const MAX_AUTHORITIES_BYTES: usize = 256 << 10;

/// The settings of the `ignition` section that apply to all downloads.
#[derive(Default)]
pub struct Downloads {
    authorities: Vec<String>,
    http_proxy: Option<String>,
    https_proxy: Option<String>,
    no_proxy: Vec<String>,
    timeout_s: Option<u64>,
}

impl Downloads {
    pub fn configure(&mut self, loader: &mut Loader, section: &Field) -> Result {
        let (timeouts, proxy) = (section.get("timeouts"), section.get("proxy"));
        self.timeout_s = timeouts.get("httpTotal").number()?.or(self.timeout_s).filter(|it| *it != 0);
        timeouts.get("httpResponseHeaders").ignore("only httpTotal can be changed");
        for (key, url) in [("httpProxy", &mut self.http_proxy), ("httpsProxy", &mut self.https_proxy)] {
            *url = proxy
                .get(key)
                .matching("a URL such as http://HOST:PORT", |it| Remote::new(it).is_ok())?
                .or(url.take());
        }
        self.no_proxy.extend(proxy.get("noProxy").words()?.iter().map(|it| it.to_ascii_lowercase()));
        for item in section.get("security").get("tls").get("certificateAuthorities").items() {
            loader.include(item.at, self.required(&item)?, &mut |_, _, pem| {
                crate::builder::push_unique(&mut self.authorities, pem);
                match pem.contains("-----BEGIN CERTIFICATE-----")
                    && self.authorities.concat().len() <= MAX_AUTHORITIES_BYTES
                {
                    true => Ok(()),
                    false => Err(item.error(&format!(
                        "expected PEM certificates, at most {} KiB in total",
                        MAX_AUTHORITIES_BYTES >> 10
                    ))),
                }
            })?;
        }
        Ok(())
    }

    pub fn required(&self, field: &Field) -> Result<Content> {
        self.resource(field)?.ok_or_else(|| field.error("a source is required"))
    }

    /// The content of a resource, or `None` if it has no source.
    pub fn resource(&self, field: &Field) -> Result<Option<Content>> {
        field
            .get("inline")
            .or(field.get("local"))
            .refuse("this is Butane's key; Ignition needs a source such as data:,TEXT")?;
        let (source, compression) = (field.get("source"), field.get("compression"));
        let (hash, headers) = (field.get("verification").get("hash"), field.get("httpHeaders"));
        let Some(url) = source.text()? else { return Ok(None) };
        let checks = Remote {
            gzip: compression.matching("gzip", |it| it == "gzip")?.is_some(),
            hash: hash.matching("sha256- or sha512- and a hexadecimal digest", is_hash)?,
            ..Remote::default()
        };
        if let Some(rest) = url.strip_prefix("data:") {
            headers.ignore("the source is not downloaded");
            let bytes = data(rest).and_then(|bytes| checks.decode(bytes, MAX_CONTENT_BYTES));
            return bytes.map(|it| Some(Content::inline(it))).map_err(|error| source.error(&error));
        }
        let target =
            Remote::new(url.trim()).map_err(|error| source.error(&format!("{error}, or a data: URL")))?;
        let (proxy, authorities) = (self.proxy(&target), self.authorities.clone());
        let mut remote = Remote { url: target.url, proxy, authorities, timeout_s: self.timeout_s, ..checks };
        for header in headers.items() {
            remote.add_header(header.get("name").required()?, &header.get("value"))?;
        }
        Ok(Some(Content::Remote(remote)))
    }

    fn proxy(&self, remote: &Remote) -> Option<String> {
        let authority = remote.address().0.to_ascii_lowercase();
        let host = authority
            .rsplit_once(':')
            .filter(|_| !authority.ends_with(']'))
            .map_or(authority.as_str(), |it| it.0);
        let host = host.trim_matches(['[', ']']);
        let address = host.parse::<IpAddr>().ok();
        let is_exempt = |rule: &String| match rule.parse::<ipnet::IpNet>() {
            Ok(network) => address.is_some_and(|it| network.contains(&it)),
            Err(_) => {
                let suffix = format!(".{}", rule.trim_start_matches(['*', '.']));
                rule == "*" || [host, &authority].iter().any(|it| it == rule || it.ends_with(&suffix))
            }
        };
        if host == "localhost"
            || address.is_some_and(|it| it.is_loopback())
            || self.no_proxy.iter().any(is_exempt)
        {
            return None;
        }
        self.https_proxy
            .as_ref()
            .filter(|_| remote.url.starts_with("https:"))
            .or(self.http_proxy.as_ref())
            .cloned()
    }
}

fn is_hash(text: &str) -> bool {
    let (function, digest) = text.split_once('-').unwrap_or_default();
    matches!((function, digest.len()), ("sha256", 64) | ("sha512", 128))
        && digest.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Decodes what follows `data:` (RFC 2397).
fn data(text: &str) -> Result<Vec<u8>, String> {
    let (media_type, payload) = text.split_once(',').ok_or("expected data:,TEXT or data:;base64,BASE64")?;
    let bytes: Vec<u8> = percent_encoding::percent_decode_str(payload).collect();
    if media_type.to_ascii_lowercase().ends_with("base64") { encoding::base64(&bytes) } else { Ok(bytes) }
}
