//! Routes from the labels of Traefik 2 and 3.
//!
//! Anything unsupported that could restrict access is refused: a middleware, a matcher, an entry point or TLS
//! options. Skipping only that router would not be safe, because a broader route could match its requests.

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::service::route::{Route, parse_port};

use super::{Service, routes, traefik_rule};
use crate::node::Node;

const HINT: &str = "to deploy without it, set x-proa.routes, which may be empty";
const HTTP_ENTRY_POINTS: [&str; 2] = ["web", "http"];
const HTTPS_ENTRY_POINTS: [&str; 4] = ["websecure", "https", "web-secure", "web-secured"];

#[derive(Clone, Copy)]
struct Label<'a> {
    /// `labels` or `deploy.labels`.
    section: &'static str,
    name: &'a str,
    node: &'a Node,
}

impl Label<'_> {
    fn key(&self) -> String {
        format!("{}.{}", self.section, self.name.escape_debug())
    }

    fn values(&self) -> Vec<String> {
        self.node.string().split(',').map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect()
    }

    fn is_false(&self) -> bool {
        matches!(self.node.string().to_lowercase().as_str(), "false" | "f" | "0")
    }
}

/// Labels by their lowercase names, without a common prefix.
type Labels<'a> = BTreeMap<String, Label<'a>>;
type Refusal<'a> = (Label<'a>, String);

fn labels<'a>(service: &'a Node, prefix: &str) -> Labels<'a> {
    let section = |section| service.map(section).map(move |(name, node)| Label { section, name, node });
    let all = section("deploy.labels").chain(section("labels"));
    all.filter_map(|label| Some((label.name.to_lowercase().strip_prefix(prefix)?.to_owned(), label)))
        .collect()
}

/// Splits `NAME.OPTION` keys by their names.
fn groups(labels: Labels) -> BTreeMap<String, Labels> {
    let mut groups = BTreeMap::<_, Labels>::new();
    for (key, label) in labels {
        let (name, option) = key.split_once('.').unwrap_or((&key, ""));
        groups.entry(name.to_owned()).or_default().insert(option.to_owned(), label);
    }
    groups
}

/// Reports that the service's Traefik labels, if it has any, create no routes.
pub fn ignore_all(service: &mut Service, reason: &str) {
    if let Some((_, label)) = labels(service.node, "traefik.").pop_first() {
        service.warn_at(label.node, label.section, format!("Traefik labels create no routes: {reason}"));
    }
}

pub fn translate(service: &mut Service) {
    let (node, root) = (service.node, &service.project.root);
    let all = labels(node, "traefik.");
    if all.is_empty() || all.get("enable").is_some_and(Label::is_false) {
        return;
    }
    if let Some((proxy, _)) = root.map("services").find(|(_, it)| routes::publishes_proxy_port(it)) {
        return ignore_all(
            service,
            &format!("{proxy} publishes port 80 or 443; remove it to use the cluster's proxy"),
        );
    }
    let routers = groups(labels(node, "traefik.http.routers."));
    if routers.is_empty() {
        return ignore_all(service, "expected traefik.http.routers.NAME.rule");
    }
    let middlewares =
        groups(root.map("services").flat_map(|(_, it)| labels(it, "traefik.http.middlewares.")).collect());
    let backends = groups(labels(node, "traefik.http.services."));
    for (key, label) in all.iter().filter(|(key, _)| !is_read(key)) {
        let reason = match key.split('.').next() {
            Some("tcp" | "udp") => "only HTTP is routed; publish the port instead",
            _ => "the cluster's proxy has no such option",
        };
        service.warn_at(label.node, &label.key(), format!("the label has no effect: {reason}"));
    }
    for router in routers.values() {
        match translate_router(router, &backends, &middlewares) {
            Ok((rule, new)) => {
                new.into_iter().for_each(|route| routes::add(service, rule.node, &rule.key(), route))
            }
            Err((label, message)) => {
                service.refuse_at(label.node, &label.key(), format!("{message}; {HINT}"))
            }
        }
    }
}

/// Whether a label is honoured or refused. The proxy reaches replicas on any network.
fn is_read(key: &str) -> bool {
    match key.splitn(4, '.').collect::<Vec<_>>()[..] {
        ["enable"] | ["docker" | "swarm", "network"] | ["http", "middlewares", ..] => true,
        ["http", "routers", _, option] => {
            option != "priority"
                && !option.starts_with("tls.domains")
                && !option.starts_with("observability.")
        }
        ["http", "services", _, option] => option.starts_with("loadbalancer.server."),
        _ => false,
    }
}

/// The name in a reference to something that labels define.
fn local_name(reference: &str) -> String {
    reference.trim_end_matches("@docker").trim_end_matches("@swarm").to_lowercase()
}

fn translate_router<'a>(
    router: &Labels<'a>,
    backends: &BTreeMap<String, Labels<'a>>,
    middlewares: &BTreeMap<String, Labels>,
) -> Result<(Label<'a>, Vec<Route>), Refusal<'a>> {
    const OPTIONS: [&str; 6] = ["rule", "entrypoints", "middlewares", "service", "tls", "tls.certresolver"];
    let is_unknown = |option: &str| !OPTIONS.contains(&option) && is_read(&format!("http.routers..{option}"));
    if let Some((_, label)) = router.iter().find(|(option, _)| is_unknown(option)) {
        return Err((*label, "the router option is not supported, and it may restrict access".to_owned()));
    }
    let first = *router.values().next().expect("a group has a label");
    let rule = *router.get("rule").ok_or((first, "the router has no rule".to_owned()))?;
    let mut schemes = schemes(router)?;
    let mut stripped = None;
    for (label, name) in
        router.get("middlewares").iter().flat_map(|it| it.values().into_iter().map(|name| (**it, name)))
    {
        let options = middlewares.get(&local_name(&name));
        let only = |option: &str, optional: &str| {
            options
                .filter(|all| all.keys().all(|key| key == option || key == optional))?
                .get(option)
                .map(Label::values)
        };
        if only("redirectscheme.scheme", "redirectscheme.permanent").is_some_and(|it| it == ["https"]) {
            // Every HTTPS route has its redirect.
            schemes.remove(&false);
        } else if let (None, Some(prefixes)) =
            (&stripped, only("stripprefix.prefixes", "stripprefix.forceslash"))
        {
            stripped = Some((label, prefixes));
        } else {
            return Err((
                label,
                format!("the middleware {name:?} is not supported, and it may be the only authentication"),
            ));
        }
    }
    if schemes.is_empty() {
        return Ok((rule, Vec::new()));
    }
    let (port, mut routes) = (port(router, backends, rule)?, Vec::new());
    for location in traefik_rule::parse(&rule.node.string()).map_err(|message| (rule, message))? {
        let is_own = |prefix: &String| prefix.trim_end_matches('/') == location.path().trim_end_matches('/');
        if let Some((label, _)) = stripped.as_ref().filter(|(_, prefixes)| !prefixes.iter().any(is_own)) {
            return Err((*label, "stripprefix is supported only for the rule's PathPrefix".to_owned()));
        }
        routes.extend(schemes.iter().map(|&tls| Route {
            location: location.clone(),
            tls,
            port,
            strip_prefix: stripped.is_some(),
        }));
    }
    Ok((rule, routes))
}

/// The values of [`Route::tls`]. Entry points are defined outside the file, so their usual names decide.
fn schemes<'a>(router: &Labels<'a>) -> Result<BTreeSet<bool>, Refusal<'a>> {
    let has_tls = router.iter().any(|(option, label)| option.starts_with("tls") && !label.is_false());
    let Some(label) = router.get("entrypoints").filter(|it| !it.values().is_empty()) else {
        return Ok([has_tls].into());
    };
    let scheme = |name: String| match name.to_lowercase().as_str() {
        known if HTTP_ENTRY_POINTS.contains(&known) => Ok(has_tls),
        known if HTTPS_ENTRY_POINTS.contains(&known) => Ok(true),
        _ => Err((*label, format!("the entry point {name:?} may be private; expected web or websecure"))),
    };
    label.values().into_iter().map(scheme).collect()
}

fn port<'a>(
    router: &Labels<'a>,
    backends: &BTreeMap<String, Labels<'a>>,
    rule: Label<'a>,
) -> Result<Option<u16>, Refusal<'a>> {
    let backend = match router.get("service") {
        Some(label) => {
            let unknown = (*label, "expected a Traefik service that this service's labels define".to_owned());
            Some(backends.get(&local_name(&label.node.string())).ok_or(unknown)?)
        }
        None if backends.len() > 1 => {
            return Err((rule, "the router must name one of the Traefik services".to_owned()));
        }
        None => backends.values().next(),
    };
    let mut port = None;
    for (option, label) in backend.into_iter().flatten() {
        match (option.strip_prefix("loadbalancer.server."), label.node.string().as_str()) {
            (Some("port"), text) => port = Some(parse_port(text).map_err(|message| (*label, message))?),
            (None, _) | (Some("scheme"), "http") => {}
            (Some(_), _) => {
                return Err((
                    *label,
                    "the proxy connects only to the service's replicas, with HTTP/1.1".to_owned(),
                ));
            }
        }
    }
    Ok(port)
}
