//! podman's output and API responses, with Docker's names and fields.

use serde_json::{Value, json};

/// Docker's name of the default network.
pub const DOCKER_NETWORK: &str = "bridge";
/// podman's name of it. Stored containers refer to this name, so it cannot change.
pub const PODMAN_NETWORK: &str = "podman";

/// The subject of a command's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// `docker inspect`.
    Containers,
    /// `docker network inspect` and `ls`.
    Networks,
}

impl Output {
    /// Translates JSON, a table or the result of a template.
    pub fn translate(self, text: &str) -> String {
        match (self, serde_json::from_str(text)) {
            (Self::Containers, _) => {
                let mut parts = text.split(r#""podman":"#);
                let first = parts.next().unwrap_or_default().to_owned();
                parts.fold(first, |text, part| {
                    let is_endpoint = part.trim_start_matches([' ', '\n', '{']).starts_with("\"EndpointID\"");
                    text + if is_endpoint { r#""bridge":"# } else { r#""podman":"# } + part
                })
            }
            (Self::Networks, Ok(Value::Array(mut networks)))
                if networks.iter().any(|one| one["id"].is_string()) =>
            {
                networks.iter_mut().filter(|one| one.is_object()).for_each(network);
                format!("{:#}\n", Value::Array(networks))
            }
            (Self::Networks, _) => {
                let is_separator = |c: char| !c.is_alphanumeric() && !"-_.".contains(c);
                let rename = |word: &str| match word.trim_end_matches(is_separator) {
                    PODMAN_NETWORK => word.replace(PODMAN_NETWORK, DOCKER_NETWORK),
                    _ => word.to_owned(),
                };
                text.split_inclusive(is_separator).map(rename).collect()
            }
        }
    }
}

/// Adds Docker's fields to podman's description of a network.
fn network(network: &mut Value) {
    if network["name"] == PODMAN_NETWORK {
        network["name"] = DOCKER_NETWORK.into();
    }
    for field in ["Name", "Id", "Driver", "Internal", "Labels"] {
        network[field] = network[field.to_lowercase()].clone();
    }
    let subnets = network["subnets"].as_array().into_iter().flatten();
    let config: Value =
        subnets.map(|one| json!({ "Subnet": one["subnet"], "Gateway": one["gateway"] })).collect();
    network["IPAM"] = json!({ "Driver": "default", "Config": config });
}

/// Translates the API's description of a container, or a list of them.
pub fn containers(body: &mut Value) {
    if let Value::Array(list) = body {
        return list.iter_mut().for_each(containers);
    }
    if let Some(Value::Object(networks)) = body.pointer_mut("/NetworkSettings/Networks")
        && let Some(endpoint) = networks.remove(PODMAN_NETWORK)
    {
        networks.insert(DOCKER_NETWORK.to_owned(), endpoint);
    }
    for port in body.get_mut("Ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if port["PublicPort"].is_u64() && port["IP"].as_str().is_none_or(str::is_empty) {
            port["IP"] = "0.0.0.0".into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_network_is_renamed() {
        #[rustfmt::skip]
        let cases = [
            (Output::Containers, r#"{"podman":{"EndpointID":""}}"#, r#"{"bridge":{"EndpointID":""}}"#),
            (Output::Containers, r#"{"podman": "a label"}"#,        r#"{"podman": "a label"}"#),
            (Output::Networks,   "1 podman\n2 my-podman podman1\n", "1 bridge\n2 my-podman podman1\n"),
        ];
        for (kind, text, want) in cases {
            assert_eq!(kind.translate(text), want);
        }
    }

    #[test]
    fn a_published_port_has_an_address() {
        let mut list = json!([{ "Ports": [{ "PublicPort": 1 }, { "PublicPort": 2, "IP": "::1" }, {}] }]);
        containers(&mut list);
        let addresses = [0, 1, 2].map(|at| list[0]["Ports"][at]["IP"].as_str());
        assert_eq!(addresses, [Some("0.0.0.0"), Some("::1"), None]);
    }
}
