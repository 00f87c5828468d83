//! Differential test: after a random history on etcd, Proa serves what etcd serves from a copy.
//!
//! `PROA_MIGRATIONS` sets the number of histories, and `PROA_SEED` the seed of the first.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use proa_test_support::etcd::{Member, wait_for};

use super::api::Api;
use super::history::{History, QUOTA_BYTES, Tally};
use super::observe::observe;
use super::start;
use super::upstream::{Upstream, copy, files};
use crate::differential::random::Random;

/// Histories mostly wait for processes and disks.
const PARALLEL_HISTORIES: usize = 4;

#[test]
fn proa_serves_what_etcd_serves_after_a_random_history() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let count = number("PROA_MIGRATIONS").unwrap_or(10);
    let clock = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let first = number("PROA_SEED").unwrap_or_else(clock);
    println!("PROA_SEED={first} PROA_MIGRATIONS={count}");
    let (next, totals, failed) = (AtomicU64::new(first), Mutex::new(Tally::new()), Mutex::new(Vec::new()));
    let work = || {
        for seed in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)) {
            if seed >= first + count {
                break;
            }
            let mut history = History::new(Random::new(!seed));
            if catch_unwind(AssertUnwindSafe(|| compare(seed, &mut history))).is_err() {
                eprintln!("--- history of seed {seed}:\n{}", history.log.join("\n"));
                failed.lock().unwrap().push(seed);
            }
            let mut totals = totals.lock().unwrap();
            history.tally.into_iter().for_each(|(kind, count)| *totals.entry(kind).or_default() += count);
        }
    };
    std::thread::scope(|scope| (0..PARALLEL_HISTORIES).for_each(|_| drop(scope.spawn(work))));
    let (totals, failed) = (totals.into_inner().unwrap(), failed.into_inner().unwrap());
    println!("{count} histories, {} refused; {totals:?}", totals.get("refused migrations").unwrap_or(&0));
    assert!(
        failed.is_empty(),
        "failed seeds, each to repeat with PROA_SEED and PROA_MIGRATIONS=1: {failed:?}"
    );
    for kind in ["succeeded", "denied", "failed", "over quota"] {
        assert!(count < 10 || totals.contains_key(kind), "no request was {kind}");
    }
}

fn compare(seed: u64, history: &mut History) {
    let (folder, mut random) = (tempfile::tempdir().unwrap(), Random::new(seed));
    let version = ["3.4", "3.5"][(seed % 2) as usize];
    let mut ours = member(folder.path(), random.once_in(2));
    let mut versions = vec![version];
    if random.once_in(4) {
        versions.insert(0, random.pick(&["3.4", version]));
    }
    for (life, version) in versions.into_iter().enumerate() {
        let enables_auth = life == 0 && !random.once_in(5);
        live(version, &ours, history, &mut random, enables_auth);
    }
    let reference = folder.path().join("copy");
    copy(&ours.data_dir, &reference);
    let mut etcd = Upstream::start(version, &ours, &[&format!("--data-dir={}", reference.display())]);
    let expected = observe(&etcd.ready(version), version);
    drop(etcd);

    let before = files(&ours.data_dir);
    let mut skipped = 0;
    let api = start(&mut ours).unwrap_or_else(|error| {
        assert!(
            history.is_ambiguous && error.contains("--snapshot-count=1"),
            "refused without need: {error}"
        );
        assert!(files(&ours.data_dir) == before, "the refusal has changed the data directory");
        history.tally.insert("refused migrations", 1);
        // The remedy that the error names. It uses a v2 index, so only v3 is compared after it.
        let mut etcd = Upstream::start(version, &ours, &["--snapshot-count=1"]);
        etcd.ready(version);
        etcd.end("-TERM");
        skipped = expected.iter().rev().take_while(|(request, _)| !request.starts_with("login")).count();
        start(&mut ours).unwrap()
    });
    let served = observe(&api, version);
    for ((request, served), (_, expected)) in served.iter().zip(&expected[..expected.len() - skipped]) {
        let texts = || format!("Proa {:.3000}\netcd {:.3000}", served.to_string(), expected.to_string());
        assert!(served == expected, "seed {seed}, {request}:\n{}", texts());
    }
    assert!(skipped > 0 || served.len() == expected.len());
}

/// JWTs carry the auth revision of their login, so requests with them can be stale.
fn member(folder: &Path, uses_jwt: bool) -> Member {
    let mut member = super::member(folder);
    if uses_jwt {
        let key = folder.join("jwt.key");
        std::fs::write(&key, "a shared secret for signing test tokens").unwrap();
        member.add_flags(&[&format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=1h", key.display())]);
    }
    member
}

/// One run of etcd, from its start to a signal.
fn live(version: &str, member: &Member, history: &mut History, random: &mut Random, enables_auth: bool) {
    let flags = [
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
        format!("--snapshot-count={}", random.pick(&[7, 40, 100_000, 100_000])),
        // With rare commits, a kill leaves much that only the WAL has.
        format!("--backend-batch-interval={}", random.pick(&["100ms", "1h", "1h"])),
    ];
    let (zone, signal) = (random.pick(&[0, -300, -210, 345, 840]), random.pick(&["-TERM", "-KILL", "-KILL"]));
    history.log.push(format!("etcd {version} {flags:?}, zone {zone}, until {signal}"));
    let mut etcd = Upstream::start_in_zone(version, member, &flags.each_ref().map(String::as_str), zone);
    let api = etcd.ready(version);
    if enables_auth {
        history.run(&api, 0, 10);
        history.enable_auth(&api);
    }
    history.run(&api, 10, 90);
    if random.once_in(3) {
        return end_while_writing(&mut etcd, api.log_in("root", "root").as_deref(), signal);
    }
    drop(api);
    etcd.end(signal);
}

/// Leaves entries that are logged but not yet committed or applied.
fn end_while_writing(etcd: &mut Upstream, token: Option<&str>, signal: &str) {
    let (url, responses) = (etcd.url.clone(), AtomicU64::new(0));
    let write = |uses_v2: bool| {
        let api = Api::new(&url);
        for number in 0..40 {
            let status = match uses_v2 {
                true => api.v2(None, "POST", &format!("keys/d/late?value={number}"), "").status,
                false => api.put(token, "late", &number.to_string()),
            };
            responses.fetch_add(1, Ordering::Relaxed);
            if status == 0 {
                break;
            }
        }
    };
    std::thread::scope(|scope| {
        let _writers = [true, false].map(|uses_v2| scope.spawn(move || write(uses_v2)));
        wait_for("the first writes", || (responses.load(Ordering::Relaxed) >= 2).then_some(()));
        etcd.end(signal);
    });
}
