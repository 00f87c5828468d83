//! The `coreos` section, as Proa's settings and units.

use crate::reader::{Field, boolean};
use crate::{Content, Entry, Result, builder::Builder, units};

/// Where Proa's daemons connect to the store.
const LOCAL_URL: &str = "http://127.0.0.1:2379";

pub fn translate(builder: &mut Builder, section: &Field) -> Result {
    let (old, new) = (section.get("etcd"), section.get("etcd2"));
    let starts_old = units::started_etcd(&section.get("units")) == Some("etcd.service");
    let (used, unused) = if old.is_set() && (starts_old || !new.is_set()) { (old, new) } else { (new, old) };
    unused.ignore("Proa has one etcd, which the file's other etcd section configures");
    etcd(builder, &used)?;
    for (key, field) in settings(&section.get("fleet"))? {
        setting(builder, &field, "fleet", &key, &value(&field)?)?;
    }
    for (key, field) in settings(&section.get("update"))? {
        let value = value(&field)?;
        // Programs that rewrite YAML turn `off` into `false`.
        let is_off = key == "reboot-strategy" && boolean(&value) == Some(false);
        setting(builder, &field, "update", &key, if is_off { "off" } else { &value })?;
    }
    for (key, field) in settings(&section.get("locksmith"))? {
        let name = match key.as_str() {
            "endpoint" => "endpoints",
            "group" => "lock-group",
            "window-start" => "reboot-window-start",
            "window-length" => "reboot-window-length",
            other => other,
        };
        setting(builder, &field, "update", name, &value(&field)?)?;
    }
    section
        .get("flannel")
        .ignore("flanneld.service uses Proa's service network; see network.range and proa.interface");
    oem(builder, &section.get("oem"))?;
    units::translate(builder, &section.get("units"), Content::template)
}

fn settings<'a>(section: &Field<'a>) -> Result<Vec<(String, Field<'a>)>> {
    Ok(section
        .entries()?
        .into_iter()
        .filter(|(_, it)| it.is_set())
        .map(|(key, it)| (key.replace('_', "-"), it))
        .collect())
}

fn value(field: &Field) -> Result<String> {
    Ok(field.lines()?.join(","))
}

fn setting(builder: &mut Builder, field: &Field, namespace: &str, name: &str, value: &str) -> Result {
    let program = builder.programs.iter().find(|it| it.cmdline == namespace);
    let Some((program, setting)) = program.and_then(|it| Some((it, it.find(name)?))) else {
        field.ignore(&format!("Proa has no setting {namespace}.{name}"));
        return Ok(());
    };
    if let Some(reason) = setting.without_effect() {
        field.ignore(reason);
        return Ok(());
    }
    // CoreOS put these settings into drop-ins, where systemd expands specifiers.
    let unit = [("etcd", "etcd"), ("fleet", "fleetd")].into_iter().find(|it| it.0 == namespace);
    if let Some((_, unit)) = unit.filter(|_| value.contains("%H") || value.contains("%m")) {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
        let text = format!("[Service]\nEnvironment=\"{}={escaped}\"\n", program.variable(name));
        let path = format!("/etc/systemd/system/{unit}.service.d/20-{name}.conf");
        return builder.add_entry(field, &path, Entry::file(Content::template(&text), 0o644));
    }
    let value = boolean(value).filter(|_| setting.switch).map_or(value.to_owned(), |it| it.to_string());
    builder.set(field, &format!("{namespace}.{name}"), &value)
}

fn etcd(builder: &mut Builder, section: &Field) -> Result {
    let [client, peer] =
        ["cert-file", "peer-cert-file"].map(|key| if section.get(key).is_set() { "https" } else { "http" });
    // The keys are sorted, so `bind-addr` overrides the listener that `addr` implies.
    for (key, field) in settings(section)? {
        let value = value(&field)?;
        let mut set = |name: &str, value: &str| setting(builder, &field, "etcd", name, value);
        match key.as_str() {
            "addr" => {
                set("advertise-client-urls", &url(client, &value, 4001))?;
                set("listen-client-urls", &with_local(&field, &wildcard(&url(client, &value, 4001))))?;
            }
            "peer-addr" => {
                set("initial-advertise-peer-urls", &url(peer, &value, 7001))?;
                set("listen-peer-urls", &wildcard(&url(peer, &value, 7001)))?;
            }
            "bind-addr" => set(
                "listen-client-urls",
                &with_local(&field, &url(client, &value, port(&section.get("addr"), 4001))),
            )?,
            "peer-bind-addr" => {
                set("listen-peer-urls", &url(peer, &value, port(&section.get("peer-addr"), 7001)))?
            }
            "listen-client-urls" => set(&key, &with_local(&field, &value))?,
            "ca-file" | "peer-ca-file" => {
                set(&key.replace("ca-file", "trusted-ca-file"), &value)?;
                set(&key.replace("ca-file", "client-cert-auth"), "true")?;
            }
            "discovery" if !value.contains("://") => {
                return Err(field.error("expected a discovery URL or lan://NAME?size=N"));
            }
            "proxy" => set(&key, boolean(&value).map_or(&value, |on| if on { "on" } else { "off" }))?,
            "peers" | "peers-file" if !section.get("discovery").is_set() => {
                return Err(field.error(
                    "only etcd 0.4 can join through a list of peers; use discovery or initial-cluster",
                ));
            }
            _ => set(&key, &value)?,
        }
    }
    Ok(())
}

fn split_port(address: &str) -> Option<(&str, u16)> {
    address.trim_end_matches('/').rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)))
}

fn port(field: &Field, default: u16) -> u16 {
    field.peek().and_then(split_port).map_or(default, |(_, port)| port)
}

/// Completes an address of etcd 0.4, in which the scheme, host and port are optional.
fn url(scheme: &str, address: &str, default_port: u16) -> String {
    let (scheme, address) = address.split_once("://").unwrap_or((scheme, address));
    let (host, port) = split_port(address).unwrap_or((address, default_port));
    format!("{scheme}://{}:{port}", if host.is_empty() { "0.0.0.0" } else { host })
}

/// etcd 0.4 listened on all addresses. A loopback address is kept, so that it is not exposed by surprise.
fn wildcard(url: &str) -> String {
    match (url.split_once("://"), split_port(url)) {
        (Some((scheme, host)), Some((_, port)))
            if !host.starts_with("127.") && !host.starts_with("localhost") =>
        {
            format!("{scheme}://0.0.0.0:{port}")
        }
        _ => url.to_owned(),
    }
}

/// Adds [`LOCAL_URL`] if it is missing, unless that would bypass TLS.
fn with_local(field: &Field, urls: &str) -> String {
    if ["0.0.0.0", "127.0.0.1", "localhost", "[::]"]
        .iter()
        .any(|host| urls.contains(&format!("//{host}:2379")))
    {
        urls.to_owned()
    } else if urls.contains("http://") {
        format!("{urls},{LOCAL_URL}")
    } else {
        field.warn(&format!(
            "Proa's daemons connect to {LOCAL_URL} unless fleet.etcd-servers and update.endpoints are set"
        ));
        urls.to_owned()
    }
}

fn oem(builder: &mut Builder, section: &Field) -> Result {
    let mut text = String::new();
    for key in ["id", "version_id", "name", "home_url", "bug_report_url"] {
        text.extend(
            section
                .get(key)
                .line()?
                .map(|value| format!("{}={}\n", key.to_uppercase(), crate::scripts::quote(value))),
        );
    }
    if !text.is_empty() {
        builder.write("/etc/oem-release", &text, 0o644);
    }
    Ok(())
}
