//! Routes from the labels of Traefik 2 and 3.
//!
//! Anything unsupported that could restrict access is refused: a middleware, a matcher, an entry point or TLS
//! options. Skipping only that router would not be safe, because a broader route could match its requests.

mod labels;
mod middlewares;
mod priority;
mod redirect;
mod rule;

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::service::route::{Location, MAX_ROUTES, Route, parse_port};
use proa_fleet_model::service::route_policy::{Credentials, Policy};

use super::{Service, routes};
use crate::node::Node;
use labels::{Groups, Label, Labels, Refusal, groups, labels, local_name};
use middlewares::Effect;
use priority::Candidate;

const HINT: &str = "to deploy without it, set x-proa.routes, which may be empty";
const HTTP_ENTRY_POINTS: [&str; 2] = ["web", "http"];
const HTTPS_ENTRY_POINTS: [&str; 4] = ["websecure", "https", "web-secure", "web-secured"];
const ROUTER_OPTIONS: [&str; 8] = [
    "rule",
    "entrypoints",
    "middlewares",
    "service",
    "tls",
    "tls.certresolver",
    "priority",
    "observability.accesslogs",
];

/// The routers of a whole project, which compete for requests.
#[derive(Default)]
pub struct Routers<'a> {
    by_service: BTreeMap<&'a str, Vec<Result<Router<'a>, Refusal<'a>>>>,
    all: Vec<Candidate>,
}

struct Router<'a> {
    rule: Label<'a>,
    candidates: Vec<Candidate>,
    credentials: Credentials,
    ignored: Vec<Label<'a>>,
    locked: Vec<Label<'a>>,
}

fn is_enabled(service: &Node) -> bool {
    !labels(service, "traefik.").get("enable").is_some_and(Label::is_false)
}

impl<'a> Routers<'a> {
    pub fn of(root: &'a Node) -> Self {
        let definitions = root.map("services").flat_map(|(_, it)| labels(it, "traefik.http.middlewares."));
        let (middlewares, mut routers) = (groups(&definitions.collect()), Self::default());
        for (service, node) in
            root.map("services").filter(|(_, it)| is_enabled(it) && it.get(routes::KEY).is_none())
        {
            let backends = groups(&labels(node, "traefik.http.services."));
            let (own, before) = (routers.by_service.entry(service).or_default(), routers.all.len());
            for (name, options) in groups(&labels(node, "traefik.http.routers.")) {
                let router = translate_router((service, &name), &options, &backends, &middlewares);
                routers.all.extend(router.iter().flat_map(|it| it.candidates.clone()));
                // Each HTTPS route may have a router for its redirect.
                if routers.all.len() - before > 2 * MAX_ROUTES {
                    routers.all.truncate(before);
                    *own = vec![router.and_then(|it| {
                        Err((it.rule, format!("the service has more than {MAX_ROUTES} routes")))
                    })];
                    break;
                }
                own.push(router);
            }
        }
        routers
    }
}

/// Reports that the service's Traefik labels, if it has any, create no routes.
pub fn ignore_all(service: &mut Service, reason: &str) {
    if let Some((_, label)) = labels(service.node, "traefik.").pop_first() {
        service.warn_at(label.node, label.section, format!("Traefik labels create no routes: {reason}"));
    }
}

pub fn translate(service: &mut Service) {
    let (node, root, routers) = (service.node, &service.project.root, service.routers);
    let all = labels(node, "traefik.");
    if all.is_empty() || !is_enabled(node) {
        return;
    }
    if let Some((proxy, _)) = root.map("services").find(|(_, it)| routes::publishes_proxy_port(it)) {
        return ignore_all(
            service,
            &format!("{proxy} publishes port 80 or 443; remove it to use the cluster's proxy"),
        );
    }
    let Some(own) = routers.by_service.get(service.name).filter(|it| !it.is_empty()) else {
        return ignore_all(service, "expected traefik.http.routers.NAME.rule");
    };
    let unread = all.iter().filter(|(key, _)| !is_read(key)).map(|(_, label)| label);
    for label in unread.chain(own.iter().flatten().flat_map(|it| &it.ignored)) {
        let reason = match label.name.to_lowercase().split('.').nth(1) {
            Some("tcp" | "udp") => "only HTTP is routed; publish the port instead",
            _ => "the cluster's proxy has no such option",
        };
        service.warn_at(label.node, &label.key(), format!("the label has no effect: {reason}"));
    }
    for label in own.iter().flatten().flat_map(|it| &it.locked) {
        let message = "a user cannot log in, because the hash is incomplete; create it with htpasswd -nB NAME, and write each $ as $$";
        service.warn_at(label.node, &label.key(), message);
    }
    let mut resolved = Vec::new();
    for router in own {
        match router.as_ref().map_err(Clone::clone).and_then(|it| Ok((it, resolve(it, &routers.all)?))) {
            Ok((Router { rule, .. }, new)) if new.is_empty() => service.warn_at(
                rule.node,
                &rule.key(),
                "the router has no effect: others have a higher priority",
            ),
            Ok((router, new)) => resolved.extend(new.into_iter().map(|route| (router, route))),
            Err((label, message)) => {
                service.refuse_at(label.node, &label.key(), format!("{message}; {HINT}"))
            }
        }
    }
    let secure =
        BTreeSet::from_iter(resolved.iter().filter(|(_, it)| it.tls).map(|(_, it)| it.location.clone()));
    for (router, route) in resolved {
        // Every HTTPS route has its redirect.
        if !(route.policy.redirect.as_ref().is_some_and(|it| it.to.is_none())
            && secure.contains(&route.location))
        {
            let credentials =
                if route.is_proxied() { router.credentials.clone() } else { Credentials::default() };
            routes::add(service, router.rule.node, &router.rule.key(), route, credentials);
        }
    }
}

fn resolve<'a>(router: &Router<'a>, all: &[Candidate]) -> Result<Vec<Route>, Refusal<'a>> {
    let routes: Result<Vec<_>, _> = router.candidates.iter().map(|it| priority::resolve(it, all)).collect();
    routes.map(|it| it.concat()).map_err(|message| (router.rule, message))
}

/// Whether a label is honoured or refused. The proxy reaches replicas on any network.
fn is_read(key: &str) -> bool {
    match key.splitn(4, '.').collect::<Vec<_>>()[..] {
        ["enable"] | ["docker" | "swarm", "network"] | ["http", "middlewares", ..] => true,
        ["http", "routers", _, option] => {
            ROUTER_OPTIONS.contains(&option)
                || !(option.starts_with("tls.domains") || option.starts_with("observability."))
        }
        ["http", "services", _, option] => {
            let cookie = option.strip_prefix("loadbalancer.sticky.cookie");
            option.starts_with("loadbalancer.server.")
                || matches!(cookie, Some("" | ".name" | ".httponly" | ".secure"))
        }
        _ => false,
    }
}

fn translate_router<'a>(
    (service, name): (&str, &str),
    router: &Labels<'a>,
    backends: &Groups<'a>,
    middlewares: &Groups<'a>,
) -> Result<Router<'a>, Refusal<'a>> {
    let is_unknown =
        |option: &str| !ROUTER_OPTIONS.contains(&option) && is_read(&format!("http.routers..{option}"));
    if let Some((_, label)) = router.iter().find(|(option, _)| is_unknown(option)) {
        return Err((*label, "the router option is not supported, and it may restrict access".to_owned()));
    }
    let first = *router.values().next().expect("a group has a label");
    let rule = *router.get("rule").ok_or((first, "the router has no rule".to_owned()))?;
    let (schemes, mut effect) = (schemes(router)?, Effect::default());
    router.get("middlewares").map_or(Ok(()), |list| effect.extend(*list, middlewares))?;
    effect.policy.access_log = router.get("observability.accesslogs").is_some_and(|it| !it.is_false());
    let parse = |it: &Label<'a>| {
        it.text().trim().parse().map_err(|_| (*it, "expected a number of at least 0".to_owned()))
    };
    let priority = router
        .get("priority")
        .map(parse)
        .transpose()?
        .filter(|it| *it > 0)
        .unwrap_or(rule.text().len() as u64);
    // A router that only redirects needs no service.
    let port = backend(service, router, backends, rule, &mut effect.policy);
    let mut candidates = Vec::new();
    for location in rule::parse(&rule.text()).map_err(|message| (rule, message))? {
        for &tls in &schemes {
            let route = Route::new(location.clone(), tls);
            let routes = match redirected(&route, &effect)? {
                Some(route) => vec![route],
                None => {
                    stripped(Route { port: port.clone()?, policy: effect.policy.clone(), ..route }, &effect)?
                }
            };
            let router = (service.to_owned(), name.to_owned());
            candidates.extend(routes.into_iter().map(|route| Candidate {
                router: router.clone(),
                priority,
                route,
            }));
        }
    }
    Ok(Router {
        rule,
        candidates,
        credentials: effect.credentials,
        ignored: effect.ignored,
        locked: effect.locked,
    })
}

/// The route as a redirect, if one applies. That reveals only its target, so it needs no access control.
fn redirected<'a>(route: &Route, effect: &Effect<'a>) -> Result<Option<Route>, Refusal<'a>> {
    for (label, redirection) in &effect.redirections {
        if let redirect @ Some(_) = redirection.apply(route).map_err(|message| (*label, message))? {
            let Policy { response_headers, access_log, .. } = effect.policy.clone();
            let policy = Policy { redirect, response_headers, access_log, ..Policy::default() };
            return Ok(Some(Route { policy, ..route.clone() }));
        }
    }
    Ok(None)
}

/// The route, and one more for each longer prefix that `stripprefix` removes from some of its requests.
fn stripped<'a>(mut route: Route, effect: &Effect<'a>) -> Result<Vec<Route>, Refusal<'a>> {
    let Some((label, prefixes)) = &effect.prefixes else { return Ok(vec![route]) };
    let (path, mut routes) = (route.location.path().to_owned(), Vec::<Route>::new());
    for prefix in prefixes {
        if path.starts_with(prefix) {
            if prefix.trim_end_matches('/') != path.trim_end_matches('/') {
                return Err((
                    *label,
                    "stripprefix must remove at least the rule's whole PathPrefix".to_owned(),
                ));
            }
            route.strip_prefix = true;
            break;
        }
        if prefix.starts_with(&path) && !routes.iter().any(|it| prefix.starts_with(it.location.path())) {
            let location =
                Location::new(route.location.host().unwrap_or("*"), prefix).map_err(|it| (*label, it))?;
            routes.push(Route { location, strip_prefix: true, ..route.clone() });
        }
        if routes.len() > MAX_ROUTES {
            return Err((*label, format!("expected at most {MAX_ROUTES} prefixes")));
        }
    }
    routes.push(route);
    Ok(routes)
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

/// Adds the options of the router's Traefik service to `policy`, and returns its port.
fn backend<'a>(
    service: &str,
    router: &Labels<'a>,
    backends: &Groups<'a>,
    rule: Label<'a>,
    policy: &mut Policy,
) -> Result<Option<u16>, Refusal<'a>> {
    let backend = match router.get("service") {
        Some(label) => {
            let unknown = (*label, "expected a Traefik service that this service's labels define".to_owned());
            Some(backends.get(&local_name(&label.text())).ok_or(unknown)?)
        }
        None if backends.len() > 1 => {
            return Err((rule, "the router must name one of the Traefik services".to_owned()));
        }
        None => backends.values().next(),
    };
    let mut port = None;
    for (option, label) in backend.into_iter().flatten() {
        let refuse = |message| (*label, message);
        match (option.strip_prefix("loadbalancer.").unwrap_or_default(), label.text().as_str()) {
            ("server.port", text) => port = Some(parse_port(text).map_err(refuse)?),
            ("server.scheme", scheme @ ("http" | "h2c")) => policy.h2c = scheme == "h2c",
            ("sticky.cookie", _) if label.is_false() => {}
            ("sticky.cookie.name", name) => {
                policy.sticky_cookie = Some(name.to_owned().try_into().map_err(refuse)?)
            }
            (option, _) if option.starts_with("sticky.cookie") => {
                policy.sticky_cookie.get_or_insert_with(|| routes::cookie_name(service));
            }
            (option, _) if option.starts_with("server.") => {
                return Err(refuse(
                    "the proxy connects only to the service's replicas, with http or h2c".to_owned(),
                ));
            }
            _ => {}
        }
    }
    Ok(port)
}
