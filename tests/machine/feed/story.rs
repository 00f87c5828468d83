//! Debian's fixes on their way to virtual machines, with no command to the cluster.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::publisher::{make_slot, tool};
use proa_test_support::{operator::Operator, page::script, pki::Ca, place::said, traffic, wait};

use super::{STATUS, URL, WebServer, payloads_served};
use crate::unattended::site::Site;

const FILE: &str = "10.99.0.100:8080/static.txt";
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(1800);
/// The defaults, in minutes and hours, would only make the test wait.
const INTERVALS: &str = "--set feed.interval=30s --set update.poll-interval=20s --set update.good-after=5s \
                         --set update.lock-interval=5s";
const LEVELS: &str = "PROA_DOWNLOAD_LEVEL=1 PROA_SLOT_LEVEL=3 PROA_PAYLOAD_LEVEL=3";
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/libcrypto.so.3";

fn absolute(path: impl AsRef<Path>) -> String {
    fs::canonicalize(path).unwrap().display().to_string()
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", said(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The second half of the story on one machine: the check that a rebuild runs.
#[test]
fn a_machine_with_the_demo_installs_a_security_release_by_itself() {
    if !has_image() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let (operator, image) = (Operator::new(home.path()), absolute(image_dir()));
    make_slot(&image_dir(), "999.0", None, &home.path().join("slot"));
    let (release, buildroot) = (absolute(tool().get_program()), absolute("buildroot"));
    operator.run(&format!(
        "cp -r '{buildroot}' .; mkdir build; cp '{image}'/{{slot,release-info}} build
         export PROA_RELEASE='{release}' PROA_KEYS='{image}/keys' PROA_PAYLOAD_LEVEL=1
         buildroot/release.sh; mv slot build; echo VERSION=999.0 >build/release-info; buildroot/release.sh
         $PROA_RELEASE feed --keys $PROA_KEYS --add build/releases/999.0 --security public
         rm public/proa-999.0.payload"
    ));
    let mut check = Command::new(Path::new(&release).with_file_name("proa-qemu"));
    check.args(["check", "--image", &image, "--to", "999.0", "--feed"]).arg(home.path().join("public"));
    let printed = output(&mut check);
    println!("{printed}");
    assert!(printed.contains("1 of 1 machines run 999.0"));
}

#[test]
#[ignore = "long: make nightly STAGES=security-fix"]
fn a_broken_package_stops_and_a_fix_reaches_three_machines_without_a_failed_request() {
    if !has_image() {
        return;
    }
    let (archive, image) = (absolute("tests/package/archive.sh"), absolute(image_dir()));
    let mirror = output(Command::new(&archive).args(["mirror", &format!("{image}/packages.list")]));
    let Some(site) = Site::start(&format!("--set network.floating-ip=10.99.0.100 {INTERVALS}")) else {
        return;
    };
    let operator = &site.operator;
    let ca = Ca::new(&operator.home, "ca");
    let _server = WebServer::start(&operator.home, &ca);
    publish_first_release(operator, &image);
    let certificate = fs::read_to_string(ca.path()).unwrap();
    operator.write("ca.yaml", &format!("ca_certs:\n  trusted: [{certificate:?}]\n"));
    operator.run(&format!(
        "cat ca.yaml >>prod/user-data; echo static >demo/www/static.txt
         printf 'deb [trusted=yes] copy:%s main\\n' '{mirror} trixie' \"$HOME/security trixie-security\" >sources.list"
    ));
    let _machines = [1, 2, 3].map(|number| site.boot_cloud_image(number));
    site.run_application();
    let _journals = site.journals_on_failure(3);
    operator.wait_for(STATUS, &[URL, "Last check: ok"]);
    operator.wait_for(&format!("curl -sm 20 {FILE}"), &["static"]);

    let ((), requests) = traffic::record_every(Duration::from_secs(1), usize::MAX, &[FILE], || {
        operator.run(&format!(
            "'{archive}' fix '{mirror}' $HOME/security 1 broken; cp public/feed.json before.json"
        ));
        operator.expect_error(&timer_command(), "1.0.0.1 was not published and is kept in");
        operator.run("cmp public/feed.json before.json");
        operator
            .run("proa/bin/proa-release feed --keys keys --add .cache/proa/rebuild/dist --security public");
        wait_for_status(operator, "halted");
        operator.expect(STATUS, "0 of 3 machines run 1.0.0.1");
        assert_eq!(operator.run("omahactl failed list --no-legend").lines().count(), 1);

        operator.run(&format!("'{archive}' fix '{mirror}' $HOME/security 2"));
        let printed = operator.run(&timer_command());
        println!("{printed}");
        assert!(
            printed.contains("updating a machine from 1.0.0 in QEMU") && printed.contains("added 1.0.0.2")
        );
        wait_for_status(operator, "3 of 3 machines run 1.0.0.2");
    });
    traffic::assert_no_failures("three releases", &requests);
    let tails = operator.run(&format!("proactl exec --all tail -c 5 {LIBRARY}"));
    assert_eq!(tails.matches("fix2").count(), 3, "{tails}");
    let date = "usr/share/proa/packages-date";
    operator.run(&format!(
        "test $(proactl exec --all cat /{date} | sed -n '1s/.* //p') -ge $(cat checkout/build/root/{date})"
    ));
    assert_eq!(payloads_served(operator), "proa-1.0.0.1-from-1.0.0 proa-1.0.0.2-from-1.0.0");
    let size = |name: &str| fs::metadata(operator.home.join(format!("public/{name}.payload"))).unwrap().len();
    let (delta, full) = (size("proa-1.0.0.2-from-1.0.0"), size("proa-1.0.0.2"));
    println!("{} requests; the cluster downloaded {delta} of {full} bytes", requests.len());
    assert!(delta * 100 <= full * 15);
}

/// Builds 1.0.0 with the feed's URL, starts the feed, and unpacks the package as `proa`.
fn publish_first_release(operator: &Operator, image: &str) {
    output(Command::new("tests/package/checkout.sh").arg(operator.home.join("checkout")));
    let cache = output(Command::new("bash").args(["-c", ". buildroot/cache.sh; echo \"$cache_root\""]));
    let release = absolute(tool().get_program());
    let add = script(
        "docs/publishing.md",
        "make dist",
        &[("make dist", ""), ("build/keys", "../keys"), ("~/proa/public", "../public")],
    );
    operator.run(&format!(
        "export {LEVELS} PROA_RELEASE='{release}' PROA_CACHE='{cache}' PROA_KEYS=$HOME/keys PROA_VERSION=1.0.0
         export PROA_LINKED='{image}/linked' PROA_PACKAGES='{image}/packages.list' PATH=${{PROA_RELEASE%/*}}:$PATH
         cp -rL '{image}/keys' keys; rm keys/root.pk8; cd checkout
         buildroot/publisher.sh set ../keys {URL}
         buildroot/image.sh ${{PROA_RELEASE%/*}}/proa
         buildroot/media.sh & buildroot/package.sh ${{PROA_RELEASE%/*}}; buildroot/release.sh; wait $!
         mkdir build/dist; cp -t build/dist build/{{proa.tar.zst,packages.list}} build/releases/1.0.0/*; {add}
         cd; ln -sfn checkout/build/media media; tar -xf checkout/build/proa.tar.zst"
    ));
}

/// The command of the package's timer. The machines share the host's cores with it, and have priority.
fn timer_command() -> String {
    let unit = fs::read_to_string("buildroot/package/proa-rebuild@.service").unwrap();
    let command = unit.lines().find_map(|it| it.strip_prefix("ExecStart=/usr/lib/")).unwrap();
    format!(
        "export {LEVELS} PROA_KEYS=keys PROA_PUBLIC=public PROA_APT_SOURCES=$HOME/sources.list PROA_ACCEL=tcg
         ip link set lo up; nice -n 5 {command}"
    )
}

fn wait_for_status(operator: &Operator, text: &str) {
    // Each request is expensive for emulated machines.
    wait::until(ROLLOUT_TIMEOUT, Duration::from_secs(15), text, || operator.attempt(STATUS).1.contains(text));
    operator.run(STATUS);
}
