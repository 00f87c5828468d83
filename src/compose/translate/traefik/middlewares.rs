//! The effect of a router's middlewares.
//!
//! The proxy applies its options in a fixed order. A chain is refused if that order could admit more than Traefik's.

use proa_base::duration;
use proa_fleet_model::service::route_policy::{Cidr, Credentials, Headers, Policy, RateLimit};

use super::labels::{Groups, Label, Labels, Refusal, groups, local_name};
use super::redirect::Redirection;
use crate::translate::routes;

/// A hash of the shortest kind for which no password is known. Traefik serves a route whose hash is incomplete, and
/// rejects that user; this takes its place.
const UNMATCHABLE_HASH: &str = "{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// The limit for the middlewares of one router, including those in chains. It also ends a circular chain.
const MAX_MIDDLEWARES: usize = 64;
/// The options of `headers` whose text is a response header's value.
const TEXT_HEADERS: [(&str, &str); 7] = [
    ("contentsecuritypolicy", "content-security-policy"),
    ("contentsecuritypolicyreportonly", "content-security-policy-report-only"),
    ("custombrowserxssvalue", "x-xss-protection"),
    ("customframeoptionsvalue", "x-frame-options"),
    ("featurepolicy", "feature-policy"),
    ("permissionspolicy", "permissions-policy"),
    ("referrerpolicy", "referrer-policy"),
];
/// Its switches for a fixed response header.
const FIXED_HEADERS: [(&str, &str, &str); 3] = [
    ("browserxssfilter", "x-xss-protection", "1; mode=block"),
    ("contenttypenosniff", "x-content-type-options", "nosniff"),
    ("framedeny", "x-frame-options", "DENY"),
];
const STS_OPTIONS: [&str; 4] = ["stsseconds", "stsincludesubdomains", "stspreload", "forcestsheader"];

#[derive(Default)]
pub struct Effect<'a> {
    pub policy: Policy,
    pub credentials: Credentials,
    /// The prefixes of `stripprefix`. The first that matches is removed.
    pub prefixes: Option<(Label<'a>, Vec<String>)>,
    /// The first that matches applies.
    pub redirections: Vec<(Label<'a>, Redirection)>,
    /// The labels that have no effect, none of which restricts access.
    pub ignored: Vec<Label<'a>>,
    /// The labels with a user whose hash is incomplete.
    pub locked: Vec<Label<'a>>,
    count: usize,
}

impl<'a> Effect<'a> {
    /// Adds the middlewares that a label lists.
    pub fn extend(&mut self, list: Label<'a>, all: &Groups<'a>) -> Result<(), Refusal<'a>> {
        for name in list.values() {
            self.count += 1;
            if self.count > MAX_MIDDLEWARES {
                return Err((list, format!("the router has more than {MAX_MIDDLEWARES} middlewares")));
            }
            let unsupported = || {
                (
                    list,
                    format!(
                        "the middleware {name:?} is not supported, and it may be the only authentication"
                    ),
                )
            };
            let mut kinds = groups(all.get(&local_name(&name)).ok_or_else(unsupported)?);
            let (kind, options) = kinds.pop_first().filter(|_| kinds.is_empty()).ok_or_else(unsupported)?;
            let mut options =
                Options { first: *options.values().next().expect("a group has a label"), options };
            let is_repeated = match kind.as_str() {
                "basicauth" => self.policy.basic_auth.is_some(),
                "ipallowlist" | "ipwhitelist" => !self.policy.allow.is_empty(),
                "ratelimit" => self.policy.rate_limit.is_some(),
                "stripprefix" | "redirectscheme" | "redirectregex" => self.prefixes.is_some(),
                _ => false,
            };
            match kind.as_str() {
                _ if is_repeated => {
                    return Err((
                        list,
                        format!("{name:?} is not supported after the router's earlier middlewares"),
                    ));
                }
                "basicauth" => self.basic_auth(&mut options)?,
                "chain" => self.extend(options.require("middlewares")?, all)?,
                "compress" => self.compress(&mut options),
                "headers" => self.headers(&mut options)?,
                "ipallowlist" | "ipwhitelist" => self.allow_list(&mut options)?,
                "ratelimit" => self.rate_limit(&mut options)?,
                "redirectregex" => self.redirect_regex(&mut options)?,
                "redirectscheme" => self.redirect_scheme(&mut options)?,
                "stripprefix" => self.strip_prefix(&mut options)?,
                _ => return Err(unsupported()),
            }
            if let Some((_, label)) = options.options.pop_first() {
                return Err((label, "the option is not supported, and it may restrict access".to_owned()));
            }
        }
        self.policy.has_request_headers = !self.credentials.request_headers.is_empty();
        Ok(())
    }

    fn basic_auth(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let users = options.require("users")?;
        let refuse = |message| (users, message);
        if self.credentials.request_headers.keys().any(|it| it.to_string() == "authorization") {
            return Err(refuse("an earlier middleware changes the Authorization header".to_owned()));
        }
        let lock = |line: &str| match line.trim().split_once(':') {
            Some((name, hash)) if hash.len() < UNMATCHABLE_HASH.len() => {
                self.locked.push(users);
                format!("{name}:{UNMATCHABLE_HASH}")
            }
            _ => line.to_owned(),
        };
        let lines = Vec::from_iter(users.text().split(',').map(lock));
        routes::add_users(&mut self.credentials.users, lines.iter().map(String::as_str)).map_err(refuse)?;
        let [realm, header] = ["realm", "headerfield"].map(|it| options.text(it));
        let settings = routes::authentication(&realm, &header).map_err(refuse)?;
        // The proxy sets the user's header before all others.
        self.credentials.request_headers.retain(|name, _| Some(name) != settings.user_header.as_ref());
        self.policy.basic_auth = Some(settings);
        if options.is_true("removeheader") {
            insert(&mut self.credentials.request_headers, users, "authorization", String::new())?;
        }
        Ok(())
    }

    fn compress(&mut self, options: &mut Options<'a>) {
        self.policy.compress |= options.take("").is_none_or(|it| !it.is_false());
        self.ignored.extend(std::mem::take(&mut options.options).into_values());
    }

    fn headers(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let mut response = Headers::new();
        for (option, name, value) in FIXED_HEADERS {
            if options.is_true(option) {
                insert(&mut response, options.first, name, value.to_owned())?;
            }
        }
        for (option, name) in TEXT_HEADERS {
            if let Some(label) = options.take(option).filter(|it| !it.text().is_empty()) {
                insert(&mut response, label, name, label.text())?;
            }
        }
        // Browsers ignore it in a response without TLS.
        let seconds = options.number(STS_OPTIONS[0])?.unwrap_or(0);
        let [_, subdomains, preload, _] = STS_OPTIONS.map(|it| options.is_true(it));
        if seconds > 0 {
            let flags = [(subdomains, "; includeSubDomains"), (preload, "; preload")];
            let flags: String =
                flags.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)).collect();
            insert(
                &mut response,
                options.first,
                "strict-transport-security",
                format!("max-age={seconds}{flags}"),
            )?;
        }
        for (prefix, headers) in [
            ("customrequestheaders.", &mut self.credentials.request_headers),
            ("customresponseheaders.", &mut response),
        ] {
            for (key, label) in options.options.iter().filter(|(key, _)| key.starts_with(prefix)) {
                insert(headers, *label, &key[prefix.len()..], label.text())?;
            }
            options.options.retain(|key, _| !key.starts_with(prefix));
        }
        // A response passes the middlewares in reverse order.
        response.append(&mut self.policy.response_headers);
        self.policy.response_headers = response;
        Ok(())
    }

    fn allow_list(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let label = options.require("sourcerange")?;
        let networks = label.values().into_iter().map(|it| Cidr::truncated(&it));
        self.policy.allow = networks.collect::<Result<_, _>>().map_err(|message| (label, message))?;
        Ok(())
    }

    fn rate_limit(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let (average, burst) =
            (options.number("average")?.unwrap_or(0), options.number("burst")?.unwrap_or(1));
        let period_ms = match options.take("period") {
            None => 1000,
            Some(label) => {
                let seconds = label.text().parse::<u32>().ok().map(|it| u128::from(it) * 1000);
                let period_ms = seconds.or_else(|| Some(duration::parse(&label.text()).ok()?.as_millis()));
                period_ms
                    .and_then(|it| it.try_into().ok())
                    .ok_or((label, "expected a duration such as 1m".to_owned()))?
            }
        };
        let limit = (average > 0).then(|| RateLimit::new(average, period_ms, burst.max(1)));
        self.policy.rate_limit = limit.transpose().map_err(|message| (options.first, message))?;
        Ok(())
    }

    fn redirect_regex(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let (regex, replacement) = (options.require("regex")?, options.require("replacement")?);
        let redirection =
            Redirection::parse(&regex.text(), &replacement.text(), options.is_true("permanent"));
        self.redirections.push((regex, redirection.map_err(|message| (regex, message))?));
        Ok(())
    }

    fn redirect_scheme(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let (scheme, port) = (options.require("scheme")?, options.text("port"));
        if scheme.text() != "https" || !["", "443"].contains(&port.as_str()) {
            return Err((scheme, "expected a redirect to https on port 443".to_owned()));
        }
        self.redirections.push((scheme, Redirection::Https { permanent: options.is_true("permanent") }));
        Ok(())
    }

    fn strip_prefix(&mut self, options: &mut Options<'a>) -> Result<(), Refusal<'a>> {
        let label = options.require("prefixes")?;
        options.take("forceslash");
        self.prefixes = Some((label, label.values()));
        Ok(())
    }
}

fn insert<'a>(headers: &mut Headers, label: Label<'a>, name: &str, value: String) -> Result<(), Refusal<'a>> {
    let refuse = |message| (label, message);
    headers.insert(name.to_owned().try_into().map_err(refuse)?, value.try_into().map_err(refuse)?);
    Ok(())
}

/// The options of one middleware that have not been read.
struct Options<'a> {
    options: Labels<'a>,
    /// Stands for the middleware in messages.
    first: Label<'a>,
}

impl<'a> Options<'a> {
    fn take(&mut self, name: &str) -> Option<Label<'a>> {
        self.options.remove(name)
    }

    fn require(&mut self, name: &str) -> Result<Label<'a>, Refusal<'a>> {
        let label = self.take(name).filter(|it| !it.values().is_empty());
        label.ok_or((self.first, format!("expected a value for the middleware's option {name}")))
    }

    fn text(&mut self, name: &str) -> String {
        self.take(name).map(|it| it.text()).unwrap_or_default()
    }

    fn is_true(&mut self, name: &str) -> bool {
        self.take(name).is_some_and(|it| !it.is_false())
    }

    fn number(&mut self, name: &str) -> Result<Option<u32>, Refusal<'a>> {
        let parse =
            |it: Label<'a>| it.text().trim().parse().map_err(|_| (it, "expected a number".to_owned()));
        self.take(name).map(parse).transpose()
    }
}
