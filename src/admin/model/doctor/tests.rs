//! Thresholds and false alarms. `tests/machine/operations` injects the faults into real machines.

use proa_machine_api::status::{Member, NEEDS_REBOOT, Status};
use proa_machine_api::view::{Lock, StoreQuota};

use super::*;

const DAY: u64 = 86_400;
const NOW: u64 = 1000 * DAY;

#[track_caller]
fn check(want: &str, change: impl FnOnce(&mut Observation, &mut View)) {
    let ids = ["a", "b", "c"];
    let machines = ids.map(|id| {
        let mut status = Status { backup_interval_s: 3600, ..Status::default() };
        status.store.has_quorum = true;
        status.store.member = Some(Member { id: id.into(), ..Member::default() });
        status.store.members = ids.map(|id| (id.into(), vec![format!("https://{id}:2380")])).into();
        let mut report = Report { status: Some(status), ..Report::default() };
        (report.machine.id, report.machine.address, report.machine.port) =
            (id.into(), id.into(), proa_machine_api::PORT);
        report
    });
    let mut observation =
        Observation { machines: machines.into(), now_unix_s: NOW, ..Observation::default() };
    let mut view = View::default();
    change(&mut observation, &mut view);
    observation.view = Some(view);
    assert_eq!(diagnose(&observation).iter().map(|it| it.kind).collect::<Vec<_>>().join(" "), want);
}

#[test]
fn latency_and_the_operators_clock_are_not_skew() {
    check("", |it, _| it.machines[0].clock_offset_ms = (-4000, 10));
    check("", |it, _| it.machines.iter_mut().for_each(|it| it.clock_offset_ms = (9000, 9010)));
    check("clock-skew", |it, _| it.machines[0].clock_offset_ms = (-4000, -3000));
}

#[test]
fn a_dead_machine_is_not_also_a_broken_link() {
    let checks = Checks { broken_links: [("b".into(), String::new())].into(), ..Checks::default() };
    check("broken-overlay", |it, _| it.checks = [("a".into(), checks.clone())].into());
    check("dead-member unreachable-machine", |it, _| {
        (it.checks, it.machines[1].status) = ([("a".into(), checks)].into(), None)
    });
}

#[test]
fn a_stack_near_its_quota_is_reported() {
    let usage = StoreQuota { quota_bytes: 1 << 20, percent: 80, is_throttled: false };
    check("store-quota", |_, view| view.store_quotas = [("shop".into(), usage)].into());
}

#[test]
fn conntrack_is_reported_before_it_is_full() {
    for (want, conntrack_entries, conntrack_limit) in
        [("", 0, 0), ("", 799, 1000), ("full-conntrack", 800, 1000), ("full-conntrack", 1000, 1000)]
    {
        let checks = Checks { conntrack_entries, conntrack_limit, ..Checks::default() };
        check(want, |it, _| it.checks = [("a".into(), checks)].into());
    }
}

#[test]
fn a_hang_is_reported_while_it_lasts_and_for_a_while_after_the_restart() {
    let with =
        |checks: Checks| move |it: &mut Observation, _: &mut View| it.checks = [("a".into(), checks)].into();
    let restarted = |age_s| Checks { hung_daemons: [("netd-dns".into(), age_s)].into(), ..Checks::default() };
    check("cannot-serve", with(Checks { serving_faults: vec!["no proxy".into()], ..Checks::default() }));
    check("hung-daemon", with(restarted(60)));
    check("unreliable-machine", |it, _| {
        it.machines[0].status.iter_mut().for_each(|it| it.is_unreliable = true)
    });
    check("", with(restarted(3600)));
}

#[test]
fn a_machine_on_an_older_release_is_not_dead() {
    check("version-skew", |it, _| (it.machines[1].machine.port, it.machines[1].status) = (0, None));
}

#[test]
fn routine_work_is_not_reported_until_it_is_overdue() {
    let lock = |held_s| Lock { since_unix_s: Some(NOW - held_s), ..Lock::default() };
    check("", |_, view| view.locks.push(lock(600)));
    check("stuck-reboot-lock", |_, view| view.locks.push(lock(3600)));
    check("", |_, view| view.certificates = [("acme.a".into(), (NOW - DAY, NOW + 5 * DAY))].into());
    check("expiring-certificate", |_, view| {
        view.certificates = [("acme.a".into(), (NOW - 85 * DAY, NOW + 5 * DAY))].into()
    });
    check("stale-backup", |it, _| it.machines[0].status.iter_mut().for_each(|status| status.uptime_s = 3600));
}

#[test]
fn a_stateful_replica_that_blocks_an_os_update_is_an_error() {
    let with = |replicas: u32, state: &'static str, holder: &'static str| {
        move |it: &mut Observation, view: &mut View| {
            let replica = |slot: u32| {
                serde_json::json!({
                    "unit": format!("db@{slot}.service"), "name": format!("db-{slot}"), "version": 1, "restarts": 0,
                    "machine": if slot == 1 { "a" } else { "b" }, "phase": "running",
                    "health": if slot == 1 { "unhealthy" } else { "healthy" },
                })
            };
            let service = serde_json::json!({
                "name": "db", "stack": "db", "state": "degraded", "version": 1, "desired": replicas,
                "ready": replicas - 1, "ports": [], "history": [], "replicas": Vec::from_iter((1..=replicas).map(replica)),
            });
            view.services.push(serde_json::from_value(service).expect("a valid service"));
            view.locks.push(Lock { holder: holder.into(), since_unix_s: Some(NOW), ..Lock::default() });
            it.machines[1].status.iter_mut().for_each(|status| status.update.state = state.into());
        }
    };
    check("blocked-update degraded-service", with(3, NEEDS_REBOOT, "b"));
    check("degraded-service", with(3, "", "b"));
    check("degraded-service", with(3, NEEDS_REBOOT, "a"));
    check("degraded-service", with(5, NEEDS_REBOOT, "b"));
}

#[test]
fn a_member_is_missing_only_if_a_machine_could_take_its_place() {
    let shrink = |it: &mut Observation, configured_size| {
        for store in it.machines.iter_mut().flat_map(|it| &mut it.status).map(|it| &mut it.store) {
            store.members.retain(|id, _| id == "a");
            store.member.take_if(|member| member.id != "a");
            store.configured_size = configured_size;
        }
    };
    check("missing-member", |it, _| shrink(it, 3));
    check("", |it, _| shrink(it, 1));
    check("", |it, _| {
        it.machines.truncate(1);
        shrink(it, 3);
    });
}

#[test]
fn a_backup_is_a_finding_once_it_has_failed_or_is_overdue() {
    use proa_backup_model::records::{Overview, Record, Settings};
    let with = |has_target: bool, change: fn(&mut Record)| {
        let mut record =
            Record { is_current: true, every_s: DAY, saved_unix_s: Some(NOW - DAY), ..Record::default() };
        record.volume.users.push("shop-db".into());
        change(&mut record);
        let settings = Settings { location: "abcd1234:/srv/backups".into(), ..Settings::default() };
        let (settings, records) = (has_target.then_some(settings), [("volumes/a".into(), record)].into());
        move |it: &mut Observation, _: &mut View| {
            it.backups = Some(Overview { settings, records, now_unix_s: NOW, ..Overview::default() });
        }
    };
    check("", with(true, |_| {}));
    check("", with(true, |it| it.volume.machine = "abcd9999ff".into()));
    check("backup-on-same-machine", with(true, |it| it.volume.machine = "abcd1234ff".into()));
    check("no-backup-target", with(false, |_| {}));
    check("", with(false, |it| it.method = proa_volume_model::backup::Method::Excluded));
    check("", with(false, |it| it.volume.users.clear()));
    check("failed-backup", with(true, |it| it.error = Some("full".into())));
    check("failed-backup-check", with(true, |it| it.check_error = Some("damaged".into())));
    check("overdue-backup", with(true, |it| it.saved_unix_s = Some(NOW - 3 * DAY)));
    check("", with(true, |it| (it.saved_unix_s, it.is_current) = (Some(NOW - 3 * DAY), false)));
    check("", with(true, |it| (it.saved_unix_s, it.since_unix_s) = (None, NOW - 600)));
    check("overdue-backup", with(true, |it| (it.saved_unix_s, it.since_unix_s) = (None, NOW - 2 * DAY)));
}

#[test]
fn a_cluster_that_gets_no_fixes_is_reported() {
    use proa_machine_api::feed::{FeedRelease, FeedStatus};

    let with = |server: &'static str, feed: FeedStatus| {
        move |it: &mut Observation, view: &mut View| {
            for status in it.machines.iter_mut().flat_map(|it| &mut it.status) {
                (status.version, status.update.group) = ("1.9".into(), "stable".into());
                status.update.server = server.replace("own", &crate::update_server());
            }
            view.feed = Some(feed);
        }
    };
    let on =
        || FeedStatus { url: Some("url".into()), expires_unix_s: Some(NOW + 1), ..FeedStatus::default() };
    let waiting = |channel: &str, version: &str, is_security, age_s| {
        let (channel, version) = (channel.into(), version.into());
        let release = FeedRelease {
            channel,
            version,
            is_security,
            published_unix_s: NOW - age_s,
            ..Default::default()
        };
        FeedStatus { releases: vec![release], ..on() }
    };
    check("no-update-feed", with("", FeedStatus::default()));
    check("no-update-feed", with("own", FeedStatus::default()));
    check("no-update-feed", with("", on()));
    check("", with("http://separate/", FeedStatus::default()));
    check("", with("", FeedStatus { is_off: true, ..FeedStatus::default() }));
    check("", with("own", on()));
    check("failed-update-feed", with("own", FeedStatus { error: Some("404".into()), ..on() }));
    check("expired-update-feed", with("own", FeedStatus { expires_unix_s: Some(NOW), ..on() }));
    check("overdue-security-update", with("own", waiting("stable", "1.10", true, 7 * DAY + 1)));
    check("", with("own", waiting("stable", "1.10", true, 7 * DAY)));
    check("", with("own", waiting("stable", "1.10", false, 8 * DAY)));
    check("", with("own", waiting("stable", "1.9", true, 8 * DAY)));
    check("", with("own", waiting("beta", "1.10", true, 8 * DAY)));
    for (want, date) in [("", NOW + DAY), ("", NOW - 45 * DAY), ("old-release", NOW - 45 * DAY - 1)] {
        check(want, |it, _| {
            it.machines[0].status.iter_mut().for_each(|it| it.update.packages_unix_s = Some(date))
        });
    }
}
