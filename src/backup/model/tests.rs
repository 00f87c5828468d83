//! Tables for the decisions about backups.

#![allow(clippy::unwrap_used)]

use proa_fleet_model::service::backup::Policy;
use proa_fleet_model::service::container::{Mount, MountSource};
use proa_volume_model::inventory::Volume;
use serde_json::json;

use super::history::{self, History, Retention, Snapshot};
use super::plan::{self, User};
use super::records::{Record, name_in};
use super::target::{Credentials, Location, Target};
use super::time::parse_until;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

#[test]
fn a_target_is_one_of_three_forms_and_never_has_a_password() {
    #[rustfmt::skip]
    let cases = [
        ("s3:https://s3.test:9000/bucket/a/", Ok("s3:https://s3.test:9000/bucket/a/cluster")),
        ("s3:s3.test/bucket",                 Ok("s3:s3.test/bucket/cluster")),
        ("sftp:u@host:/srv/my backups",       Ok("sftp:u@host:/srv/my backups/cluster")),
        ("sftp://u@[::1]:23//srv",            Ok("sftp://u@[::1]:23//srv/cluster")),
        ("proa-1:/srv/backups",               Ok("sftp:machine:/srv/backups/cluster")),
        ("s3://bucket/prefix",                Err("expected the server too")),
        ("s3:https://s3.test",                Err("HOST/BUCKET")),
        ("s3:https://id:hunter2@s3.test/b",   Err("not in the URL")),
        ("sftp:u:hunter2@host:/srv",          Err("--ssh-key")),
        ("sftp:host:/srv",                    Err("USER@HOST")),
        ("sftp:u@host:23/srv",                Err("HOST:PORT//PATH")),
        ("sftp:u@-oProxyCommand=x:/srv",      Err("USER@HOST")),
        ("https://s3.test/bucket",            Err("MACHINE:/PATH")),
        ("/srv/backups",                      Err("MACHINE:/PATH")),
        ("proa-1:/srv/a b",                   Err("letters, digits")),
        ("proa-1:/tmp/backups",               Err("outside the system")),
        ("proa-1:/var/lib/proa/stacks/a",     Err("outside the system")),
    ];
    for (text, want) in cases {
        match (text.parse::<Location>(), want) {
            (Ok(location), Ok(url)) => assert_eq!(location.url("cluster"), url),
            (Err(error), Err(part)) => {
                assert!(error.contains(part) && !error.contains("hunter2"), "{text}: {error}")
            }
            (got, _) => panic!("{text}: {got:?}"),
        }
    }
}

#[test]
fn s3_needs_a_key_which_goes_only_to_its_own_location() {
    let target = |text: &str| Target { location: text.parse().unwrap(), credentials: Credentials::default() };
    let mut old = target("s3:a.test/b");
    (old.credentials.access_key_id, old.credentials.secret_access_key.0) = ("id".into(), "secret".into());
    let is_usable = |mut new: Target| {
        assert!(new.check().is_err());
        new.inherit(&old);
        new.check().is_ok()
    };
    assert!(is_usable(target("s3:a.test/b")) && !is_usable(target("s3:other.test/b")));
}

#[test]
fn a_time_includes_all_that_it_names() {
    #[rustfmt::skip]
    let cases = [
        ("1970-01-02",                      Some(2 * DAY - 1)),
        ("1970-01-02 01:00",                Some(DAY + HOUR + 59)),
        ("1970-01-02 01:00:05 UTC",         Some(DAY + HOUR + 5)),
        ("1970-01-02T01:00:05.123Z",        Some(DAY + HOUR + 5)),
        ("1970-01-02T01:00:00.5+01:00",     Some(DAY)),
        ("1970-01-02T00:00:00-01:00",       Some(DAY + HOUR)),
        ("2h ago",                          Some(10 * DAY - 2 * HOUR)),
        ("3d ago",                          Some(7 * DAY)),
        ("1970-02-30",                      None),
        ("1970-01-02 24:00",                None),
        ("02.01.1970",                      None),
        ("yesterday",                       None),
        ("",                                None),
    ];
    for (text, want) in cases {
        assert_eq!(parse_until(text, 10 * DAY).ok(), want, "{text}");
    }
}

/// Two repositories that are frozen together. A run's number is its hour.
fn pair(a: impl IntoIterator<Item = u64>, b: impl IntoIterator<Item = u64>) -> History {
    let snapshots = |runs: Vec<u64>, other: &str| {
        let snapshot = |run| Snapshot {
            run,
            time_unix_s: run * HOUR,
            with: [other.into()].into(),
            ..Snapshot::default()
        };
        runs.into_iter().map(snapshot).collect()
    };
    [("a".into(), snapshots(Vec::from_iter(a), "b")), ("b".into(), snapshots(Vec::from_iter(b), "a"))].into()
}

fn kept(history: &History, repository: &str, keep: Retention) -> Vec<u64> {
    let expired = history::expired(history, repository, keep, |_| 0);
    history[repository].iter().filter(|it| !expired.contains(it)).map(|it| it.run).collect()
}

#[test]
fn volumes_that_were_frozen_together_are_restored_from_one_run() {
    let history = pair([1, 2, 3, 4], [1, 3]);
    let runs = |until| ["a", "b"].map(|it| history::choose(&history, (it, it), until).map(|it| it.run).ok());
    assert_eq!([None, Some(2 * HOUR), Some(0)].map(runs), [[Some(3); 2], [Some(1); 2], [None; 2]]);
}

#[test]
fn retention_keeps_the_newest_of_each_period_and_ignores_partial_runs() {
    let keep = Retention { last: 2, hourly: 0, daily: 3, weekly: 2, monthly: 2 };
    // Day 40 is Tuesday, the 10th of February.
    let end_of = |day: u64| 24 * day + 23;
    let history = pair(0..=end_of(40), 0..=end_of(40));
    assert_eq!(kept(&history, "a", keep), [end_of(30), end_of(38), end_of(39), end_of(40) - 1, end_of(40)]);
    assert_eq!(kept(&pair(1..=500, 1..=3), "a", keep), [2, 3, 499, 500]);
    // The deletion of one volume's backups does not take the other's with it.
    assert_eq!(kept(&pair([1, 30, 60], [60]), "a", keep), [1, 30, 60]);
    let nothing = Retention { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 };
    assert_eq!(kept(&pair([1, 2], [1, 2]), "a", nothing), [2]);
}

#[test]
fn the_snapshots_of_users_are_left_alone() {
    let listing = json!([
        {"id": "late", "time": "1970-01-01T00:00:05.1Z", "tags": history::tags(2, &["b".to_owned()], None)},
        {"id": "wrong clock", "time": "2090-01-01T00:00:00Z", "tags": ["run=1"]},
        {"id": "manual", "time": "1970-01-01T00:00:09Z"},
    ]);
    assert!(history::parse(&[json!({"id": "no time", "tags": ["run=3"]})], "").is_err());
    let all = history::parse(listing.as_array().unwrap(), "").unwrap();
    assert_eq!(
        all.iter().map(|it| (&*it.id, it.with.len())).collect::<Vec<_>>(),
        [("late", 1), ("wrong clock", 0)]
    );
}

#[test]
fn a_backup_is_due_after_its_interval_and_failures_back_off() {
    let content = |key: &str, hash: &str| Some((key.to_owned(), hash.to_owned()));
    let saved =
        Record { every_s: HOUR, saved_unix_s: Some(DAY), content: content("k", "h"), ..Record::default() };
    let failed = |attempts| Record { attempts, attempted_unix_s: DAY, ..saved.clone() };
    let new = Record { since_unix_s: DAY, saved_unix_s: None, ..saved.clone() };
    #[rustfmt::skip]
    let cases = [
        ("regular",         saved.clone(), None,               HOUR),
        ("new volume",      new,           None,               300),
        ("first failure",   failed(1),     None,               60),
        ("third failure",   failed(3),     None,               240),
        ("long outage",     failed(99),    None,               HOUR),
        ("unchanged store", saved.clone(), content("k", "h"),  HOUR),
        ("deployment",      saved.clone(), content("k", "h2"), 300),
        ("key rotation",    saved.clone(), content("k2", "h"), 0),
        ("clock was ahead", Record { saved_unix_s: Some(9 * DAY), ..saved.clone() }, None, 0),
    ];
    for (name, record, content, want_s) in cases {
        assert_eq!(record.due_unix_s(content.as_ref(), DAY), DAY + want_s, "{name}");
    }
}

#[test]
fn a_check_that_failed_with_the_backups_is_repeated_when_they_succeed() {
    let (error, now) = (Some("connection refused".to_owned()), Some(DAY));
    let checked = Record { saved_unix_s: now, checked_unix_s: now, pruned_unix_s: now, ..Record::default() };
    let unreadable = Record { check_error: error.clone(), prune_error: error.clone(), ..checked.clone() };
    #[rustfmt::skip]
    let cases = [
        ("outage",             Record { error: error.clone(), ..unreadable.clone() }, true),
        ("damaged repository", unreadable,                                            false),
        ("failed backup",      Record { error, ..checked },                           false),
    ];
    for (name, mut record, want) in cases {
        record.clear_failure();
        assert_eq!(
            [record.is_check_due(&Default::default(), DAY), record.is_prune_due(DAY)],
            [want; 2],
            "{name}"
        );
    }
}

#[test]
fn a_failed_check_is_repeated_soon_and_then_hourly() {
    for (check_failures, want_s) in [(0, 60), (1, 60), (3, 240), (99, HOUR)] {
        let (check_error, now) = (Some("the target does not respond".to_owned()), Some(DAY));
        let record = Record {
            saved_unix_s: now,
            checked_unix_s: now,
            check_error,
            check_failures,
            ..Record::default()
        };
        let is_due =
            [want_s - 1, want_s].map(|delay_s| record.is_check_due(&Default::default(), DAY + delay_s));
        assert_eq!(is_due, [false, true], "after {check_failures} failures");
    }
}

#[test]
fn a_named_backup_takes_the_nearest_one_of_another_service() {
    use crate::history::{Snapshot, choose_with};
    let at = |time_unix_s: u64| Snapshot { run: time_unix_s, time_unix_s, ..Snapshot::default() };
    let history = [("more".to_owned(), vec![at(HOUR + 3), at(7 * HOUR + 3)])].into();
    for (time_s, want) in [(HOUR, Some(HOUR)), (6 * HOUR, Some(HOUR)), (7 * HOUR, Some(7 * HOUR)), (0, None)]
    {
        let chosen = choose_with(&history, ("more", "more"), &at(time_s));
        assert_eq!(chosen.ok().map(|it| it.time_unix_s - 3), want, "{time_s}");
    }
}

#[test]
fn a_suspicion_outlasts_the_loss_of_its_predecessor() {
    use crate::history::Snapshot;
    let of = |run: u64, kib: u64| Snapshot {
        id: run.to_string(),
        run,
        size_bytes: Some(kib << 10),
        ..Snapshot::default()
    };
    let (all, mut record) = ([of(1, 900), of(2, 1), of(3, 2)], Record::default());
    record.observe(&[&all[0], &all[1]]);
    assert_eq!(record.check_protected(&all), Ok(()));
    record.observe(&[&all[1], &all[2]]);
    assert_eq!((record.suspicion.is_some(), record.size_bytes), (true, Some(2 << 10)));
    assert!(record.check_protected(&all[1..]).is_err_and(|error| error.contains("the backup 1 from before")));
}

#[test]
fn a_moved_volume_keeps_its_repository() {
    #[rustfmt::skip]
    let rows = [
        ("the same data",        Some("1"), "other.service", true),
        ("other data",           Some("2"), "db.service",    false),
        ("its first move",       None,      "db.service",    true),
        ("another unit's data",  None,      "other.service", false),
    ];
    for (name, data_id, user, want) in rows {
        let moved = Volume {
            stack: None,
            data_id: Some("1".into()),
            users: vec!["db.service".into()],
            ..volume("rows")
        };
        let mut record = Record { volume: (&moved).into(), saved_unix_s: Some(DAY), ..Record::default() };
        (record.data_id, record.volume.users) = (data_id.map(str::to_owned), vec![user.into()]);
        let mut groups = [crate::plan::group(&[moved], &[]).unwrap()];
        crate::plan::continue_records(&mut groups, &[("volumes/before".to_owned(), record)].into());
        assert_eq!(groups[0].items[0].repository == "volumes/before", want, "{name}");
    }
}

#[test]
fn a_volume_in_use_without_a_report_names_its_machine() {
    let new = Volume { users: vec!["shop-db".into()], copy: None, ..volume("shop_a") };
    #[rustfmt::skip]
    let cases = [
        ("new",          new.clone(),                                                                   1),
        ("reported",     Volume { copy: Some(proa_volume_model::disk::State::Present), ..new.clone() }, 0),
        ("unused",       Volume { users: Vec::new(), ..new.clone() },                                   0),
        ("machine down", Volume { available: false, ..new },                                            0),
    ];
    for (name, volume, want) in cases {
        assert_eq!(plan::unreported(&[volume]).len(), want, "{name}");
    }
}

fn volume(source: &str) -> Volume {
    let (name, machine) = (proa_volume_model::source::id("shop", source), "1".repeat(32));
    let fields = json!({
        "name": name, "source": source, "stack": "shop", "machine": machine, "users": [], "available": true,
        "deleting": false,
    });
    serde_json::from_value(fields).unwrap()
}

/// A running service with a policy in JSON, and mounts as `SOURCE:TARGET[:OPTION]`.
fn user(policy: serde_json::Value, mounts: &str) -> User {
    let mount = |text: &str| {
        let parts: Vec<String> = text.split(':').map(Into::into).collect();
        let source = MountSource::Volume { name: parts[0].clone(), create: None };
        Mount { source, target: parts[1].clone(), options: parts[2..].to_vec() }
    };
    let policy: Policy = serde_json::from_value(policy).unwrap();
    User { policy, mounts: mounts.split(' ').map(mount).collect(), unit: Some("db@1".into()) }
}

#[track_caller]
fn check(sources: &str, users: &[User], want: &str) {
    let group = plan::group(&sources.split(' ').map(volume).collect::<Vec<_>>(), users).unwrap();
    let describe = |it: &plan::Item| {
        let excluded = it.selection.excluded.iter().map(|path| format!(" -{path}"));
        let rest: String = excluded.chain(it.dumps.iter().map(|(_, path)| format!(" +{path}"))).collect();
        format!("{} {:?}{rest}", it.selection.source, it.selection.method)
    };
    assert_eq!(group.items.iter().map(describe).collect::<Vec<_>>().join(", "), want);
}

#[test]
fn no_setting_of_one_service_costs_another_its_backup() {
    let (plain, off) = (user(json!({}), "a:/a"), json!({"disabled": true}));
    check("a", &[], "a Frozen");
    check("a", &[user(off.clone(), "a:/a")], "a Excluded");
    check("a", &[user(off.clone(), "a:/a"), plain.clone()], "a Frozen");
    check("a", &[user(off.clone(), "a:/a"), User::default()], "a Frozen");
    check("a", &[user(off, "a:/a:ro")], "a Frozen");
    check("a", &[user(json!({"live": true}), "a:/a")], "a Live");
    check("a", &[user(json!({"live": true}), "a:/a"), plain], "a Frozen");
    check("/s /s/in", &[user(json!({"exclude": ["/a"]}), "/s:/a"), user(json!({}), "/s/in:/b")], "/s Frozen");
}

#[test]
fn paths_in_a_container_become_parts_of_volumes() {
    check("a b", &[user(json!({"exclude": ["/a/tmp", "/a/b"]}), "a:/a b:/a/b")], "a Frozen -tmp, b Excluded");
    check("a", &[user(json!({"exclude": ["/a/tmp"]}), "a:/a:subpath=x")], "a Frozen -x/tmp");
    check("/s /s/in", &[user(json!({"exclude": ["/b"]}), "/s:/a /s/in:/b")], "/s Frozen -in");
    let dumping =
        user(json!({"dumpFile": "/b/all.sql", "dumpReplaces": ["/a"], "live": true}), "a:/a b:/b c:/c");
    check("a b c", std::slice::from_ref(&dumping), "a Dumped, b Frozen +all.sql, c Live");
    check("a b", &[User { unit: None, ..dumping }], "a Live, b Live");
}

#[test]
fn each_volume_has_its_own_repository_and_its_name_in_another_project() {
    let item = |volume: Volume| plan::group(&[volume], &[]).unwrap().items.remove(0);
    let unpinned =
        |digit: &str| Volume { stack: None, machine: digit.repeat(32).parse().unwrap(), ..volume("shop_a") };
    let all =
        [volume("shop_a"), volume("/var/lib/proa/stacks/shop/a b"), volume("/srv/a-b"), volume("/srv/a/b")];
    let items: Vec<plan::Item> = all.into_iter().chain(["1", "2"].map(unpinned)).map(item).collect();
    let names = std::collections::BTreeSet::from_iter(items.iter().map(|it| it.repository.as_str()));
    assert!(names.len() == 6 && names.contains("volumes/shop_a"), "{names:?}");
    let rename = |it: &plan::Item| {
        name_in(
            &Record { volume: (&it.volume).into(), stack: it.volume.stack.clone(), ..Record::default() },
            "test",
        )
        .ok()
    };
    let want = [Some("test_a".to_owned()), Some("test:/var/lib/proa/stacks/test/a b".to_owned()), None];
    assert_eq!(items[..3].iter().map(rename).collect::<Vec<_>>(), want);
}

#[test]
fn a_project_includes_its_removed_volumes() {
    let record = |source: &str, is_current| Record {
        volume: (&volume(source)).into(),
        stack: Some("shop".into()),
        is_current,
        ..Record::default()
    };
    let rows = [("kept", "/srv/a", true), ("removed", "shop_a", false), ("superseded", "/srv/a", false)];
    let all = rows.map(|(path, source, is_current)| (path.to_owned(), record(source, is_current))).into();
    let selected = super::records::select(&all, "shop").unwrap();
    assert_eq!(selected.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(), ["kept", "removed"]);
}

#[test]
fn a_lost_volume_goes_to_the_machine_with_the_backups_only_if_no_other_is_suitable() {
    use super::{destination::Placer, records::Settings};
    use crate::manifest::Export;
    use proa_machine_api::inventory::Machine;
    let [lost, up @ ..] = ["1", "2", "3"].map(|it| Machine { id: it.repeat(32), ..Machine::default() });
    let export = Export {
        volume: Default::default(),
        machine: lost,
        archive: None,
        markers: Vec::new(),
        origin: None,
    };
    #[rustfmt::skip]
    let cases = [
        ("sftp:u@22222222:/srv", None,    0),
        ("22222222:/srv",        None,    1),
        ("33333333:/srv",        None,    0),
        ("22222222:/srv",        Some(1), 0),
    ];
    for (location, unsuitable, want) in cases {
        let settings = Settings { location: location.into(), ..Settings::default() };
        let unsuitable = Vec::from_iter(unsuitable.map(|index: usize| up[index].id.clone()));
        let (record, mut placer) =
            (Record { unsuitable, ..Record::default() }, Placer::new(&[], &up, Some(&settings)));
        assert_eq!(
            placer.choose(&crate::successors::destination(&export, &[]), (&export, &record), true),
            Ok(&up[want]),
            "{location}"
        );
    }
}

#[test]
fn several_replicas_are_restored_only_while_their_service_is_down() {
    let volumes = [("data", 1), ("wal", 1), ("data.2", 2)].map(|(name, slot)| {
        let volume = serde_json::json!({"name": name, "machine": "1".repeat(32), "available": true, "deleting": false,
                                        "users": ["db"], "slot": slot});
        serde_json::from_value(volume).unwrap()
    });
    let check = |names: &[&str], count| {
        crate::destination::check_replicas(names, &volumes, &[("web", 3), ("db", count)]).map(|it| it.len())
    };
    assert!(check(&["data", "data.2"], 2).unwrap_err().contains("fleetctl scale db=0"));
    assert_eq!(
        [check(&["data", "data.2"], 0), check(&["data", "wal"], 2), check(&["copy"], 2)],
        [Ok(0), Ok(1), Ok(0)]
    );
}
