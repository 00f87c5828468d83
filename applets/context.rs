//! Gives the clients their endpoints and identity from the current context.
//!
//! The context fills in their own environment variables, so flags and variables that are set take precedence.

use std::io::IsTerminal;

use proa_admin_client::contexts::{self, variable};
use proa_admin_client::identity;
use proa_machine_api::{Result, context::Context};
use proa_machine_client::Cluster;
use proa_transport::tls::Pass;

const CONTEXT: &str = "PROA_CONTEXT";
const IDENTITY: &str = "PROA_IDENTITY";

struct Client {
    name: &'static str,
    /// The flags that select a server.
    flags: &'static [&'static str],
    /// The variables that do. The first one gets the context's endpoints.
    variables: &'static [&'static str],
    /// Commands that contact no server.
    offline: &'static [&'static str],
    endpoints: fn(&Context) -> Vec<String>,
}

const CLIENTS: [Client; 5] = [
    Client {
        name: "etcdctl",
        flags: &["endpoints", "endpoint", "peers", "C", "discovery-srv", "d", "D"],
        variables: &["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS", "ETCDCTL_DISCOVERY_SRV"],
        offline: &["help", "--help", "-h", "version", "--version", "completion"],
        endpoints: Context::store_urls,
    },
    Client {
        name: "fleetctl",
        flags: &["endpoint", "tunnel"],
        variables: &["FLEETCTL_ENDPOINT", "FLEETCTL_TUNNEL"],
        offline: &["config", "verify", "version", "fd-forward"],
        endpoints: Context::fleet_urls,
    },
    Client {
        name: "locksmithctl",
        flags: &["endpoint"],
        variables: &["LOCKSMITHCTL_ENDPOINT"],
        offline: &["reboot"],
        endpoints: Context::store_urls,
    },
    Client {
        name: "omahactl",
        flags: &["endpoint"],
        variables: &["OMAHACTL_ENDPOINT"],
        offline: &[],
        endpoints: |context| {
            context.identity.iter().zip(&context.endpoints).map(|(_, it)| format!("https://{it}")).collect()
        },
    },
    Client {
        name: "proa-key",
        flags: &["endpoints"],
        variables: &["ETCDCTL_ENDPOINTS"],
        offline: &["generate", "issue", "set", "status", "ca"],
        endpoints: Context::store_urls,
    },
];

/// The value of one of these flags, as `--flag=VALUE` or `--flag VALUE`.
fn flag(words: &[String], names: &[&str]) -> Option<String> {
    words.iter().enumerate().take_while(|(_, word)| *word != "--").find_map(|(index, word)| {
        let flag = word.strip_prefix('-')?.trim_start_matches('-');
        let (name, value) =
            flag.split_once('=').unwrap_or((flag, words.get(index + 1).map_or("", String::as_str)));
        names.contains(&name).then(|| value.to_owned())
    })
}

/// Applies the context with a working endpoint first, and warns if the identity expires soon.
pub fn apply(applet: &str, words: &[String]) -> Result {
    let Some(client) = find(applet, words) else { return Ok(()) };
    let uses_context = client.configure(words, |context| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        // If none responds, the client reports that in its own words.
        Some(runtime.block_on(Cluster::connect(context.clone())).ok()?.context)
    })?;
    // Scripts that predate contexts may treat any output as an error.
    if (uses_context || std::io::stderr().is_terminal())
        && let Ok(Some(Pass::Person(path))) = Pass::of_user(flag(words, &["identity"]))
    {
        identity::warn_of_expiry(applet, &path);
    }
    Ok(())
}

/// Applies the context without contacting the cluster.
pub fn apply_quietly(applet: &str, words: &[String]) -> Result {
    find(applet, words).map_or(Ok(()), |client| client.configure(words, |_| None).map(drop))
}

fn find(applet: &str, words: &[String]) -> Option<&'static Client> {
    let command = words.first()?.as_str();
    let reads_a_file = command == "snapshot" && !words.contains(&"save".to_owned());
    CLIENTS.iter().find(|client| client.name == applet && !reads_a_file && !client.offline.contains(&command))
}

impl Client {
    /// Returns whether the context applies.
    fn configure(&self, words: &[String], reorder: fn(&Context) -> Option<Context>) -> Result<bool> {
        if let Some(name) = flag(words, &["context"]).filter(|_| self.name == "fleetctl") {
            contexts::select(Some(&name))?;
            // The flag takes precedence over all variables, or it could name one cluster and reach another.
            for other in self.variables.iter().chain(&[IDENTITY, CONTEXT]) {
                // SAFETY: the applet has not started, so no other thread reads the environment.
                unsafe { std::env::remove_var(other) };
            }
            set_default(CONTEXT, &name);
        }
        let explicit =
            flag(words, self.flags).or_else(|| self.variables.iter().find_map(|name| variable(name)));
        let selected =
            if explicit.is_some() { contexts::select(None).unwrap_or(None) } else { contexts::select(None)? };
        let Some((_, mut context)) = selected else { return Ok(false) };
        if let Some(urls) = explicit {
            // Another server must not get this cluster's identity, or be verified against its CA.
            let is_same_cluster =
                urls.split([',', '/', ':']).any(|part| context.hosts().any(|host| host == part));
            if !is_same_cluster || matches!(Pass::of_user(None), Ok(Some(_))) {
                return Ok(false);
            }
        } else {
            if context.endpoints.len() > 1 && context.identity.is_some() {
                context = reorder(&context).unwrap_or(context);
            }
            let mut endpoints = (self.endpoints)(&context);
            // A snapshot comes from exactly one member.
            if words.windows(2).any(|pair| pair == ["snapshot", "save"]) {
                endpoints.truncate(1);
            }
            set_default(self.variables[0], &endpoints.join(","));
        }
        context.identity.inspect(|path| set_default(IDENTITY, path));
        Ok(true)
    }
}

fn set_default(name: &str, value: &str) {
    if variable(name).is_none() && !value.contains('\0') {
        // SAFETY: the applet has not started and any runtime has been dropped, so no other thread reads the environment.
        unsafe { std::env::set_var(name, value) };
    }
}
