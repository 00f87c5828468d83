//! The body of `POST /containers/create`, translated as the options of `docker run` are.

use crate::{
    link::Link,
    log,
    response::{DOCKER_NETWORK, PODMAN_NETWORK},
    run::{LOG_OPTIONS, log_driver},
    spec,
};
use serde_json::{Map, Value};

/// Translates a request of the unit with this cgroup. Returns warnings for the client.
///
/// # Errors
/// What is wrong with the request.
pub fn translate(container: &mut Value, cgroup: &str) -> Result<Vec<String>, String> {
    for path in ["", "/HostConfig", "/HostConfig/Annotations", "/HostConfig/LogConfig"] {
        if container.pointer(path).is_some_and(|value| !value.is_object() && !value.is_null()) {
            return Err(format!("invalid request: expected a JSON object at {path}/"));
        }
    }
    if let Some(name) = container["Domainname"].as_str().filter(|name| !name.is_empty()) {
        container["HostConfig"]["Annotations"][spec::DOMAIN_NAME] = name.into();
    }
    links(container)?;
    let host = &mut container["HostConfig"];
    if host["CgroupParent"].as_str().is_none_or(str::is_empty) {
        host["CgroupParent"] = cgroup.into();
    }
    let mut ignored = logging(host)?;
    for (name, default) in [("MemorySwappiness", Value::from(-1)), ("OomKillDisable", false.into())] {
        if host.get_mut(name).map(Value::take).is_some_and(|value| !value.is_null() && value != default) {
            ignored.push(name.to_owned());
        }
    }
    Ok(ignored.into_iter().map(|name| format!("{name} is not supported and is ignored")).collect())
}

/// The links of a translated request whose targets must exist: those on the default network.
pub fn required_links(container: &Value) -> impl Iterator<Item = Link> {
    let annotations = &container["HostConfig"]["Annotations"];
    let links =
        annotations[spec::LINKS].as_str().filter(|_| annotations[spec::LINK_NETWORKS] == PODMAN_NETWORK);
    links.unwrap_or_default().split_whitespace().map(Link::read)
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Moves the links into annotations, and gives the default network podman's name.
fn links(container: &mut Value) -> Result<(), String> {
    let rename = |name: &str| {
        if ["", "default", DOCKER_NETWORK].contains(&name) { PODMAN_NETWORK } else { name }.to_owned()
    };
    let mut links = strings(&container["HostConfig"]["Links"]);
    let mut networks = vec![rename(container["HostConfig"]["NetworkMode"].as_str().unwrap_or_default())];
    if let Some(Value::Object(endpoints)) = container.pointer_mut("/NetworkingConfig/EndpointsConfig") {
        if let Some(endpoint) = endpoints.remove(DOCKER_NETWORK) {
            endpoints.insert(PODMAN_NETWORK.to_owned(), endpoint);
        }
        networks.extend(endpoints.keys().map(|name| rename(name)));
        links.extend(endpoints.values().flat_map(|endpoint| strings(&endpoint["Links"])));
    }
    if links.is_empty() {
        return Ok(());
    }
    if let Some(bad) = links.iter().find(|link| link.is_empty() || link.contains(char::is_whitespace)) {
        return Err(format!("invalid link {bad:?}: expected CONTAINER[:ALIAS]"));
    }
    links.sort();
    links.dedup();
    networks.dedup();
    let host = &mut container["HostConfig"];
    host["Links"] = Value::Null;
    host["Annotations"][spec::LINKS] = links.join(" ").into();
    host["Annotations"][spec::LINK_NETWORKS] = networks.join(" ").into();
    host["Annotations"][spec::EXTRA_HOSTS] = strings(&host["ExtraHosts"]).join(" ").into();
    Ok(())
}

/// Translates `LogConfig`. Returns the settings that it drops.
fn logging(host: &mut Value) -> Result<Vec<String>, String> {
    let Some(config) = host.get_mut("LogConfig").map(Value::take) else { return Ok(Vec::new()) };
    let name = config["Type"].as_str().unwrap_or_default();
    let Some(driver) = log_driver(name) else { return Ok(vec![format!("the log driver {name}")]) };
    let (mut kept, mut ignored) = (Map::new(), Vec::new());
    for (option, value) in config["Config"].as_object().into_iter().flatten() {
        if option == "max-file" {
            let count = log::max_files(value.as_str().unwrap_or_default())?;
            host["Annotations"][spec::LOG_FILES] = count.to_string().into();
        } else if LOG_OPTIONS.contains(&option.as_str()) {
            kept.insert(option.clone(), value.clone());
        } else {
            ignored.push(format!("the log option {option}"));
        }
    }
    host["LogConfig"] = serde_json::json!({ "Type": driver, "Config": kept });
    Ok(ignored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_request_is_translated_like_a_command_line() {
        #[rustfmt::skip]
        let cases = [
            (json!(null),                              "/CgroupParent",           json!("/u"),        0),
            (json!({"CgroupParent": ""}),              "/CgroupParent",           json!("/u"),        0),
            (json!({"CgroupParent": "/mine"}),         "/CgroupParent",           json!("/mine"),     0),
            (json!({"Links": ["a:b", "c"]}),           "/Annotations/proa.links", json!("a:b c"),     0),
            (json!({"LogConfig": {"Type": "local"}}),  "/LogConfig/Type",         json!("json-file"), 0),
            (json!({"LogConfig": {"Type": "syslog"}}), "/LogConfig",              json!(null),        1),
            (json!({"MemorySwappiness": 0}),           "/MemorySwappiness",       json!(null),        1),
            (json!({"OomKillDisable": false}),         "/OomKillDisable",         json!(null),        0),
        ];
        for (host, path, want, warnings) in cases {
            let mut body = json!({ "HostConfig": host });
            assert_eq!(translate(&mut body, "/u").map(|all| all.len()), Ok(warnings), "{host}");
            assert_eq!(body["HostConfig"].pointer(path), Some(&want), "{host}");
        }
    }

    #[test]
    fn a_malformed_request_is_refused() {
        let hosts = [json!(1), json!({"Annotations": []}), json!({"Links": ["a\nb"]})];
        for mut body in hosts.map(|host| json!({ "HostConfig": host })).into_iter().chain([json!([1])]) {
            assert!(translate(&mut body, "/u").is_err(), "{body}");
        }
    }
}
