//! A cluster in namespaces follows a feed on an HTTPS server. Its machines have no slots, so a release has arrived
//! once the channel points to it and every machine can serve its payload.

mod story;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use proa_base::utc::now_unix_s;
use proa_release::feed::{self, Addition, Changes};
use proa_release::{key_folder, keys, metadata, payload, seal};
use proa_test_support::namespaces::GATEWAY;
use proa_test_support::updater::{APP, system};
use proa_test_support::{operator::Operator, page::script, pki::Ca, publisher::tool};
use proa_update_model::omaha::PROA_APP;

use crate::operations::outages;
use crate::site::{LAN, Site};

const DAY_S: u64 = 86_400;
const URL: &str = "https://10.99.0.254/public/";
const STATUS: &str = "proactl update status";
const CHANNEL: &str = "omahactl channel list --no-legend";

/// Keys and releases in a directory, and their feed in its `public`.
struct Publisher(PathBuf);

impl Publisher {
    /// `1.0` is the version that the machines run.
    fn new(home: &Path) -> Self {
        key_folder::generate(&home.join("build/keys")).unwrap();
        let publisher = Self(home.to_owned());
        publisher.build("1.0");
        publisher
    }

    /// Builds a release with a delta from `1.0`.
    fn build(&self, version: &str) -> PathBuf {
        let (keys, directory, first) = (self.0.join("build/keys"), self.0.join(version), self.0.join("1.0"));
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join("slot");
        fs::write(&path, system(1 << 18, 1)).unwrap();
        seal::seal(&path, &version.parse().unwrap()).unwrap();
        let key = keys::PayloadKey::read(&keys.join("payload-key.pem")).unwrap();
        let [new, old] = [&directory, &first].map(|it| seal::Slot::read(&it.join("slot")).unwrap());
        let kinds =
            [("full", None), ("delta", Some(&old))].into_iter().take(if directory == first { 1 } else { 2 });
        let payloads = Vec::from_iter(kinds.map(|(kind, old)| {
            let path = directory.join(format!("{kind}-{version}.payload"));
            fs::write(&path, payload::make(&new, old, &key, 1).unwrap()).unwrap();
            path
        }));
        let origins = vec![first.join("release.json"); payloads.len() - 1];
        let (app, version, minimum) = (APP.into(), version.parse().unwrap(), "0".parse().unwrap());
        let wanted = metadata::Wanted {
            app,
            version,
            expires_unix_s: u32::MAX.into(),
            minimum,
            slot: &path,
            payloads,
            origins,
        };
        let (key, trusted) =
            (keys::release_key(&keys.join("release.pk8")), metadata::read_key_set(&keys.join("keys.json")));
        let json = metadata::sign(
            &metadata::release(wanted).unwrap(),
            &[key.unwrap()],
            Vec::new(),
            &trusted.unwrap(),
        );
        fs::write(directory.join("release.json"), json.unwrap()).unwrap();
        directory
    }

    fn sign(&self, output: &str, add: Option<Addition>, now_unix_s: u64, lifetime_s: u64) -> String {
        let changes = Changes { add, withdraw: Vec::new(), now_unix_s, lifetime_s };
        feed::write(&self.0.join(output), &self.0.join("build/keys"), &changes)
            .unwrap()
            .keys
            .fingerprint()
            .to_string()
    }

    /// Returns the keys' fingerprint.
    fn publish(&self, version: &str, is_security: bool, age_days: u64) -> String {
        let (channel, architecture, directory) =
            ("stable".into(), std::env::consts::ARCH.into(), self.build(version));
        let add =
            Addition { directory, channel, architecture, is_security, fixes: Vec::new(), files: Vec::new() };
        self.sign("public", Some(add), now_unix_s() - age_days * DAY_S, 14 * DAY_S)
    }
}

struct WebServer(Child);

impl WebServer {
    fn start(directory: &Path, ca: &Ca) -> Self {
        let (files, mut server) = (ca.sign_hosts(&[GATEWAY], "web", 1), Command::new("python3"));
        server.arg(fs::canonicalize("tests/machine/feed/server.py").unwrap()).arg(GATEWAY);
        Self(server.args([files.certificate, files.key]).current_dir(directory).spawn().unwrap())
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Boots three machines from an "image" with the publisher's keys and feed, as `proactl init FLAGS` sets them up.
fn start(flags: &str) -> Option<(Site, Publisher, WebServer)> {
    let mut site = Site::with_registry()?;
    let home = site.operator.home.clone();
    let (publisher, ca) = (Publisher::new(&home), Ca::new(&home, "ca"));
    let server = WebServer::start(&home, &ca);
    publisher.publish("2.0", false, 0);
    for number in 1..=3 {
        site.operator.run(&format!(
            "root='{}'; mkdir -p \"$root\"/usr/{{lib,share/proa}}; cp build/keys/keys.json \"$root/usr/share/proa\"
             cp '{}' \"$root/usr/share/proa/ca.pem\"; cd \"$root/usr\"; echo {URL} >share/proa/feed
             date -d '-50 days' +%s >share/proa/packages-date; printf 'ID=proa\\nIMAGE_VERSION=1.0\\n' >lib/os-release",
            site.place.path(&format!("machine{number}/files")).display(),
            ca.path().display()
        ));
    }
    let initial = site
        .operator
        .run(&format!("proactl init new {flags} >/dev/null; grep -o 'feed[.][a-z=-]*' new/user-data || :"));
    site.operator.run("proa-key generate >key.txt");
    let parameters = format!("{LAN} {initial} feed.interval=1s update.ca-file=/usr/share/proa/ca.pem");
    site.boot_three(1, &parameters, Some("key.txt"));
    site.operator.run("proactl context use test");
    site.wait_until_healthy();
    Some((site, publisher, server))
}

fn payloads_served(operator: &Operator) -> String {
    operator.run("sed -n 's/.*[/]\\(.*\\).payload/\\1/p' served | xargs")
}

#[test]
fn a_new_cluster_follows_its_images_feed_and_refuses_bad_ones() {
    let Some((site, publisher, _server)) = &start("") else { return };
    let operator = &site.operator;
    operator.wait_for(STATUS, &["2.0 on stable", "because it has no security fixes", "50 days"]);
    operator.expect_error("proactl doctor", "[old-release]");

    bad_feeds_install_nothing(operator, publisher);
    operator.wait_for(CHANNEL, &["stable\t2.1"]);
    operator.wait_for(STATUS, &["2.1 on stable, security", "offered to the machines", "openssl 3.5.10-1"]);
    let download =
        "proactl exec --all curl -sfo /dev/null 127.0.0.1:2388/packages/delta-2.1.payload && echo all";
    operator.wait_for(download, &["all"]);
    assert_eq!(payloads_served(operator), "delta-2.1");

    // The records with which the update server halts a rollout.
    let (failure, prefix) =
        (r#""version":"2.1","reason":"no boot","machine":"m","unix_s":1"#, "etcdctl put /proa/omaha");
    operator.run(&format!(
        r#"{prefix}/failed/{PROA_APP}/2.1 '{{{failure},"error_code":1,"group":"stable"}}'
           {prefix}/rollouts/{PROA_APP}/stable '{{"halt":{{{failure}}}}}'"#
    ));
    operator.wait_for(STATUS, &["has failed, and is not tried again", "halted: no boot"]);
    publisher.publish("2.2", true, 8);
    operator.wait_for(STATUS, &["0 of 3 machines run 2.2\n"]);
    operator.wait_for("proactl doctor", &["[overdue-security-update]"]);
    if let Some((browser, _server)) = &outages::start(operator) {
        let claims = ["no problems", "No problems found", "No release has been", "completed"];
        outages::check(browser, "os-rollout", || browser.wait_for_text("overdue-security"), &claims, false);
        assert!(outages::visit(browser, "os-rollout", "updates").contains("updating"));
    }

    // A machine that cannot apply the delta asks for the full payload.
    let instance = format!(
        r#""version":"1.0","refusal":"the payload of 2.2 is not available on any server","last_seen_unix_s":{}"#,
        u32::MAX
    );
    operator.run(&format!("{prefix}/instances/{PROA_APP}/m '{{{instance}}}'"));
    operator.wait_for("omahactl release list --json", &["full-2.2.payload"]);
    publisher.publish("2.3", false, 2);
    operator.wait_for("echo kept $(omahactl release list --no-legend | cut -f 1).", &["kept 2.2 2.3."]);
    operator.run("omahactl channel set stable 2.2");
    operator.wait_for(STATUS, &["was taken off the channel", "machines run 2.2"]);
    // The machines that take turns copy a payload from each other.
    assert_eq!(payloads_served(operator), "delta-2.1 delta-2.2 full-2.2 delta-2.3");

    publisher.publish("2.5", true, 0);
    operator.wait_for(CHANNEL, &["stable\t2.5"]);
    operator.run("proa-release feed --keys build/keys --withdraw 2.5 public");
    operator.wait_for(&format!("echo offers=$({CHANNEL} | grep -c 2.5)"), &["offers=0"]);
    // The next publisher's release is lower than this one.
    publisher.publish("4.0", true, 0);
    operator.wait_for(CHANNEL, &["stable\t4.0"]);
    another_publisher_needs_its_fingerprint(site);
}

/// Each feed lists the security release 2.1. The good one is served last.
fn bad_feeds_install_nothing(operator: &Operator, publisher: &Publisher) {
    fs::rename(publisher.build("2.1"), operator.home.join("build/dist")).unwrap();
    let typed = script("docs/publishing.md", "--security", &[(" public", " next")]);
    let tool = fs::canonicalize(tool().get_program()).unwrap();
    operator.run(&format!("cp -r public next; ln -s '{}' bin/proa-release; {typed}", tool.display()));
    operator.run(
        "cp -n next/release-* next/*.payload public; cp -r next expired; cp -r next future; cp -r next stale",
    );
    let now = now_unix_s();
    publisher.sign("expired", None, now - 2 * DAY_S, DAY_S);
    publisher.sign("future", None, now + DAY_S, DAY_S);
    Publisher::new(&operator.home.join("other")).publish("2.1", true, 0);
    // Signed after that one, without its release, so that 2.1 then counts as replayed.
    operator.run("cp -r next newer; proa-release feed --keys build/keys --withdraw 2.1 newer; proa-release feed --keys build/keys next; proa-release feed --keys build/keys next");
    #[rustfmt::skip]
    let cases = [
        ("cp expired/feed.json new.json",                  "the feed expired on"),
        ("cp future/feed.json new.json",                   "clock is behind"),
        ("head -c 900 next/feed.json >new.json",           "truncated after 900 bytes"),
        ("truncate -s 2M new.json",                        "is larger than 1048576 bytes"),
        ("cp other/public/feed.json new.json",             "not signed by a key that this cluster trusts"),
        ("echo '<html>Log in</html>' >new.json",           "is a web page"),
        ("cp newer/feed.json new.json",                    "Last check: ok"),
        ("cp stale/feed.json new.json",                    "it is replayed"),
        ("echo http://10.99.0.254 >redirect; rm public/delta-2.1.payload; cp stale/feed.json new.json", "which is not HTTPS"),
        ("rm redirect; cp next/feed.json new.json",        "delta-2.1.payload responded with 404"),
        ("head -c 99 next/delta-2.1.payload >public/delta-2.1.payload.bad; mv public/delta-2.1.payload{.bad,}; cp next/feed.json new.json", "does not match the metadata"),
    ];
    for (change, message) in cases {
        operator.run(&format!("{change}; mv new.json public/feed.json"));
        operator.wait_for(STATUS, &[message]);
        assert_eq!(operator.run("omahactl release list --no-legend"), "", "{change}");
    }
    operator.expect_error("proactl doctor", "[failed-update-feed]");
    operator.run("mv public/delta-2.1.payload bad");
    operator.wait_for(STATUS, &["responded with 404"]);
    operator.run("rm served; cp next/delta-2.1.payload good; mv good public/delta-2.1.payload");
}

fn another_publisher_needs_its_fingerprint(Site { operator, machines, .. }: &Site) {
    let fingerprint = Publisher(operator.home.join("other")).publish("3.0", true, 0);
    let url = "https://10.99.0.254/other/public/";
    let follow =
        script("docs/update-feed.md", "update follow", &[("https://updates.example.com/proa/", url)]);
    let follow = follow.trim();
    operator.expect_error("proactl update publish --dry-run other/3.0", "not signed by any trusted key");
    operator.expect(&format!("{follow} --dry-run"), &format!("{fingerprint}\nThese are ANOTHER PUBLISHER'S"));
    operator.expect_error(&format!("{follow} --yes"), "pass it with --fingerprint");
    operator.expect_error(&format!("{follow} --yes --fingerprint 00"), "not 00");
    operator.run(&format!("{follow} --yes --fingerprint {fingerprint}"));
    operator.wait_for(CHANNEL, &["stable\t3.0"]);
    operator.run("proactl update publish --yes --no-wait other/3.0");
    let keys = machines[2]
        .ask("curl -sd '' 127.0.0.1:2388/v1/update/; cat /var/lib/update_engine/adopted-keys.json");
    assert!(keys.contains(&fingerprint), "{keys}");
    operator.expect(&format!("proactl update follow off --yes; {STATUS}"), "Feed: off");
}

#[test]
fn an_existing_cluster_follows_on_request_and_a_power_cut_only_delays_the_download() {
    let Some((mut site, publisher, _server)) = start("--no-follow") else { return };
    site.operator.run("touch stall");
    publisher.publish("2.1", true, 0);
    site.operator.expect_error("proactl doctor", "[no-update-feed]");
    site.operator.expect("proactl update follow image --yes", "already trusts these keys");
    let address = site.operator.wait_for("cat stalled", &["10.99.0."]);
    site.machines.iter_mut().find(|it| it.address() == address).unwrap().power_cut();
    site.operator.run("rm stall");
    site.operator.wait_for(CHANNEL, &["stable\t2.1"]);
    assert_eq!(payloads_served(&site.operator), "delta-2.1");
}
