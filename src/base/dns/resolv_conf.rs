//! Which servers to ask, and for which names. Source: resolv.conf(5).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// Source: resolv.conf(5), `MAXNS`.
const MAX_SERVERS: usize = 3;
/// Source: resolv.conf(5), the caps of `ndots`, `timeout` and `attempts`.
const MAX_DOTS: usize = 15;
const MAX_TIMEOUT_S: u64 = 30;
const MAX_ATTEMPTS: usize = 5;

/// One who is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its address.
    pub ip: IpAddr,
    /// The interface that leads to it, as its name or number, if the address is one of a single
    /// link: `fe80::1%eth0`.
    pub interface: Option<String>,
}

impl Server {
    /// Reads an address, with `%INTERFACE` or without.
    pub fn parse(text: &str) -> Option<Self> {
        let (ip, interface) = match text.split_once('%') {
            Some((ip, interface)) => (ip, Some(interface.to_owned())),
            None => (text, None),
        };
        Some(Self { ip: ip.parse().ok()?, interface })
    }
}

impl From<IpAddr> for Server {
    fn from(ip: IpAddr) -> Self {
        Self { ip, interface: None }
    }
}

/// How this machine asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// The servers, in the order in which they are asked; at least one.
    pub servers: Vec<Server>,
    /// What is appended to a name in turn.
    pub search: Vec<String>,
    /// A name with so many dots is first tried as it is.
    pub dots: usize,
    /// How long one server is waited for.
    pub timeout: Duration,
    /// How often the list of servers is gone through.
    pub attempts: usize,
    /// Whether it is asked by TCP only.
    pub uses_tcp: bool,
    /// Whether a name without a dot is also looked up as a top-level domain; see `no-tld-query`.
    pub queries_tld: bool,
}

/// The inputs of the resolver other than the file.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// The host name. Its domain is the default search list.
    pub host_name: String,
    /// `LOCALDOMAIN`: a search list that replaces the file's.
    pub local_domain: Option<String>,
    /// `RES_OPTIONS`: options that amend the file's.
    pub options: String,
}

impl ResolvConf {
    /// Parses the file as [`Self::with_environment`] does, on a host without a domain.
    pub fn parse(text: &str) -> Self {
        Self::with_environment(text, &Environment::default())
    }

    /// Parses the file's text and ignores what it does not understand. The default name server
    /// is this machine.
    pub fn with_environment(text: &str, environment: &Environment) -> Self {
        let mut conf = Self {
            servers: Vec::new(),
            search: environment.host_name.split_once('.').iter().map(|(_, domain)| bare(domain)).collect(),
            dots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            queries_tld: true,
        };
        for line in text.lines() {
            let mut words = line.split_whitespace().peekable();
            match words.next() {
                Some("nameserver") if conf.servers.len() < MAX_SERVERS => {
                    conf.servers.extend(words.next().and_then(Server::parse));
                }
                Some("domain") if words.peek().is_some() => conf.search = words.take(1).map(bare).collect(),
                Some("search") if words.peek().is_some() => conf.search = words.map(bare).collect(),
                Some("options") => words.for_each(|word| conf.option(word)),
                Some(_) | None => {}
            }
        }
        if let Some(domains) = &environment.local_domain {
            conf.search = domains.split_whitespace().map(bare).collect();
        }
        environment.options.split_whitespace().for_each(|word| conf.option(word));
        conf.search.retain(|domain| !domain.is_empty());
        if conf.servers.is_empty() {
            conf.servers =
                vec![IpAddr::from(Ipv4Addr::LOCALHOST).into(), IpAddr::from(Ipv6Addr::LOCALHOST).into()];
        }
        conf
    }

    fn option(&mut self, word: &str) {
        let number = |text: &str| text.parse::<u64>().ok();
        let count = |text: &str| text.parse::<usize>().ok();
        match word.split_once(':') {
            Some(("ndots", text)) => self.dots = count(text).unwrap_or(1).min(MAX_DOTS),
            Some(("timeout", text)) => {
                self.timeout = Duration::from_secs(number(text).unwrap_or(5).clamp(1, MAX_TIMEOUT_S));
            }
            Some(("attempts", text)) => self.attempts = count(text).unwrap_or(2).clamp(1, MAX_ATTEMPTS),
            None if matches!(word, "use-vc" | "usevc" | "tcp") => self.uses_tcp = true,
            None if word == "no-tld-query" => self.queries_tld = false,
            Some(_) | None => {}
        }
    }

    /// The whole names that `name` may stand for, in the order to ask for them.
    pub fn names(&self, name: &str) -> Vec<String> {
        if let Some(whole) = name.strip_suffix('.') {
            return vec![whole.to_owned()];
        }
        let searched = self.search.iter().map(|domain| format!("{name}.{domain}"));
        let as_is = std::iter::once(name.to_owned());
        match name.matches('.').count() >= self.dots {
            true => as_is.chain(searched).collect(),
            false if !self.queries_tld && !name.contains('.') && !self.search.is_empty() => {
                searched.collect()
            }
            false => searched.chain(as_is).collect(),
        }
    }
}

fn bare(domain: &str) -> String {
    domain.trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(addresses: &[&str]) -> Vec<Server> {
        addresses.iter().map(|address| Server::parse(address).expect("an address")).collect()
    }

    #[test]
    fn what_is_not_said_is_as_without_a_file() {
        let conf = ResolvConf::parse("# nothing\n;\n nameserver\nnameserver x\nnonsense\noptions ndots:x\n");
        assert_eq!(conf, ResolvConf::parse(""));
        assert_eq!(conf.servers, servers(&["127.0.0.1", "::1"]));
        assert_eq!((conf.dots, conf.timeout.as_secs(), conf.attempts, conf.uses_tcp), (1, 5, 2, false));
    }

    #[test]
    fn what_is_said_is_taken_within_its_limits() {
        let text = "nameserver 10.0.0.1\nnameserver fd00::1 # ours\nnameserver 10.0.0.2\nnameserver 10.0.0.3\n\
                    domain lost.\nsearch example.com. lan\noptions ndots:99 timeout:0 attempts:9 use-vc rotate\n";
        let conf = ResolvConf::parse(text);
        assert_eq!(conf.servers, servers(&["10.0.0.1", "fd00::1", "10.0.0.2"]));
        assert_eq!(conf.search, ["example.com", "lan"]);
        assert_eq!((conf.dots, conf.timeout.as_secs(), conf.attempts, conf.uses_tcp), (15, 1, 5, true));
    }

    #[test]
    fn the_search_list_follows_resolv_conf_5() {
        // File, host name, LOCALDOMAIN, RES_OPTIONS; the names that are tried for `x`.
        #[rustfmt::skip]
        let rows = [
            ("",                     "m1",           None,        "",             "x"),
            ("",                     "m1.corp.test", None,        "",             "x.corp.test x"),
            ("search\ndomain",       "m1.corp.test", None,        "",             "x.corp.test x"),
            ("search .",             "m1.corp.test", None,        "",             "x"),
            ("search a\ndomain b",   "m1.corp.test", None,        "",             "x.b x"),
            ("search a b c d e f g", "m1",           None,        "",             "x.a x.b x.c x.d x.e x.f x.g x"),
            ("search a",             "m1.corp.test", Some("b c"), "",             "x.b x.c x"),
            ("search a",             "m1",           None,        "ndots:0",      "x x.a"),
            ("search a",             "m1",           None,        "no-tld-query", "x.a"),
        ];
        for (text, host_name, local_domain, options, want) in rows {
            let environment = Environment {
                host_name: host_name.to_owned(),
                local_domain: local_domain.map(str::to_owned),
                options: options.to_owned(),
            };
            let names = ResolvConf::with_environment(text, &environment).names("x");
            assert_eq!(names.join(" "), want, "{text:?} in {environment:?}");
        }
    }

    #[test]
    fn a_server_on_one_link_is_asked_there() {
        let conf = ResolvConf::parse("nameserver fe80::1%eth0");
        assert_eq!(conf.servers[0].ip, "fe80::1".parse::<IpAddr>().expect("an address"));
        assert_eq!(conf.servers[0].interface.as_deref(), Some("eth0"));
    }

    #[test]
    fn a_name_with_dots_is_asked_for_before_it_is_searched_for() {
        let conf = ResolvConf::parse("search a b.c");
        #[rustfmt::skip]
        let rows = [
            ("x.y",  vec!["x.y", "x.y.a", "x.y.b.c"]),
            ("x",    vec!["x.a", "x.b.c", "x"]),
            ("x.y.", vec!["x.y"]),
        ];
        for (name, want) in rows {
            assert_eq!(conf.names(name), want, "{name}");
        }
    }
}
