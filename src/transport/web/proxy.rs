//! Which proxy leads to a server, if any.

use std::fmt;
use std::net::IpAddr;

use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use proa_base::dns::is_localhost;
use proa_base::url::{HostPort, Url};

/// A proxy that cannot be used. It is not gone around: whoever names one may have a reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is not a supported proxy URL: expected http://[NAME:PASSWORD@]HOST:PORT or https://...")]
pub struct BadProxy {
    /// The variable or the setting that names it; what it holds may be a password.
    name: &'static str,
}

/// The proxies that a process was told of.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    /// For `http` and for `https` URLs, each with the name of what gave it.
    http: Option<(&'static str, String)>,
    https: Option<(&'static str, String)>,
    /// Who is asked directly.
    no: String,
    /// Whether this machine is, too.
    is_here_direct: bool,
}

/// Without the passwords.
impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |given: &Option<(&'static str, String)>| given.as_ref().map(|(name, _)| *name);
        f.debug_struct("Proxies").field("http", &name(&self.http)).field("https", &name(&self.https)).finish()
    }
}

/// A proxy, taken apart.
#[derive(Clone, Debug)]
pub(super) struct Proxy {
    pub(super) at: HostPort,
    /// Whether TLS is spoken with it.
    pub(super) encrypted: bool,
    /// `Basic ...`, if its URL has a name and a password.
    pub(super) authorization: Option<HeaderValue>,
}

impl Proxy {
    /// For people, without the password.
    pub(super) fn url(&self) -> String {
        format!("{}://{}", if self.encrypted { "https" } else { "http" }, self.at)
    }
}

impl Proxies {
    /// Those of this process's environment: `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
    /// `NO_PROXY`, in capital or small letters.
    pub fn of_environment() -> Self {
        Self::new(|name| std::env::var(name).ok())
    }

    /// The same, as curl takes them: whoever is to ask this machine directly says so by `NO_PROXY`.
    pub fn as_curl() -> Self {
        Self { is_here_direct: false, ..Self::of_environment() }
    }

    /// Source: curl(1), "ENVIRONMENT", and Go's `httpproxy`, which has the capital letters count
    /// first. `HTTP_PROXY` is a header of the client in a CGI program; none of ours is one.
    fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&'static str]| {
            let given = |name: &&'static str| Some((*name, variable(name)?.trim().to_owned()));
            names.iter().filter_map(given).find(|(_, value)| !value.is_empty())
        };
        Self {
            http: first(&["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]),
            https: first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]),
            no: first(&["NO_PROXY", "no_proxy"]).map(|(_, no)| no).unwrap_or_default(),
            is_here_direct: true,
        }
    }

    /// Everything through `proxy`, for whoever asks one server only. `name` is that of the
    /// setting that says so.
    ///
    /// # Errors
    /// [`BadProxy`].
    pub fn only(name: &'static str, proxy: &str) -> Result<Self, BadProxy> {
        let given = Some((name, proxy.trim().to_owned()));
        intercept(&given, "", &Uri::from_static("http://example/"))?;
        Ok(Self { http: given.clone(), https: given, ..Self::default() })
    }

    /// As [`Self::only`], but for those that this environment's `NO_PROXY` excepts, and for this
    /// machine.
    ///
    /// # Errors
    /// [`BadProxy`].
    pub fn mostly(name: &'static str, proxy: &str) -> Result<Self, BadProxy> {
        Ok(Self { no: Self::of_environment().no, is_here_direct: true, ..Self::only(name, proxy)? })
    }

    /// The proxy that leads to a server.
    pub(super) fn of(&self, url: &Url) -> Result<Option<Proxy>, BadProxy> {
        let Some(there) = url.address.tcp() else { return Ok(None) };
        let is_loopback = there.host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
        if self.is_here_direct && (is_loopback || is_localhost(&there.host)) {
            return Ok(None);
        }
        let (scheme, given) = match url.encrypted {
            false => ("http", &self.http),
            true => ("https", &self.https),
        };
        // A host that makes no URI cannot be asked either; that is told elsewhere.
        let Ok(uri) = format!("{scheme}://{there}/").parse::<Uri>() else { return Ok(None) };
        let Some(found) = intercept(given, &exceptions(&self.no, there.port), &uri)? else {
            return Ok(None);
        };
        let encrypted = found.uri().scheme_str() == Some("https");
        let host = found.uri().host().unwrap_or_default();
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host).to_owned();
        let port = found.uri().port_u16().unwrap_or(if encrypted { 443 } else { 80 });
        let authorization = found.basic_auth().cloned();
        Ok(Some(Proxy { at: HostPort { host, port }, encrypted, authorization }))
    }
}

/// What the library finds for `uri`; it passes over a proxy that it does not understand.
fn intercept(
    given: &Option<(&'static str, String)>,
    no: &str,
    uri: &Uri,
) -> Result<Option<Intercept>, BadProxy> {
    let Some((name, proxy)) = given else { return Ok(None) };
    let bad = BadProxy { name };
    let all = Matcher::builder().all(proxy.as_str()).build_lossy();
    let is_spoken = |found: &Intercept| matches!(found.uri().scheme_str(), Some("http" | "https"));
    all.intercept(uri).filter(is_spoken).ok_or(bad)?;
    Ok(Matcher::builder().all(proxy.as_str()).no(no).build_lossy().intercept(uri))
}

/// `NO_PROXY` as the library takes it: it knows no ports and no `*.` before a domain.
///
/// Source: Go's `httpproxy.Config`, `NoProxy`, which has both.
fn exceptions(no: &str, port: u16) -> String {
    let one = |item: &str| {
        let item = item.trim();
        let split = item.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let host = match split {
            Some((host, its)) => (its.parse() == Ok(port)).then_some(host)?,
            None => item,
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Some(host.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(host).to_owned())
    };
    no.split(',').filter_map(one).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::Target;

    /// The proxy for `url` where these variables are set, with its authorization.
    fn find(variables: &str, url: &str) -> String {
        let pairs: Vec<(&str, &str)> =
            variables.split_whitespace().filter_map(|pair| pair.split_once('=')).collect();
        let get =
            |name: &str| pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        match Proxies::new(get).of(&Target::parse(url).expect("a URL").url) {
            Ok(None) => "directly".to_owned(),
            Ok(Some(proxy)) => {
                let authorization = proxy.authorization.as_ref().map(|text| text.to_str().expect("text"));
                format!("{} {}", proxy.url(), authorization.unwrap_or_default()).trim_end().to_owned()
            }
            Err(error) => format!("{} is bad", error.name),
        }
    }

    #[test]
    fn variables_name_the_proxy() {
        #[rustfmt::skip]
        let rows = [
            ("",                                        "http://a/",             "directly"),
            ("HTTP_PROXY=http://p:3128",                "http://a/",             "http://p:3128"),
            ("http_proxy=p:3128",                       "http://a/",             "http://p:3128"),
            ("HTTP_PROXY= http_proxy=http://p",         "http://a/",             "http://p:80"),
            ("HTTP_PROXY=http://p:3128",                "https://a/",            "directly"),
            ("https_proxy=https://p",                   "https://a/",            "https://p:443"),
            ("ALL_PROXY=http://[fd00::1]:1",            "https://a/",            "http://[fd00::1]:1"),
            ("all_proxy=http://p:1 HTTPS_PROXY=q:2",    "https://a/",            "http://q:2"),
            ("ALL_PROXY=http://me:p%40ss@p:1",          "http://a/",             "http://p:1 Basic bWU6cEBzcw=="),
            ("ALL_PROXY=http://p:1 NO_PROXY=b,a",       "http://a/",             "directly"),
            ("ALL_PROXY=http://p:1 no_proxy=*",         "http://a/",             "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=.b.c",      "http://a.b.c/",         "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=*.b.c",     "http://a.b.c/",         "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=10.0.0.0/8", "http://10.1.2.3/",     "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=a:81",      "http://a:81/",          "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=a:81",      "http://a:82/",          "http://p:1"),
            ("ALL_PROXY=http://p:1 NO_PROXY=fd00::1",   "http://[fd00::1]/",     "directly"),
            ("ALL_PROXY=http://p:1 NO_PROXY=[fd00::1]:8", "http://[fd00::1]:8/", "directly"),
            ("ALL_PROXY=http://p:1",                    "http://127.0.0.9/",     "directly"),
            ("ALL_PROXY=http://p:1",                    "http://[::1]/",         "directly"),
            ("ALL_PROXY=http://p:1",                    "http://localhost:5/",   "directly"),
            ("ALL_PROXY=http://p:1",                    "unix:///run/x",         "directly"),
            ("ALL_PROXY=socks5://p:1",                  "http://a/",             "ALL_PROXY is bad"),
            ("https_proxy=http:/p",                     "https://a/",            "https_proxy is bad"),
            ("ALL_PROXY=socks5://p:1",                  "http://localhost/",     "directly"),
        ];
        for (variables, url, want) in rows {
            assert_eq!(find(variables, url), want, "{variables} {url}");
        }
    }

    #[test]
    fn a_setting_leads_everywhere_and_keeps_its_password() {
        let proxies = Proxies::only("proxy", "http://me:secret@q:2").expect("a proxy");
        for url in ["http://a/", "https://a/", "http://127.0.0.1:1/"] {
            let proxy = proxies.of(&Target::parse(url).expect("a URL").url).expect("a good proxy");
            assert_eq!(proxy.expect("a proxy").url(), "http://q:2", "{url}");
        }
        assert!(!format!("{proxies:?}").contains("secret"));
        let mostly = Proxies::mostly("proxy", "http://q:2").expect("a proxy");
        assert!(mostly.of(&Target::parse("http://[::1]/").expect("a URL").url).expect("none").is_none());
        let curls = Proxies { is_here_direct: false, ..mostly };
        assert!(
            curls.of(&Target::parse("http://[::1]/").expect("a URL").url).expect("a good proxy").is_some()
        );
        for bad in ["", "socks5://p:1", "http://", "http:/p"] {
            assert_eq!(Proxies::only("proxy", bad), Err(BadProxy { name: "proxy" }), "{bad:?}");
        }
    }
}
