//! A service's HTTP routes, from `x-proa.routes` or else from Traefik's labels.

use std::collections::BTreeMap;

use proa_fleet_model::service::route::{PROXY_PORTS, Route, parse_port};
use proa_fleet_model::service::route_policy::{
    BasicAuth, Credentials, Headers, Policy, RateLimit, Redirect, Token, Users, parse_user,
};
use proa_fleet_model::service::{name::Name, spec::Definition};

use super::{Findings, Service, count, milliseconds, service_name, shipping, sidecars, traefik};
use crate::loader::Project;
use crate::node::Node;

pub const KEY: &str = "x-proa.routes";
/// The realm of a route that names none.
const REALM: &str = "Restricted";

/// The node that is wrong, and the reason.
type Refusal<'a> = (&'a Node, String);

pub fn translate(service: &mut Service) {
    let node = service.node;
    let Some(routes) = node.get(KEY) else { return traefik::translate(service) };
    traefik::ignore_all(service, "x-proa.routes takes precedence");
    for item in routes.items() {
        match route(item, service.name) {
            Ok((route, credentials)) => add(service, item, KEY, route, credentials),
            Err((node, message)) => service.refuse_at(node, KEY, message),
        }
    }
}

fn parse<T: TryFrom<String, Error = String>>(node: &Node) -> Result<T, Refusal<'_>> {
    node.string().try_into().map_err(|message| (node, message))
}

fn route<'a>(item: &'a Node, service: &str) -> Result<(Route, Credentials), Refusal<'a>> {
    let port =
        item.get("port").map(|port| parse_port(&port.string()).map_err(|it| (port, it))).transpose()?;
    let route = Route::from_url(item.text("url")).map_err(|it| (item, it))?;
    let credentials = Credentials { users: users(item)?, request_headers: headers(item, "request_headers")? };
    if let Some(empty) = item.get("allow").filter(|it| it.is_zero()) {
        return Err((empty, "allow is empty; expected at least one network".to_owned()));
    }
    let redirect = item.get("redirect.to").map(parse).transpose()?;
    let policy = Policy {
        allow: item.list("allow").iter().map(parse).collect::<Result<_, _>>()?,
        rate_limit: item.get("rate_limit").map(rate_limit).transpose()?,
        redirect: redirect.map(|to| Redirect { to: Some(to), permanent: !item.is_set("redirect.temporary") }),
        basic_auth: item.get("basic_auth").map(basic_auth).transpose()?,
        has_request_headers: !credentials.request_headers.is_empty(),
        response_headers: headers(item, "response_headers")?,
        compress: item.is_set("compress"),
        sticky_cookie: item.is_set("sticky").then(|| cookie_name(service)),
        h2c: matches!(item.text("protocol"), "h2c" | "grpc"),
        access_log: item.is_set("access_log"),
    };
    Ok((Route { port, strip_prefix: item.is_set("strip_prefix"), policy, ..route }, credentials))
}

fn users(item: &Node) -> Result<Users, Refusal<'_>> {
    let mut users = Users::new();
    for node in item.list("basic_auth.users") {
        add_users(&mut users, node.string().lines()).map_err(|message| (node, message))?;
    }
    Ok(users)
}

/// Adds the lines of an `htpasswd` file.
pub fn add_users<'a>(users: &mut Users, lines: impl Iterator<Item = &'a str>) -> Result<(), String> {
    for line in lines.map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')) {
        let (name, hash) = parse_user(line)?;
        if users.insert(name.clone(), hash).is_some() {
            return Err(format!("the user {name:?} is listed twice"));
        }
    }
    Ok(())
}

/// The settings of basic authentication. An empty text selects the default.
pub fn authentication(realm: &str, user_header: &str) -> Result<BasicAuth, String> {
    Ok(BasicAuth {
        realm: if realm.is_empty() { REALM } else { realm }.to_owned().try_into()?,
        user_header: (!user_header.is_empty()).then(|| user_header.to_owned().try_into()).transpose()?,
    })
}

fn basic_auth(node: &Node) -> Result<BasicAuth, Refusal<'_>> {
    authentication(node.text("realm"), node.text("user_header")).map_err(|message| (node, message))
}

fn rate_limit(node: &Node) -> Result<RateLimit, Refusal<'_>> {
    let (requests, period_ms) = (count(node, "requests").unwrap_or(0), milliseconds(node, "period"));
    RateLimit::new(requests, period_ms.unwrap_or(1000), count(node, "burst").unwrap_or(requests))
        .map_err(|message| (node, message))
}

fn headers<'a>(item: &'a Node, key: &str) -> Result<Headers, Refusal<'a>> {
    let header = |(name, value): (&str, &'a Node)| {
        Ok((name.to_owned().try_into().map_err(|message| (value, message))?, parse(value)?))
    };
    item.map(key).map(header).collect()
}

/// The default name of a service's sticky cookie. Several services may share a host.
pub fn cookie_name(service: &str) -> Token {
    let name = service.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    format!("proa_{name:.80}").try_into().expect("it has only letters, digits and underscores")
}

/// Adds a route that `item`, below the service's `key`, defines.
pub fn add(service: &mut Service, item: &Node, key: &str, mut route: Route, credentials: Credentials) {
    let (node, url) = (service.node, route.url());
    let exposed = node.list("expose").iter().flat_map(|it| parse_port(it.string().trim_end_matches("/tcp")));
    let targets = tcp_ports(node).filter_map(|port| port.int("target")?.try_into().ok());
    route.port = route.port.or(exposed.chain(targets).min()).filter(|_| route.is_proxied());
    let is_same = |other: &Route| {
        *other == route && service.confidential.routes.get(&url).is_none_or(|it| *it == credentials)
    };
    let problem = match service.spec.network.routes.iter().find(|other| other.url() == url) {
        _ if node.text("network_mode") == "none" => Err("a route needs a network".to_owned()),
        _ if sidecars::is_sidecar(node) && route.is_proxied() && route.port.is_none() => {
            Err(format!("{url} needs a port, because the service shares another one's network"))
        }
        _ if redirects_to_itself(&route) => {
            Err(format!("{url} redirects to itself; expected another host or scheme"))
        }
        None => route.location.check_normalized().and(route.policy.check(&credentials)),
        Some(other) if is_same(other) => return,
        Some(_) => Err(format!("{url} has two different routes")),
    };
    let bytes =
        if route.policy.has_credentials() { serde_json::json!(credentials).to_string().len() } else { 0 };
    if let Err(message) = problem.and_then(|()| shipping::reserve(service, bytes)) {
        return service.refuse_at(item, key, message);
    }
    service.confidential.routes.extend(route.policy.has_credentials().then_some((url, credentials)));
    service.spec.network.routes.push(route);
}

fn redirects_to_itself(route: &Route) -> bool {
    let target = route.policy.redirect.as_ref().and_then(|it| it.to.as_ref());
    let origin = route.url().split('/').take(3).collect::<Vec<_>>().join("/");
    !route.strip_prefix && target.is_some_and(|to| to.to_string().eq_ignore_ascii_case(&origin))
}

fn tcp_ports(service: &Node) -> impl Iterator<Item = &Node> {
    service.list("ports").iter().filter(|port| port.text("protocol").eq_ignore_ascii_case("tcp"))
}

/// Refuses a published port that leads past a route's login or allow list, unless the file gives it an address.
pub fn check_published_ports(
    project: &Project,
    services: &BTreeMap<Name, Definition>,
    findings: &mut Findings,
) {
    for (key, node) in project.root.map("services") {
        let Some(service) = service_name(project, key).and_then(|name| services.get(&name)) else { continue };
        let network = &service.spec.network;
        for port in tcp_ports(node).filter(|it| it.text("host_ip").is_empty() && !network.ports.is_empty()) {
            let is_bypassed =
                |it: &&Route| it.policy.restricts_access() && it.port.map(i64::from) == port.int("target");
            if let Some(route) = network.routes.iter().find(is_bypassed) {
                findings.errors.insert(port.diagnostic(format!(
                    "services.{key}.ports: the port would bypass the access control of {}; replace it with expose, or \
                     give it an address, such as '127.0.0.1:{1}:{2}', or '0.0.0.0:{1}:{2}' to admit everyone",
                    route.url(),
                    port.text("published"),
                    route.port.unwrap_or_default()
                )));
            }
        }
    }
}

/// Whether a service publishes a port that routes need.
pub fn publishes_proxy_port(service: &Node) -> bool {
    tcp_ports(service).flat_map(|port| port.text("published").parse()).any(|port| PROXY_PORTS.contains(&port))
}
