//! `proactl project`.

use std::collections::{BTreeMap, BTreeSet};

use argh::{ArgsInfo, FromArgs};
use proa_base::{percent::component, projects::Pattern};
use proa_fleet_model::images::canonical_name;
use proa_fleet_model::service::tenancy::grants::{self, Change, Host, Limits, Ports, Resource};
use proa_fleet_model::service::{name::Name, network::Access, store_prefixes::Prefix};
use proa_machine_api::{Result, routes};
use proa_machine_client::Cluster;
use proa_volume_model::inventory::size;

use super::{output, target::Target};

/// Choose what deployers may use in their projects, and how much.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "project")]
pub struct Project {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Grant(Grant),
    Revoke(Revoke),
    Limit(Limit),
    List(List),
}

/// Defines a command that takes resources.
macro_rules! with_resources {
    ($(#[doc = $about:tt])* $name:ident, $word:tt) => {
        $(#[doc = $about])*
        #[derive(FromArgs, ArgsInfo)]
        #[argh(subcommand, name = $word)]
        struct $name {
            /// host name for routes, or *.DOMAIN
            #[argh(option, arg_name = "name")]
            host: Vec<Host>,
            /// published port, or FIRST-LAST
            #[argh(option, arg_name = "number")]
            port: Vec<Ports>,
            /// network that other projects share
            #[argh(option, arg_name = "name")]
            network: Vec<String>,
            /// name on such a network that does not start with the project's
            #[argh(option, arg_name = "name")]
            dns_name: Vec<String>,
            /// secret of the whole cluster
            #[argh(option, arg_name = "name")]
            secret: Vec<Name>,
            /// volume that is not the project's own
            #[argh(option, arg_name = "name")]
            volume: Vec<String>,
            /// image from fleetctl image load
            #[argh(option, arg_name = "name")]
            image: Vec<String>,
            /// destination for x-proa.access
            #[argh(option, arg_name = "store|cluster|link-local", from_str_fn(access))]
            access: Vec<Access>,
            /// prefix for x-proa.store_prefixes
            #[argh(option, arg_name = "prefix", from_str_fn(prefix))]
            store_prefix: Vec<Prefix>,
            /// project, or a pattern such as shop-*
            #[argh(positional)]
            project: Pattern,
        }

        impl $name {
            fn parts(self) -> Result<(Pattern, BTreeSet<Resource>)> {
                let mut all = BTreeSet::from_iter(self.host.into_iter().map(Resource::Host));
                all.extend(self.port.into_iter().map(Resource::Port));
                all.extend(self.network.into_iter().map(Resource::Network));
                all.extend(self.dns_name.iter().map(|it| Resource::DnsName(it.to_lowercase())));
                all.extend(self.secret.into_iter().map(Resource::Secret));
                all.extend(self.volume.into_iter().map(Resource::Volume));
                all.extend(self.image.iter().map(|it| Resource::Image(canonical_name(it))));
                all.extend(self.access.into_iter().map(Resource::Access));
                all.extend(self.store_prefix.into_iter().map(Resource::StorePrefix));
                all.first().ok_or("specify a resource, such as --host NAME or --port NUMBER")?;
                Ok((self.project, all))
            }
        }
    };
}

with_resources!(
    #[doc = " Let deployers use resources that do not belong to the project. Each flag can be repeated."]
    Grant,
    "grant"
);
with_resources!(
    #[doc = " Take grants back. The project keeps a resource for as long as one of its services uses it."]
    Revoke,
    "revoke"
);

/// Limit what deployers can run in all matching projects together. 0 removes a limit.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "limit")]
struct Limit {
    /// sum of the replicas' CPU limits
    #[argh(option, arg_name = "number", from_str_fn(cpu_millis))]
    cpus: Option<u64>,
    /// sum of the replicas' memory limits, such as 8g
    #[argh(option, arg_name = "size", from_str_fn(bytes))]
    memory: Option<u64>,
    /// number of replicas
    #[argh(option, arg_name = "number")]
    replicas: Option<u64>,
    /// project, or a pattern such as shop-*
    #[argh(positional)]
    project: Pattern,
}

/// List the grants and limits.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "list")]
struct List {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

fn access(word: &str) -> std::result::Result<Access, String> {
    serde_json::from_value(word.into()).or(Err("expected store, cluster or link-local".into()))
}

fn prefix(word: &str) -> std::result::Result<Prefix, String> {
    word.to_owned().try_into()
}

fn cpu_millis(word: &str) -> std::result::Result<u64, String> {
    let cpus = word.parse::<f64>().ok().filter(|it| (0.0..1e6).contains(it));
    cpus.map(|it| (it * 1000.0).ceil() as u64).ok_or("expected a number of CPUs, such as 2.5".into())
}

fn bytes(word: &str) -> std::result::Result<u64, String> {
    proa_compose::parse_bytes(word)
        .and_then(|it| it.try_into().ok())
        .filter(|it| *it == 0 || *it >= 1 << 20)
        .ok_or("expected a size, such as 512m or 8g".into())
}

/// Changes the grant of a pattern, and returns it.
pub async fn change(cluster: &Cluster, pattern: &Pattern, change: &Change) -> Result<grants::Grant> {
    let path = format!("v1/grants/{}", component(&pattern.to_string()));
    Ok(serde_json::from_value(
        cluster.delegate(routes::FLEET, "PATCH", &path, Some(serde_json::to_value(change)?)).await?,
    )?)
}

fn print(all: BTreeMap<Pattern, grants::Grant>) {
    let rows = all.into_iter().map(|(pattern, grants::Grant { resources, limits })| {
        let cpus = limits.cpu_millis.map(|it| (it as f64 / 1000.0).to_string());
        let all =
            [cpus, limits.memory_bytes.map(|it| size(Some(it))), limits.replicas.map(|it| it.to_string())];
        let [cpus, memory, replicas] = all.map(Option::unwrap_or_default);
        [
            pattern.to_string(),
            cpus,
            memory,
            replicas,
            Vec::from_iter(resources.iter().map(Resource::to_string)).join(" "),
        ]
    });
    output::table(["PROJECT", "CPUS", "MEMORY", "REPLICAS", "GRANTS"], rows);
}

impl Project {
    pub async fn run(self, target: &Target) -> Result {
        let (pattern, wanted) = match self.command {
            Command::Grant(it) => {
                it.parts().map(|(pattern, add)| (pattern, Change { add, ..Change::default() }))?
            }
            Command::Revoke(it) => {
                it.parts().map(|(pattern, remove)| (pattern, Change { remove, ..Change::default() }))?
            }
            Command::Limit(Limit { cpus, memory, replicas, project }) => {
                cpus.or(memory).or(replicas).ok_or("specify --cpus, --memory or --replicas")?;
                let limits = Limits { cpu_millis: cpus, memory_bytes: memory, replicas };
                (project, Change { limits, ..Change::default() })
            }
            Command::List(List { json }) => {
                let all = target.cluster().await?.any().get_from_fleet("v1/grants").await?;
                if json {
                    return output::json(&all);
                }
                print(all);
                return Ok(());
            }
        };
        let grant = change(&target.cluster().await?, &pattern, &wanted).await?;
        print([(pattern, grant)].into());
        Ok(())
    }
}
