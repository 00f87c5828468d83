//! A service's HTTP routes, from `x-proa.routes` or else from Traefik's labels.

use proa_fleet_model::service::route::{PROXY_PORTS, Route, parse_port};

use super::{Service, traefik};
use crate::node::Node;

const KEY: &str = "x-proa.routes";

pub fn translate(service: &mut Service) {
    let node = service.node;
    let Some(routes) = node.get(KEY) else { return traefik::translate(service) };
    traefik::ignore_all(service, "x-proa.routes takes precedence");
    for item in routes.items() {
        match route(item) {
            Ok(route) => add(service, item, KEY, route),
            Err(message) => service.refuse_at(item, KEY, message),
        }
    }
}

fn route(item: &Node) -> Result<Route, String> {
    let port = item.get("port").map(|port| parse_port(&port.string())).transpose()?;
    Ok(Route { port, strip_prefix: item.is_set("strip_prefix"), ..Route::from_url(item.text("url"))? })
}

/// Adds a route that `item`, below the service's `key`, defines.
pub fn add(service: &mut Service, item: &Node, key: &str, mut route: Route) {
    let node = service.node;
    let exposed = node.list("expose").iter().flat_map(|it| parse_port(it.string().trim_end_matches("/tcp")));
    let targets = tcp_ports(node).filter_map(|port| port.int("target")?.try_into().ok());
    route.port = route.port.or(exposed.chain(targets).min());
    match service.spec.network.routes.iter().find(|other| other.url() == route.url()) {
        _ if node.text("network_mode") == "none" => service.refuse_at(item, key, "a route needs a network"),
        None => service.spec.network.routes.push(route),
        Some(other) if *other == route => {}
        Some(_) => service.refuse_at(item, key, format!("{} has two different routes", route.url())),
    }
}

fn tcp_ports(service: &Node) -> impl Iterator<Item = &Node> {
    service.list("ports").iter().filter(|port| port.text("protocol").eq_ignore_ascii_case("tcp"))
}

/// Whether a service publishes a port that routes need.
pub fn publishes_proxy_port(service: &Node) -> bool {
    tcp_ports(service).flat_map(|port| port.text("published").parse()).any(|port| PROXY_PORTS.contains(&port))
}
