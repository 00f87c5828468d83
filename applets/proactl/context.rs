//! `proactl context` and `proactl discover`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::{contexts, diagnosis, identity};
use proa_base::settings::list;
use proa_machine_api::{Result, context};
use proa_machine_client::{Cluster, say};

use super::{output::table, target::Target};

/// Manage the clusters that proactl, fleetctl, etcdctl, locksmithctl and omahactl connect to.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "context")]
pub struct Context {
    #[argh(subcommand)]
    command: ContextCommand,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum ContextCommand {
    Add(Add),
    Use(Use),
    List(List),
    Remove(Remove),
}

/// Save --endpoints and a copy of --identity under a name. An identity from proactl identity issue names its endpoints.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "add")]
struct Add {
    /// issue an operator's identity from this cluster key, instead of --identity
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// comma-separated URLs of the store (default: port 2379 of the endpoints)
    #[argh(option, arg_name = "urls")]
    store_endpoints: Option<String>,
    /// comma-separated URLs of fleetd in a cluster without a key (default: port 49153 of the endpoints)
    #[argh(option, arg_name = "urls")]
    fleet_endpoints: Option<String>,
    /// name of the context; an existing one is updated
    #[argh(positional)]
    name: String,
}

/// Switch to another context.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "use")]
struct Use {
    /// name of the context
    #[argh(positional)]
    name: String,
}

/// List the contexts.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "list")]
struct List {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Remove a context.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "remove")]
struct Remove {
    /// name of the context
    #[argh(positional)]
    name: String,
}

/// List the machines that use LAN discovery on the local network. This needs no identity.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "discover")]
pub struct Discover {}

impl Context {
    pub async fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        match self.command {
            ContextCommand::Add(add) => add.run(target).await?,
            ContextCommand::Use(Use { name }) => contexts::switch(&name)?,
            ContextCommand::Remove(Remove { name }) => {
                contexts::remove(&name)?.inspect(|path| say(format!("Its identity remains in {path}.")));
            }
            ContextCommand::List(List { json: true }) => super::output::json(&contexts::load()?)?,
            ContextCommand::List(List { json: false }) => {
                let all = contexts::load()?;
                let rows = all.contexts.iter().map(|(name, it)| {
                    let expiry = it
                        .identity
                        .as_ref()
                        .and_then(|path| identity::expiry(path.as_ref()))
                        .map(proa_base::utc::utc);
                    let current = if all.current.as_ref() == Some(name) { "*" } else { " " };
                    [current.into(), name.clone(), it.endpoints.join(","), expiry.unwrap_or_default()]
                });
                table(["CURRENT", "NAME", "ENDPOINTS", "IDENTITY EXPIRES"], rows);
            }
        }
        Ok(())
    }
}

impl Add {
    async fn run(self, target: &Target) -> Result {
        let old = contexts::load()?.contexts.remove(&self.name).unwrap_or_default();
        let is_new = old.endpoints.is_empty();
        let pem = match (&self.key_file, &target.identity) {
            (Some(_), Some(_)) => return Err("specify only one of --identity and --key-file".into()),
            (Some(path), None) => Some(identity::issue(&proa_transport::tls::read_keys(path)?.own)?),
            (None, path) => path
                .as_ref()
                .or(old.identity.as_ref())
                .map(|path| identity::read(path.as_ref()))
                .transpose()?,
        };
        let named = target
            .identity
            .as_ref()
            .map(|path| identity::endpoints(path.as_ref()))
            .transpose()?
            .unwrap_or_default();
        let new = context::Context {
            endpoints: target.endpoints()?.unwrap_or(if old.endpoints.is_empty() {
                named
            } else {
                old.endpoints
            }),
            store_endpoints: self.store_endpoints.as_deref().map_or(old.store_endpoints, list),
            fleet_endpoints: self.fleet_endpoints.as_deref().map_or(old.fleet_endpoints, list),
            ..old
        };
        if new.endpoints.is_empty() {
            return Err(
                "specify some machines with --endpoints HOST,HOST; proactl discover finds them".into()
            );
        }
        if let Some(pem) = &pem {
            contexts::check_replacement(&self.name, &new, pem).await?;
        }
        let context = contexts::save(&self.name, new, pem.as_deref())?;
        // Renewing an identity must not send the next command to another cluster.
        let current =
            contexts::load()?.current.filter(|_| target.endpoints.is_none() && !is_new).unwrap_or(self.name);
        contexts::switch(&current)?;
        say(format!("The current context is {current}."));
        if pem.is_none() && diagnosis::open_store(&context).await.is_some() {
            eprintln!("warning: this cluster is unauthenticated; run proactl auth enable --key-file key.txt");
        } else if let Err(error) = Cluster::connect(context).await {
            eprintln!("warning: {error}");
        }
        Ok(())
    }
}

impl Discover {
    pub fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        #[cfg(feature = "machine")]
        let heard = proa_etcd_server::overhear::survey()?;
        #[cfg(not(feature = "machine"))]
        let heard: Vec<(std::net::IpAddr, (String, proa_base::ids::MachineId))> = Err(
            "the client-only build cannot discover machines; read an address from a console or the DHCP server",
        )?;
        if heard.is_empty() {
            return Err(
                "no machine was found; this computer must be on their network and accept UDP port 2382"
                    .into(),
            );
        }
        table(
            ["NAME", "ADDRESS", "CLUSTER"],
            heard.into_iter().map(|(address, (cluster, id))| [id.hostname(), address.to_string(), cluster]),
        );
        Ok(())
    }
}
