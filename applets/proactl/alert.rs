//! `proactl alert`.

use argh::{ArgsInfo, FromArgs};
use proa_admin_client::alerts;
use proa_admin_model::alerts::{self as model, MAX_WEBHOOKS, origin};
use proa_admin_model::routes;
use proa_base::utc::{now_unix_s, utc};
use proa_fleet_model::glob::Glob;
use proa_machine_api::{About, Result};
use proa_machine_client::{Cluster, say};

use super::{output, target::Target};

const STATUS_S: u64 = 7 * 86_400;
const MAX_SILENCE_S: u64 = 30 * 86_400;

/// Notify webhooks when one of doctor's problems begins and when it ends.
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
    History(History),
    Silence(Silence),
    Unsilence(Unsilence),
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
    /// webhooks that are compatible with Slack, or ntfy topics
    #[argh(positional)]
    urls: Vec<String>,
}

/// Send a test notification and a heartbeat from the cluster.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "test")]
struct Test {}

/// Show the receivers, the silences, and the alerts of the last seven days.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "status")]
struct Status {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// List the notifications of the last 30 days, with the receivers that have not accepted them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "history")]
struct History {
    /// print JSON
    #[argh(switch)]
    json: bool,
}

/// Hold back new alerts and reminders for a time. A problem that outlasts it is reported then.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "silence")]
struct Silence {
    /// its duration, up to 30d (default 2h)
    #[argh(option, long = "for", arg_name = "duration", default = "7200", from_str_fn(duration_s))]
    duration_s: u64,
    /// a note for other operators
    #[argh(option, arg_name = "text", default = "String::new()")]
    reason: String,
    /// a service, a machine's name or a kind of finding, with wildcards as in shop-*
    #[argh(positional)]
    pattern: String,
}

/// End a silence early.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "unsilence")]
struct Unsilence {
    /// the silence's pattern
    #[argh(positional)]
    pattern: String,
}

fn duration_s(text: &str) -> std::result::Result<u64, String> {
    let parsed =
        proa_backup_model::time::parse_duration_s(text).filter(|it| (1..=MAX_SILENCE_S).contains(it));
    parsed.ok_or("expected a duration up to 30d, such as 90m".into())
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
            Command::History(History { json }) => history(cluster, json).await,
            Command::Silence(Silence { duration_s, reason, pattern }) => {
                if pattern.is_empty() {
                    return Err("expected a name or a pattern, such as 'shop-*'".into());
                }
                let (pattern, reason) = (Glob::new(&pattern)?.as_str().to_owned(), format!("{reason:.200}"));
                let until_unix_s = now_unix_s() + duration_s;
                alerts::silence(cluster, model::Silence { pattern: pattern.clone(), until_unix_s, reason })
                    .await?;
                say(format!("Silenced {pattern} until {} UTC.", utc(until_unix_s)));
                Ok(())
            }
            Command::Unsilence(Unsilence { pattern }) => {
                let ledger = alerts::state(cluster).await?.1.ledger;
                let found = ledger.silences(now_unix_s()).find(|it| it.pattern == pattern).cloned();
                let found = found.ok_or_else(|| {
                    format!("no silence has the pattern {pattern}; see proactl alert status")
                })?;
                alerts::silence(cluster, model::Silence { until_unix_s: now_unix_s(), ..found }).await?;
                say(format!("The silence of {pattern} has ended."));
                Ok(())
            }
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
        let Self { heartbeat, name, urls } = self;
        if urls.len() > MAX_WEBHOOKS {
            return Err(format!("expected at most {MAX_WEBHOOKS} webhooks").into());
        }
        if urls.is_empty() && heartbeat.is_none() {
            return Err("specify the URL of a webhook, --heartbeat URL, or both".into());
        }
        let origins: Vec<String> =
            urls.iter().map(|it| origin(it)).collect::<std::result::Result<_, _>>().about("the webhook")?;
        heartbeat.as_deref().map(origin).transpose().about("--heartbeat")?;
        let first = alerts::senders(cluster).await?.remove(0);
        let name = format!("{:.100}", name.or(cluster.context.name.clone()).unwrap_or(first.name));
        let id = proa_base::random::random().map(u32::from_ne_bytes)?;
        let mut urls = urls.into_iter();
        let target =
            model::Target { id, name, webhook: urls.next(), more_webhooks: urls.collect(), heartbeat };
        alerts::set(cluster, &target).await?;
        alerts::wait_until_applied(cluster, &target).await;
        let [first, heartbeat] = target.origins().map(|it| it.unwrap_or("none".into()));
        let webhook = if origins.is_empty() { first } else { origins.join(", ") };
        say(format!("Webhook: {webhook}; heartbeat: {heartbeat}. Check them with proactl alert test."));
        Ok(())
    }
}

async fn status(cluster: &Cluster, json: bool) -> Result {
    let (machine, state) = alerts::state(cluster).await?;
    if json {
        return output::json(&state);
    }
    let first = state.receivers.first().map(|it| &it.origin).or(state.webhook.as_ref());
    let others = state.receivers.iter().skip(1).map(|it| ("Webhook", Some(&it.origin), &it.error));
    let all = [("Webhook", first, &state.webhook_error)].into_iter().chain(others);
    for (label, url, error) in all.chain([("Heartbeat", state.heartbeat.as_ref(), &state.heartbeat_error)]) {
        let error = error.as_ref().map(|it| format!(" (failing: {it})")).unwrap_or_default();
        say(format!("{label}: {}", url.map_or("none".to_owned(), |it| format!("{it}{error}"))));
    }
    if state.is_evaluating {
        say(format!("Sender: {}", machine.name));
    }
    for it in &state.receivers {
        let count = state.ledger.undelivered(it.id).len();
        (count > 0)
            .then(|| say(format!("Undelivered: {count} for {}; see proactl alert history", it.origin)));
    }
    for it in state.ledger.silences(now_unix_s()) {
        say(format!("Silence: {} until {} UTC {}", it.pattern, utc(it.until_unix_s), it.reason).trim_end());
    }
    let recent = state
        .ledger
        .problems()
        .map(|it| it.1)
        .filter(|it| it.firing || it.time_unix_s + STATUS_S > now_unix_s());
    let mut all = Vec::from_iter(recent.cloned());
    all.sort_by_key(|it| (it.firing, it.sequence));
    let rows = all.into_iter().map(|it| {
        [if it.firing { "firing" } else { "resolved" }.to_owned(), utc(it.time_unix_s), it.kind, it.cause]
    });
    output::table(["STATE", "SINCE", "KIND", "CAUSE"], rows);
    Ok(())
}

async fn history(cluster: &Cluster, json: bool) -> Result {
    let (_, state) = alerts::state(cluster).await?;
    if json {
        return output::json(&state.ledger.history());
    }
    let rows = state.ledger.history().into_iter().map(|model::Notification { notice, subject, .. }| {
        let origin = |id: &u32| {
            state.receivers.iter().find(|it| it.id == *id).map_or("a former receiver", |it| &it.origin)
        };
        let undelivered = Vec::from_iter(notice.undelivered.iter().map(origin)).join(", ");
        [
            utc(notice.time_unix_s),
            notice.event.as_str().to_owned(),
            notice.kind,
            subject,
            undelivered,
            notice.cause,
        ]
    });
    output::table(["TIME", "EVENT", "KIND", "SUBJECT", "UNDELIVERED", "CAUSE"], rows);
    Ok(())
}
