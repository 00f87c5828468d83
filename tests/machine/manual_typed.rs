//! The commands of the manual as they stand there, typed at the console of a machine.
//!
//! Those that need another place are typed by other tests. They are listed, so that no command of the
//! manual is forgotten.
//! `PROA_IMAGE_DIR` names the folder of the image (build).

use std::{collections::BTreeMap, fs, process::Command, time::Instant};

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, stick};
use proa_test_support::page::{Page, pages, script};

/// One thing that is done, in this order.
enum Step {
    /// What the reader of the next block has done before.
    Given(&'static str),
    /// The block of this page in which these words are; with others where the reader fills something in.
    Typed(&'static str, &'static str, &'static [(&'static str, &'static str)]),
    /// The blocks of this page with these words are typed by this file, which asks for them by the last words.
    By(&'static str, &'static str, &'static str, &'static str),
}

use Step::{By, Given, Typed};
use proa_test_support::etcd;
use proa_test_support::prerequisites::{has_image, image_dir};

const READY: &str =
    "until etcdctl put ready yes; do sleep 1; done; until fleetctl list-machines; do sleep 1; done";

/// Where its image came from, a registry, is out of reach.
const WEB_SERVER: &str = "tar -c -C / usr/bin/busybox | \
    docker import --change 'STOPSIGNAL KILL' --change 'CMD [\"/usr/bin/busybox\",\"httpd\",\"-f\",\"-h\",\"/usr\"]' - docker.io/library/nginx";
const SERVES: &str = "until curl -sf -m 5 -o /dev/null http://127.0.0.1/bin/busybox; do sleep 1; done";

/// The machine as a host of another etcd, which is on the second disk.
const OTHER_ETCD: &str = "systemctl stop locksmithd fleetd etcd; mv /var/lib/etcd /var/lib/etcd.ours; \
    mkdir /run/over /run/work; \
    mount -t overlay -o lowerdir=/usr/bin,upperdir=/run/over,workdir=/run/work overlay /usr/bin; \
    cp /usr/bin/proa proa; rm /usr/bin/etcd; tar -x -C /usr/bin -f /dev/vdb etcd; \
    printf '[Service]\nType=notify\nExecStart=/usr/bin/etcd --data-dir /var/lib/etcd\n' > /run/systemd/system/etcd.service; \
    systemctl daemon-reload; systemctl start etcd; etcdctl put greeting 'from another etcd'";
const IS_TAKEN_OVER: &str = "until etcdctl get greeting | grep another; do sleep 1; done";
const OWN_ETCD: &str = "while kill $(cat pid) 2>/dev/null; do sleep 1; done; umount -l /usr/bin; rm /run/systemd/system/etcd.service; \
    systemctl daemon-reload; rm -r /var/lib/etcd; mv /var/lib/etcd.ours /var/lib/etcd; \
    systemctl start etcd fleetd locksmithd";

#[rustfmt::skip]
const STEPS: &[Step] = &[
    Given(READY),
    Typed("docs/networks.md", "vi /boot/cmdline.txt", &[
        ("vi /boot/cmdline.txt", "echo ip=10.0.0.11::10.0.0.1:255.255.255.0::eth0:off:10.0.0.2 >> /boot/cmdline.txt"),
    ]),
    Given("ip -4 address show eth0 | grep 10.0.0.11/24; until fleetctl list-machines | grep 10.0.0.11; do sleep 1; done"),
    // It goes on until it is ended.
    Typed("docs/store.md", "etcdctl put greeting", &[("--prefix config/", "--prefix config/ & sleep 3; kill $!")]),
    Typed("docs/store.md", "member add", &[]),
    Typed("docs/store.md", "member remove", &[("ID", "$(etcdctl member list | grep 10.0.0.14 | cut -d , -f 1)")]),

    Given(OTHER_ETCD),
    Typed("docs/from-etcd.md", "etcd.original", &[]),
    Given(IS_TAKEN_OVER),
    Given("systemctl stop etcd; cp /var/lib/etcd/member.before-proa/snap/db db"),
    Typed("docs/from-etcd.md", "--skip-hash-check", &[]),
    Given("ls /var/lib/proa-etcd/identity"),
    // It goes on, too.
    Typed("docs/store.md", "--name m1", &[("--advertise-client-urls http://10.0.0.11:2379", "--advertise-client-urls http://10.0.0.11:2379 2>/run/m1.log & echo $! > pid")]),
    Given("until etcdctl --endpoints http://10.0.0.11:2379 get greeting | grep another; do sleep 1; done"),
    Given(OWN_ETCD),
    Given(READY),

    Typed("docs/getting-started.md", "list-machines", &[]),
    Typed("docs/getting-started.md", "fleetctl start", &[]),
    Typed("docs/getting-started.md", "fleetctl journal", &[]),
    Typed("docs/getting-started.md", "etcdctl put", &[]),
    Typed("docs/getting-started.md", "fleetctl destroy", &[]),

    Given(WEB_SERVER),
    Typed("docs/units.md", "docker run", &[]),
    Given(SERVES),
    Typed("docs/units.md", "hello.service", &[]),
    Typed("docs/troubleshooting.md", "fleetctl list-unit-files", &[]),
    Given("fleetctl destroy web.service"),
    Typed("docs/units.md", "web.container", &[]),
    Given(SERVES),
    Given("fleetctl destroy web.service"),
    Typed("docs/commands.md", "fleetctl --help", &[]),
    Typed("docs/commands.md", "jq -r", &[]),

    Typed("docs/security.md", "proa-key generate", &[("proa-key generate", "proa-key generate > key")]),
    Typed("docs/console.md",  "printf KEY,open", &[("KEY", "$(cat key)")]),
    Typed("docs/console.md",  "printf KEY |", &[("KEY", "$(cat key)")]),
    Given(READY),
    Given("proa-key issue --name you --role operator > you.key"),
    Typed("docs/units.md", "export FLEETCTL_ENDPOINT", &[("you.key", "you.key; fleetctl list-units")]),
    Typed("docs/security.md", "--name anna", &[]),
    Typed("docs/security.md", "--identity anna.key", &[]),
    Given("proa-key ca > ca.pem"),
    Typed("docs/security.md", "--cacert ca.pem", &[]),

    Typed("docs/console.md",  "snapshot save", &[]),
    Typed("docs/console.md",  "stop locksmithd", &[]),
    Given("until etcdctl get greeting | grep hello; do sleep 1; done"),
    Typed("docs/troubleshooting.md", "df -h", &[]),
    // Who types them is asked for the passwords.
    Typed("docs/security.md", "etcdctl user add root", &[("add root\n", "add root:secret\n"), ("add anna\n", "add anna:secret\n")]),
    Given("etcdctl --user root:secret auth disable; proa-key generate > new"),
    Typed("docs/console.md",  "printf OLD,NEW", &[("OLD", "$(cat key)"), ("NEW", "$(cat new)")]),
    Given(READY),
    // Of three machines that restore a snapshot, two never come.
    Given("systemctl stop locksmithd fleetd etcd; rm -r /var/lib/etcd"),
    Typed("docs/console.md",  "--name m1", &[]),
    // Ctrl-C.
    Typed("docs/console.md",  "--force-new-cluster", &[("etcd --force-new-cluster", "timeout --foreground -s INT 15 etcd --force-new-cluster || true")]),
    Given("until etcdctl get greeting | grep hello; do sleep 1; done"),
    Typed("docs/console.md",  "stop etcd\nmv", &[]),
    Given(READY),
    Typed("docs/networks.md", "hwclock", &[]),
    Typed("docs/troubleshooting.md", "slotctl --disk", &[("/dev/nvme0n1", "/dev/vda")]),

    By("README.md",         "make run",               "tests/package/readme.sh",   "README.md"),
    By("docs/getting-started.md", "make run",         "tests/package/readme.sh",   "README.md"),
    By("docs/getting-started.md", "fleetctl up",      "tests/machine/demo.rs",     "\"fleetctl up\""),
    By("docs/getting-started.md", "fleetctl exec",    "tests/machine/demo.rs",     "\"fleetctl exec\""),
    By("docs/install.md",   "dd if=",                 "tests/machine/install.rs",          "\"dd if=\""),
    By("docs/install.md",   "proa-install --cmdline", "tests/machine/install.rs",          "\"proa-install --cmdline\""),
    By("docs/install.md",   "/mnt/cmdline.txt",       "tests/machine/install.rs",          "\"/mnt/cmdline.txt\""),
    By("docs/operations.md", "context add", "tests/machine/operations/namespaces.rs", "context add"),
    By("docs/operations.md", "config set", "tests/machine/operations/tasks.rs", "config set"),
    By("docs/security.md", "auth enable --key-file", "tests/machine/operations/recovery.rs", "auth enable --key-file"),
    By("docs/security.md", "key rotate", "tests/machine/operations/recovery.rs", "key rotate"),
    By("docs/recovery.md", "backup save", "tests/machine/operations/namespaces.rs", "backup save"),
    By("docs/recovery.md", "proactl restore", "tests/machine/operations/namespaces.rs", "proactl restore"),
    By("docs/recovery.md", "store recover", "tests/machine/operations/recovery.rs", "store recover"),
    By("docs/updates.md", "update publish", "tests/machine/operations/qemu.rs", "update publish"),
    By("docs/package.md",   "",                       "tests/package/typed.sh",    "docs/package.md"),
    By("docs/store.md",     "member promote",         "tests/store/members.rs",     "\"member promote\""),
    By("docs/updates.md",   "-rollback",              "tests/machine/install.rs",          "\"-rollback\""),
    By("docs/updates.md",   "-update_to",             "tests/update/bus.rs",       "\"-update_to=0.1.0\""),
    By("docs/updates.md",   "omahactl group add",     "tests/update/omaha.rs",            "\"omahactl group add canary\""),
    By("docs/updates.md",   "omahactl failed clear",  "tests/update/again.rs",     "\"omahactl failed clear\""),
    By("docs/updates.md",   "locksmithctl set-max",   "tests/update/reboot_lock.rs",      "\"locksmithctl set-max 2\""),
    By("docs/updates.md",   "make release",           "tests/machine/release_typed.rs",    "\"make release\""),
];

/// The blocks of a page with these words.
fn blocks<'a>(pages: &'a BTreeMap<String, Page>, page: &str, words: &str) -> Vec<&'a String> {
    let found: Vec<_> = pages[page].scripts.iter().filter(|script| script.contains(words)).collect();
    assert!(!found.is_empty(), "{page} has no command with {words:?} any more");
    found
}

#[test]
#[ignore = "long: make prove"]
fn what_the_manual_says_is_typed_as_it_stands() {
    if !has_image() {
        return;
    }
    let pages: BTreeMap<String, Page> = pages().into_iter().map(|page| (page.path.clone(), page)).collect();
    let mut done: Vec<&String> = Vec::new();
    for step in STEPS {
        match step {
            Given(_) => {}
            Typed(page, words, _) => done.extend(blocks(&pages, page, words)),
            By(page, words, file, there) => {
                let text = fs::read_to_string(file).expect(file);
                assert!(
                    text.contains(there),
                    "{file} does not run {words:?} any more: {there:?} is not in it"
                );
                done.extend(blocks(&pages, page, words));
            }
        }
    }
    let manual = pages.values().filter(|page| page.path == "README.md" || page.path.starts_with("docs/"));
    for page in manual {
        for script in &page.scripts {
            assert!(done.contains(&script), "{}: nobody types this:\n{script}", page.path);
        }
    }

    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let words = "proa.autologin etcd.discovery=lan://mycluster?size=1 fleet.listen=0.0.0.0:49153\n";
    let disk = stick(&image, dir.path(), words);
    let begun = Instant::now();
    let other_etcd = dir.path().join("etcd.tar");
    let mut pack = Command::new("tar");
    pack.args(["-c", "-f"]).arg(&other_etcd).arg("-C").arg(etcd::debian("3.4")).arg("etcd");
    assert!(pack.status().unwrap().success());
    let mut machine = Machine::start(accel, &[&disk, &other_etcd], &disk, &[]);
    for step in STEPS {
        let script = match step {
            Given(script) => (*script).to_owned(),
            Typed(page, words, others) => script(page, words, others),
            By(..) => continue,
        };
        println!("{:6.1} s  {}", begun.elapsed().as_secs_f64(), script.trim_end());
        if script.contains("systemctl reboot") {
            machine.restart(&script);
            continue;
        }
        machine.run_all(&script);
    }
}
