//! `proactl identity`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::identities;
use proa_admin_model::identities::Order;
use proa_base::{projects::Projects, utc::utc};
use proa_fleet_model::service::tenancy::grants::{Change, Host, Ports, Resource};
use proa_key::PublicKey;
use proa_machine_api::{About, Result};
use proa_machine_client::{Cluster, say};

use super::{consent, output, project, target::Target};
use crate::proa_key::{days, keep_to_the_owner};

/// Issue, renew and revoke the identities of users and of CI. None of this needs the cluster key.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "identity")]
pub struct Identity {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Issue(Issue),
    Request(Request),
    List(List),
    Renew(Renew),
    Revoke(Revoke),
    Offboard(Offboard),
}

/// Print a new identity. With --request, it has no private key: its holder appends it to their own.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "issue")]
struct Issue {
    /// operator has full access, deployer manages some projects, viewer is read-only, and app uses the store
    #[argh(option, arg_name = "operator|deployer|viewer|app")]
    role: String,
    /// project of a deployer or viewer, or a pattern such as shop-*; can be repeated
    #[argh(option, arg_name = "name")]
    project: Vec<String>,
    /// also grant the projects this host name for routes; can be repeated
    #[argh(option, arg_name = "name")]
    host: Vec<Host>,
    /// also grant the projects this published port or range; can be repeated
    #[argh(option, arg_name = "number")]
    port: Vec<Ports>,
    /// validity in days (default 365)
    #[argh(option, default = "365", from_str_fn(days))]
    days: u32,
    /// do not let its holder renew it
    #[argh(switch)]
    no_renewal: bool,
    /// the line that its holder has got from proactl identity request
    #[argh(option, arg_name = "text")]
    request: Option<PublicKey>,
    /// print one line for the variable PROA_CREDENTIAL
    #[argh(switch)]
    ci: bool,
    /// the holder's name
    #[argh(positional)]
    name: String,
}

/// Generate a private key, and print the request that an operator needs. This needs no cluster.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "request")]
struct Request {
    /// new file for the private key
    #[argh(positional)]
    file: PathBuf,
}

/// List the identities that were issued through the cluster, or have connected to it.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "list")]
struct List {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Replace your identity with one that has a new private key and expiry.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "renew")]
struct Renew {}

/// Revoke the identities that a name has now. For a person who leaves, use offboard.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "revoke")]
struct Revoke {
    /// the holder's name
    #[argh(positional)]
    name: String,
}

/// Revoke a person, and rotate the cluster key if they could have read it. Other identities keep working.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "offboard")]
struct Offboard {
    /// file of the new cluster key, which is generated if it does not exist; required for an operator
    #[argh(option, arg_name = "file")]
    key_file: Option<PathBuf>,
    /// print the plan and change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// the names of their identities
    #[argh(positional)]
    names: Vec<String>,
}

impl Identity {
    pub async fn run(self, target: &Target) -> Result {
        match self.command {
            Command::Request(Request { file }) => {
                say(identities::request(&file)?.to_string());
                eprintln!("Send that line to an operator, and append the reply to {}.", file.display());
            }
            Command::Issue(issue) => issue.run(target).await?,
            Command::List(List { json }) => list(&target.cluster().await?, json).await?,
            Command::Renew(Renew {}) => identities::renew(&target.cluster().await?).await?,
            Command::Revoke(Revoke { name }) => {
                let cluster = target.cluster().await?;
                identities::check_other(&cluster, &name)?;
                let inventory = identities::list(&cluster).await?;
                identities::revoke(&cluster, &name).await?;
                inventory.revocation_warning(&name).inspect(|it| eprintln!("warning: {it}"));
                if inventory.rows.iter().any(|it| it.name == name && it.knows_key) {
                    eprintln!(
                        "warning: {name} could read the cluster key; to replace that too, run proactl identity offboard"
                    );
                }
            }
            Command::Offboard(Offboard { key_file, dry_run, yes, names }) => {
                names.first().ok_or("specify the name of the person; see proactl identity list")?;
                identities::offboard(
                    &target.cluster().await?,
                    &names,
                    key_file.as_deref(),
                    consent(dry_run, yes),
                )
                .await?
            }
        }
        Ok(())
    }
}

fn print_secret(text: &str) -> Result {
    keep_to_the_owner().about("cannot restrict the permissions of the output file")?;
    print!("{text}");
    Ok(())
}

impl Issue {
    async fn run(self, target: &Target) -> Result {
        let projects: Option<Projects> =
            (!self.project.is_empty()).then(|| self.project.join(",").parse()).transpose()?;
        let grants =
            self.host.into_iter().map(Resource::Host).chain(self.port.into_iter().map(Resource::Port));
        let change = Change { add: grants.collect(), ..Change::default() };
        if self.ci && self.request.is_some() {
            return Err("specify only one of --ci and --request".into());
        }
        let order = Order {
            name: self.name,
            role: self.role,
            projects: projects.clone(),
            lifetime_s: u64::from(self.days) * 86_400,
            // A credential that has leaked from CI must not extend itself.
            is_renewable: !self.no_renewal && !self.ci,
            public_key: self.request.map(|it| it.to_string()).unwrap_or_default(),
        };
        if order.check()? != proa_key::Role::Deployer && !change.add.is_empty() {
            return Err("--host and --port apply only to a deployer".into());
        }
        let cluster = target.cluster().await?;
        for pattern in projects.iter().flat_map(Projects::patterns).filter(|_| !change.add.is_empty()) {
            project::change(&cluster, pattern, &change).await?;
        }
        let text = identities::issue(&cluster, order).await?;
        print_secret(&if self.ci { identities::as_variable(&text) } else { text })
    }
}

async fn list(cluster: &Cluster, is_json: bool) -> Result {
    let rows = identities::list(cluster).await?.rows;
    if is_json {
        return output::json(&rows);
    }
    let day = |time: Option<u64>| time.map(|it| format!("{:.10}", utc(it))).unwrap_or_default();
    let rows = rows.into_iter().map(|it| {
        let (projects, seen) = (it.projects.map(String::from), if it.seen { "yes" } else { "no" });
        let [role, projects, issuer] = [it.role, projects, it.issuer].map(Option::unwrap_or_default);
        [
            it.name,
            role,
            projects,
            issuer,
            day(it.issued_unix_s),
            day(it.expires_unix_s),
            seen.into(),
            it.state.as_str().into(),
        ]
    });
    output::table(["NAME", "ROLE", "PROJECTS", "ISSUER", "ISSUED", "EXPIRES", "SEEN", "STATE"], rows);
    Ok(())
}
