//! Findings about the update feed and the age of the OS.

use proa_machine_api::feed::{FeedRelease, FeedStatus};
use proa_machine_api::status::{Report, Status, reachable};
use proa_machine_api::{age, view::View};
use proa_update_model::version::Version;

use super::{Findings, list};
use crate::publish::{follows, has_other_server};

const DAY_S: u64 = 86_400;
/// Longer than a weekly reboot window can delay a release.
const SECURITY_LIMIT_S: u64 = 7 * DAY_S;
/// Debian updates its kernel more often than this.
const AGE_LIMIT_S: u64 = 45 * DAY_S;

pub(super) fn release_age(machines: &[Report], now_unix_s: u64, findings: &mut Findings) {
    let age_s = |status: &Status| Some(now_unix_s.saturating_sub(status.update.packages_unix_s?));
    let old = Vec::from_iter(reachable(machines).filter(|(_, it)| age_s(it) > Some(AGE_LIMIT_S)));
    let oldest_s = old.iter().filter_map(|(_, it)| age_s(it)).max();
    if let Some((names, oldest_s)) = list(old.iter().map(|(it, _)| &it.name)).zip(oldest_s) {
        let cause =
            format!("the OS packages of {names} are {} old, and probably lack security fixes", age(oldest_s));
        findings.warning(
            "old-release",
            cause,
            "see proactl update status; follow a feed, or publish a new release",
        );
    }
}

pub(super) fn feed(view: &View, machines: &[Report], now_unix_s: u64, findings: &mut Findings) {
    let Some(feed) = view.feed.as_ref().filter(|it| !it.is_off) else { return };
    let Some(url) = &feed.url else {
        if reachable(machines).any(|(_, it)| !has_other_server(it)) {
            let remedy = "run proactl update follow URL, or proactl update follow off if you publish releases yourself";
            findings.warning(
                "no-update-feed",
                "the cluster follows no feed, so no security fix reaches it".into(),
                remedy,
            );
        }
        return;
    };
    if let Some(names) =
        list(reachable(machines).filter(|(_, it)| it.update.server.is_empty()).map(|(it, _)| &it.name))
    {
        let cause = format!("the feed's releases do not reach {names}, where no update server is set");
        findings.warning("no-update-feed", cause, format!("run proactl update follow {url}"));
    }
    source(feed, url, now_unix_s, findings);
    let lacks = |status: &Status, release: &FeedRelease| {
        let versions = status.version.parse::<Version>().ok().zip(release.version.parse::<Version>().ok());
        versions.is_some_and(|(running, fixed)| running < fixed)
            && follows(status, &release.channel, &view.rollouts)
            && !has_other_server(status)
    };
    let overdue = feed
        .releases
        .iter()
        .filter(|it| it.is_security && now_unix_s.saturating_sub(it.published_unix_s) > SECURITY_LIMIT_S);
    let overdue = overdue.filter_map(|release| {
        Some((
            release,
            list(reachable(machines).filter(|(_, it)| lacks(it, release)).map(|(it, _)| &it.name))?,
        ))
    });
    if let Some((release, names)) = overdue.min_by_key(|(it, _)| it.published_unix_s) {
        let waited = age(now_unix_s - release.published_unix_s);
        let cause =
            format!("the security release {} has not reached {names} after {waited}", release.version);
        findings.error("overdue-security-update", cause, "proactl update status shows what it waits for");
    }
}

fn source(feed: &FeedStatus, url: &str, now_unix_s: u64, findings: &mut Findings) {
    let remedy = "repair the feed or the route to it, or select another with proactl update follow URL";
    match (feed.expires_unix_s.and_then(|it| now_unix_s.checked_sub(it)), &feed.error) {
        (Some(expired_s), error) => {
            let error = error.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
            let cause = format!("the last valid feed from {url} expired {} ago{error}", age(expired_s));
            findings.error("expired-update-feed", cause, remedy);
        }
        (None, Some(error)) => findings.warning(
            "failed-update-feed",
            format!("the last check of the feed failed: {error}"),
            remedy,
        ),
        (None, None) => {}
    }
}
