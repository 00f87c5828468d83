//! `proactl alert`.

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::alerts;
use proa_admin_model::{alerts::origin, routes};
use proa_machine_api::{About, Result};
use proa_machine_client::{Cluster, say};

use super::{output, target::Target};

/// Notify a webhook when one of doctor's problems begins and when it ends.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "alert")]
pub struct Alert {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Set(Set),
    Test(Test),
    Status(Status),
    Remove(Remove),
}

/// Set the receivers, in place of the current ones. Their URLs are stored as a secret.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "set")]
struct Set {
    /// address that the cluster requests once a minute, so that its monitor notices a total outage
    #[argh(option, arg_name = "url")]
    heartbeat: Option<String>,
    /// the cluster's name in messages (default: the context's)
    #[argh(option)]
    name: Option<String>,
    /// a Slack-compatible webhook, or an ntfy topic
    #[argh(positional)]
    url: Option<String>,
}

/// Send a test notification and a heartbeat from the cluster.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "test")]
struct Test {}

/// Show the receivers, and the alerts of the last seven days.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
struct Status {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Stop sending alerts and heartbeats.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "remove")]
struct Remove {}

impl Alert {
    pub async fn run(self, target: &Target) -> Result {
        target.reject_selection()?;
        let cluster = &target.cluster().await?;
        match self.command {
            Command::Set(set) => set.run(cluster).await,
            Command::Test(Test {}) => {
                let (machine, _) = alerts::state(cluster).await?;
                cluster.on(&machine).call(routes::TEST_ALERT, "", &()).await?;
                say(format!("The receivers have accepted a test from {}.", machine.name));
                Ok(())
            }
            Command::Status(Status { json }) => status(cluster, json).await,
            Command::Remove(Remove {}) => {
                alerts::remove(cluster).await?;
                alerts::wait_until_applied(cluster, &Default::default()).await;
                say("The cluster sends no more alerts.");
                Ok(())
            }
        }
    }
}

impl Set {
    async fn run(self, cluster: &Cluster) -> Result {
        let Self { heartbeat, name, url } = self;
        if url.is_none() && heartbeat.is_none() {
            return Err("specify the URL of a webhook, --heartbeat URL, or both".into());
        }
        url.as_deref().map(origin).transpose().about("the webhook")?;
        heartbeat.as_deref().map(origin).transpose().about("--heartbeat")?;
        let first = alerts::senders(cluster).await?.remove(0);
        let name = format!("{:.100}", name.or(cluster.context.name.clone()).unwrap_or(first.name));
        let id = proa_base::random::random().map(u32::from_ne_bytes)?;
        let target = proa_admin_model::alerts::Target { id, name, webhook: url, heartbeat };
        alerts::set(cluster, &target).await?;
        alerts::wait_until_applied(cluster, &target).await;
        let [webhook, heartbeat] = target.origins().map(|it| it.unwrap_or("none".into()));
        say(format!("Webhook: {webhook}; heartbeat: {heartbeat}. Check them with proactl alert test."));
        Ok(())
    }
}

async fn status(cluster: &Cluster, json: bool) -> Result {
    let (machine, state) = alerts::state(cluster).await?;
    if json {
        return output::json(&state);
    }
    for (label, url, error) in [
        ("Webhook", &state.webhook, &state.webhook_error),
        ("Heartbeat", &state.heartbeat, &state.heartbeat_error),
    ] {
        let error = error.as_ref().map(|it| format!(" (failing: {it})")).unwrap_or_default();
        say(format!("{label}: {}", url.as_ref().map_or("none".to_owned(), |it| format!("{it}{error}"))));
    }
    if state.is_evaluating {
        say(format!("Sender: {}", machine.name));
    }
    let mut all = Vec::from_iter(state.ledger.0.into_values());
    all.sort_by_key(|it| (it.firing, it.sequence));
    let rows = all.into_iter().map(|it| {
        [
            if it.firing { "firing" } else { "resolved" }.to_owned(),
            proa_base::utc::utc(it.time_unix_s),
            it.kind,
            it.cause,
        ]
    });
    output::table(["STATE", "SINCE", "KIND", "CAUSE"], rows);
    Ok(())
}
