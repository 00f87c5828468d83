//! `--link`: a container knows another one by name, address and variables.
//!
//! Docker made these until it had networks of one's own. The engine has no links, so they
//! become host entries and variables, made from what the other container is when this one
//! starts.

use serde_json::Value;

/// One `--link`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The name or id of the other container.
    pub container: String,
    /// What it is called in this one.
    pub alias: String,
}

impl Link {
    /// Reads `redis:db`, or `redis` alone.
    pub fn read(value: &str) -> Self {
        let (container, alias) = value.split_once(':').unwrap_or((value, value));
        Self {
            container: container.trim_start_matches('/').into(),
            alias: alias.rsplit('/').next().unwrap_or(alias).into(),
        }
    }

    /// The options of a container that has this link. `other` is the engine's description of
    /// the linked one, `own_name` how this one is called.
    ///
    /// # Errors
    /// Why there is nothing to link to.
    ///
    /// Source of the variables: Docker's "Legacy container links".
    pub fn words(&self, other: &Value, own_name: &str) -> Result<Vec<String>, String> {
        let text = |path: &str| other.pointer(path).and_then(Value::as_str).unwrap_or_default();
        let networks = other.pointer("/NetworkSettings/Networks").and_then(Value::as_object);
        let mut addresses = networks.into_iter().flat_map(|networks| networks.values());
        let first = addresses.find_map(|network| network["IPAddress"].as_str().filter(|ip| !ip.is_empty()));
        let address = match text("/NetworkSettings/IPAddress") {
            "" => first,
            address => Some(address),
        };
        let Some(address) = address else {
            let (container, alias) = (&self.container, &self.alias);
            return Err(format!(
                "--link {container}:{alias}: container {container} is not running or has no IP address"
            ));
        };
        let hosts = self.names(other).into_iter().map(|name| format!("--add-host={name}:{address}"));
        let variables = self.variables(other, own_name, address).into_iter();
        Ok(hosts.chain(variables.map(|variable| format!("--env={variable}"))).collect())
    }

    /// The host names of the linked container.
    pub fn names<'a>(&'a self, other: &'a Value) -> Vec<&'a str> {
        let mut names = vec![
            self.alias.as_str(),
            self.container.as_str(),
            other["Config"]["Hostname"].as_str().unwrap_or_default(),
        ];
        names.retain(|name| !name.is_empty());
        names.dedup();
        names
    }

    /// The environment variables that describe the linked container, as `NAME=value`.
    pub fn variables(&self, other: &Value, own_name: &str, address: &str) -> Vec<String> {
        let mut variables = Vec::new();
        let prefix = self.alias.to_uppercase().replace('-', "_");
        let mut set = |name: String, value: &str| variables.push(format!("{prefix}_{name}={value}"));
        set("NAME".to_owned(), &format!("/{own_name}/{}", self.alias));
        let ports = ports(other);
        if let Some((port, protocol)) = ports.first() {
            set("PORT".to_owned(), &format!("{protocol}://{address}:{port}"));
        }
        for (port, protocol) in &ports {
            let name = format!("PORT_{port}_{}", protocol.to_uppercase());
            set(name.clone(), &format!("{protocol}://{address}:{port}"));
            set(format!("{name}_ADDR"), address);
            set(format!("{name}_PORT"), &port.to_string());
            set(format!("{name}_PROTO"), protocol);
        }
        for variable in other.pointer("/Config/Env").and_then(Value::as_array).into_iter().flatten() {
            let Some((name, value)) = variable.as_str().and_then(|text| text.split_once('=')) else {
                continue;
            };
            if !["HOME", "HOSTNAME", "PATH", "TERM", "container"].contains(&name) {
                set(format!("ENV_{name}"), value);
            }
        }
        variables
    }
}

/// The ports that the container serves, the lowest first.
fn ports(other: &Value) -> Vec<(u16, String)> {
    let named = ["/Config/ExposedPorts", "/NetworkSettings/Ports"];
    let tables = named.into_iter().filter_map(|path| other.pointer(path)?.as_object());
    let read = |key: &String| {
        let (port, protocol) = key.split_once('/').unwrap_or((key, "tcp"));
        Some((port.parse().ok()?, protocol.to_owned()))
    };
    let mut ports: Vec<(u16, String)> = tables.flat_map(|table| table.keys().filter_map(read)).collect();
    ports.sort();
    ports.dedup();
    ports
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_link_is_names_and_variables() {
        let other = json!({
            "Config": {
                "Hostname": "0123456789ab",
                "ExposedPorts": { "6380/tcp": {}, "6379/tcp": {} },
                "Env": ["PATH=/bin", "PASSWORD=a=b"],
            },
            "NetworkSettings": { "IPAddress": "172.17.0.5", "Ports": { "6379/tcp": null } },
        });
        let words = Link::read("redis:my-db").words(&other, "web").expect("it runs");
        let want = "--add-host=my-db:172.17.0.5 --add-host=redis:172.17.0.5 \
             --add-host=0123456789ab:172.17.0.5 --env=MY_DB_NAME=/web/my-db \
             --env=MY_DB_PORT=tcp://172.17.0.5:6379 --env=MY_DB_PORT_6379_TCP=tcp://172.17.0.5:6379 \
             --env=MY_DB_PORT_6379_TCP_ADDR=172.17.0.5 --env=MY_DB_PORT_6379_TCP_PORT=6379 \
             --env=MY_DB_PORT_6379_TCP_PROTO=tcp --env=MY_DB_PORT_6380_TCP=tcp://172.17.0.5:6380 \
             --env=MY_DB_PORT_6380_TCP_ADDR=172.17.0.5 --env=MY_DB_PORT_6380_TCP_PORT=6380 \
             --env=MY_DB_PORT_6380_TCP_PROTO=tcp --env=MY_DB_ENV_PASSWORD=a=b";
        assert_eq!(words.join(" "), want);
    }

    #[test]
    fn who_has_no_address_cannot_be_linked() {
        let stopped = json!({ "NetworkSettings": { "IPAddress": "", "Networks": {} } });
        let error = Link::read("redis").words(&stopped, "web").expect_err("nothing to link to");
        assert_eq!(error, "--link redis:redis: container redis is not running or has no IP address");
    }
}
