//! Which machines a published OS release reaches.

use proa_machine_api::age;
use proa_machine_api::feed::{FeedStatus, Probe};
use proa_machine_api::status::{Report, Status, reachable};
use proa_machine_api::view::Rollout;

use crate::update_server;

/// Whether a machine's group follows `channel`. An unlisted group follows the channel of its own name: the server
/// creates that group with the channel, and a busy machine may list no groups at all.
pub fn follows(status: &Status, channel: &str, rollouts: &[Rollout]) -> bool {
    let group = &status.update.group;
    rollouts.iter().find(|it| it.group == *group).map_or(group, |it| &it.channel) == channel
}

/// The plan that the operator confirms before `version` is published on `channel`.
pub fn plan(version: &str, channel: &str, rollouts: &[Rollout], reports: &[Report]) -> Vec<String> {
    let own = reachable(reports).filter(|(_, status)| !has_other_server(status));
    let followers: Vec<_> = own.filter(|(_, status)| follows(status, channel, rollouts)).collect();
    let effect = if followers.is_empty() {
        "No reachable machine is known to follow it; see omahactl group list."
    } else if followers.iter().all(|(_, status)| status.version == version) {
        "Its reachable machines already run that version and install nothing; a rebuild needs a higher PROA_VERSION."
    } else {
        "Its machines update and reboot in turn."
    };
    [vec![format!("Publish {version} on the channel {channel}. {effect}")], server_changes(reports)].concat()
}

/// The plan that the operator confirms before the cluster follows a feed.
pub fn follow_plan(feed: &Probe, reports: &[Report]) -> Vec<String> {
    let newest =
        Vec::from_iter(feed.channels.iter().map(|(channel, version)| format!("{version} on {channel}")));
    let newest = if newest.is_empty() { "no release".into() } else { newest.join(", ") };
    let mut plan = vec![
        format!("Follow {}, which has {newest}.", feed.url),
        "The machines install its releases and reboot in turn, without further commands.".into(),
        format!("Key fingerprint: {}", feed.fingerprint),
        match feed.is_adoption {
            true => {
                "These are ANOTHER PUBLISHER'S keys. They replace the current ones, and give that publisher \
                     root access to all machines. Compare the fingerprint with the one that it has published."
                    .into()
            }
            false => "The cluster already trusts these keys.".into(),
        },
    ];
    plan.extend(
        (reports.len() < 3).then(|| "With fewer than three machines, each reboot is an outage.".into()),
    );
    [plan, server_changes(reports)].concat()
}

/// The feed's lines in `proactl update status`.
pub fn describe_feed(feed: Option<&FeedStatus>, now_unix_s: u64) -> Vec<String> {
    let (feed, url) = match feed {
        None => return vec!["Feed: unknown".into()],
        Some(FeedStatus { is_off: true, .. }) => return vec!["Feed: off".into()],
        Some(FeedStatus { url: None, .. }) => return vec!["Feed: none; see proactl update follow".into()],
        Some(feed @ FeedStatus { url: Some(url), .. }) => (feed, url),
    };
    let since = |unix_s: u64| age(now_unix_s.saturating_sub(unix_s));
    let mut lines = vec![format!("Feed: {url}")];
    lines.extend((!feed.fingerprint.is_empty()).then(|| format!("Key fingerprint: {}", feed.fingerprint)));
    lines.push(match (feed.checked_unix_s.map(since), &feed.error) {
        (None, _) => "Last check: none has finished yet".into(),
        (Some(since), None) => format!("Last check: ok, {since} ago"),
        (Some(since), Some(error)) => format!("Last check: failed, {since} ago: {error}"),
    });
    for it in &feed.releases {
        let (kind, since) = (if it.is_security { ", security" } else { "" }, since(it.published_unix_s));
        lines.push(format!("Release {} on {}{kind}, {since} old: {}", it.version, it.channel, it.state));
        lines.extend((!it.fixes.is_empty()).then(|| format!("  Fixes: {}", it.fixes.join(", "))));
    }
    lines
}

/// Whether a machine is set to another update server than the cluster's own, or to none on purpose.
pub fn has_other_server(status: &Status) -> bool {
    !status.update.server.is_empty() && status.update.server != update_server()
}

fn server_changes(reports: &[Report]) -> Vec<String> {
    let (foreign, own): (Vec<_>, Vec<_>) =
        reachable(reports).partition(|(_, status)| has_other_server(status));
    let mut plan = Vec::new();
    match own.iter().filter(|(_, status)| status.update.server.is_empty()).count() {
        0 => {}
        1 => plan.push("Make the cluster the update server of 1 machine that has none.".into()),
        count => plan.push(format!("Make the cluster the update server of {count} machines that have none.")),
    }
    plan.extend(
        foreign
            .iter()
            .map(|(it, status)| format!("{} keeps update.server={}.", it.name, status.update.server)),
    );
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use proa_machine_api::status::Update;

    fn status(group: &str, version: &str, server: &str) -> Status {
        let update = Update { group: group.into(), server: server.into(), ..Update::default() };
        Status { version: version.into(), update, ..Status::default() }
    }

    #[test]
    fn a_machine_follows_only_its_groups_channel_even_if_another_has_the_same_version() {
        let rollouts =
            [("stable", "stable"), ("canary", "beta"), ("beta", "stable")].map(|(group, channel)| Rollout {
                group: group.into(),
                channel: channel.into(),
                version: "2".into(),
                ..Rollout::default()
            });
        for (group, want) in [("stable", "stable"), ("canary", "beta"), ("beta", "stable"), ("new", "new")] {
            for channel in ["stable", "beta", "canary", "new"] {
                let got = follows(&status(group, "1", ""), channel, &rollouts);
                assert_eq!(got, channel == want, "group {group}, channel {channel}");
            }
        }
    }

    #[test]
    fn the_plan_says_when_nothing_will_be_installed() {
        let own = &*update_server();
        #[rustfmt::skip]
        let cases = [
            ("one is behind",      [("stable", "1", own),     ("stable", "2", own)], "update and reboot"),
            ("the first release",  [("stable", "1", ""),      ("beta",   "1", own)], "in turn. Make the cluster the update server of 1 machine "),
            ("the same version",   [("stable", "2", own),     ("beta",   "1", own)], "install nothing"),
            ("another channel",    [("beta",   "1", own),     ("beta",   "1", own)], "No reachable machine"),
            ("another server",     [("stable", "1", "other"), ("beta",   "1", own)], "group list.  keeps update.server=other."),
        ];
        for (name, machines, want) in cases {
            let reports = machines.map(|(group, version, server)| Report {
                status: Some(status(group, version, server)),
                ..Report::default()
            });
            let text = plan("2", "stable", &[], &reports).join(" ");
            assert!(text.contains(want), "{name}: {text}");
        }
    }
}
