//! The cluster and the machines that the global flags select.

use proa_admin_client::contexts::{self, variable};
use proa_admin_client::identity;
use proa_machine_api::context::{Context, parse_endpoint};
use proa_machine_api::inventory::{Machine, Selector};
use proa_machine_api::{Result, SOCKET};
use proa_machine_client::Cluster;
use proa_transport::tls::Pass;

pub struct Target {
    pub context: Option<String>,
    pub endpoints: Option<String>,
    pub identity: Option<String>,
    pub selector: Selector,
    pub all: bool,
}

/// The machines that a command accepts. On a machine, the last two default to that machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    AllByDefault,
    Explicit,
    One,
}

impl Target {
    pub fn endpoints(&self) -> Result<Option<Vec<String>>> {
        Ok(self.endpoints.as_ref().map(|list| list.split(',').map(parse_endpoint).collect()).transpose()?)
    }

    /// The context with the flags applied, and its name unless they replace its endpoints.
    pub fn context(&self) -> Result<(Option<String>, Context)> {
        let (mut name, context) = contexts::select(self.context.as_deref())?.unzip();
        let mut context = context.unwrap_or_default();
        context.identity = self.identity.clone().or_else(|| variable("PROA_IDENTITY")).or(context.identity);
        if name.is_none()
            && let Some(Pass::Person(path)) = Pass::of_user(self.identity.clone())?
        {
            context.identity = Some(path.display().to_string());
        }
        if let Some(path) = context.identity.as_ref().filter(|_| context.endpoints.is_empty()) {
            context.endpoints = identity::endpoints(path.as_ref()).unwrap_or_default();
        }
        if let Some(endpoints) = self.endpoints()? {
            (name, context) = (None, Context { endpoints, identity: context.identity, ..Context::default() });
        } else if context.endpoints.is_empty() && proa_base::copied::is_machine() && self.identity.is_none() {
            context = Context { endpoints: vec![SOCKET.into()], ..Context::default() };
        } else if context.endpoints.is_empty() {
            return Err(
                "no cluster is configured; run proactl context add NAME --endpoints HOST --key-file key.txt"
                    .into(),
            );
        }
        Ok((name, context))
    }

    pub fn has_selector(&self) -> bool {
        !self.selector.names.is_empty() || !self.selector.metadata.is_empty()
    }

    pub fn reject_selection(&self) -> Result {
        if self.has_selector() {
            Err("--machine and --metadata do not apply to this command".into())
        } else {
            Ok(())
        }
    }

    pub async fn connect(&self) -> Result<Cluster> {
        let (_, context) = self.context()?;
        context.identity.iter().for_each(|path| identity::warn_of_expiry("proactl", path.as_ref()));
        Cluster::connect(context).await
    }

    /// The cluster, for a command that concerns all of it.
    pub async fn cluster(&self) -> Result<Cluster> {
        self.reject_selection()?;
        self.connect().await
    }

    pub async fn machines(&self, scope: Scope) -> Result<(Cluster, Vec<Machine>)> {
        if self.all && !self.selector.names.is_empty() {
            return Err("specify only one of --all and --machine".into());
        }
        let mut cluster = self.connect().await?;
        let mut selected = self.selector.select(&cluster.machines().await?);
        if selected.is_err() && cluster.context.endpoints.len() > 1 {
            cluster = Cluster::connect_to_all(cluster.context).await?;
            selected = self.selector.select(&cluster.machines().await?);
        }
        let mut machines = selected?;
        let is_implicit = scope != Scope::AllByDefault && !self.all && !self.has_selector();
        if is_implicit && cluster.context.endpoints == [SOCKET] {
            machines.retain(|machine| cluster.first_id() == Some(&machine.id));
        } else if is_implicit && scope == Scope::Explicit {
            return Err("select machines with -m MACHINE, --metadata KEY=VALUE or --all".into());
        } else if scope == Scope::One && (is_implicit || machines.len() != 1) {
            return Err("select one machine with -m MACHINE".into());
        }
        Ok((cluster, machines))
    }
}
