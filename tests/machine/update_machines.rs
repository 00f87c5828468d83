//! Updates of one machine, on the image that users get: it takes a release and keeps it,
//! takes a bad one and gives it back, and does not take that one again.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build), `PROA_BIN` the binary whose
//! commands serve and ask, `PROA_BAD_RELEASES` the bad releases to try, by the names
//! of tests/releases (or `kernels`, `userlands` or `all`).

use proa_test_support::machines::{Bench, Seen, bad_releases, version};
use proa_test_support::prerequisites::{has_image, image_dir};

/// Whether the only machine of the table is so.
fn is(seen: &[Seen], version: &str, status: &str) -> bool {
    matches!(seen, [machine] if machine.version == version && machine.status == status)
}

#[test]
fn a_bad_release_is_rolled_back_and_not_tried_again() {
    update_and_roll_back("init-crash");
}

#[test]
#[ignore = "long: make nightly STAGES=bad-releases"]
fn a_good_release_stays_and_a_bad_kernel_is_rolled_back() {
    update_and_roll_back("kernels");
}

#[test]
#[ignore = "long: make nightly STAGES=bad-releases"]
fn a_good_release_stays_and_a_bad_userland_is_rolled_back() {
    update_and_roll_back("userlands");
}

/// Publishes a good release, and then each bad one of `group`.
fn update_and_roll_back(group: &str) {
    if !has_image() {
        return;
    }
    let bench = Bench::boot(1, |_, _| {});
    bench.wait_for_table("the machine asks for updates", |seen| seen.len() == 1);
    let good = version(1);
    bench.publisher.publish(&image_dir(), &good, Some("kernel-other"));
    bench.note(&format!("release {good} is published, with another kernel"));
    bench.wait_for_table("it runs that and finds it good", |seen| is(seen, &good, "complete"));
    assert_eq!(bench.starts(0, 'A'), 1);

    for (number, name) in bad_releases(group).into_iter().enumerate() {
        assert_rollback(&bench, name, &version(number + 2));
    }
}

/// Publishes the bad release `name` to a machine that runs slot B.
fn assert_rollback(bench: &Bench, name: &str, version: &str) {
    let starts = || ['B', 'A'].map(|slot| bench.starts(0, slot));
    let (before, good) = (starts(), bench.seen().remove(0).version);
    bench.publisher.publish(&image_dir(), version, Some(name));
    bench.note(&format!("release {version} is published: {name}"));
    let failed = || bench.publisher.omahactl(&["failed", "list", "--no-legend"]);
    bench.wait_for_table(&format!("it is back on {good} and says why"), |seen| {
        seen[0].version == good && failed().contains(version)
    });
    bench.note(failed().lines().find(|line| line.contains(version)).unwrap());
    let halted = bench.publisher.omahactl(&["group", "list", "--no-legend"]);
    assert!(halted.contains("halted"), "{halted}");
    // The server offers it to nobody, and the machine would not take it.
    let after = starts();
    assert_eq!(after[0] - before[0], 1, "back within two starts");
    assert!(after[1] - before[1] <= 1, "the bad release was started {} times", after[1] - before[1]);
    bench.publisher.omahactl(&["group", "clear", "stable"]);
}
