//! The shell blocks of the manual that one machine runs. `tests/docs/typed_elsewhere.rs` lists the others.

/// One thing that is done, in this order.
pub enum Step {
    /// What the reader of the next block has done before.
    Given(&'static str),
    /// The block of this page in which these words are; with others where the reader fills something in.
    Typed(&'static str, &'static str, &'static [(&'static str, &'static str)]),
}

use Step::{Given, Typed};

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

/// The steps for one machine.
#[rustfmt::skip]
pub const STEPS: &[Step] = &[
    Given(READY),
    Typed("docs/networks.md", "vi /boot/cmdline.txt", &[
        ("vi /boot/cmdline.txt", "echo ip=10.0.0.11::10.0.0.1:255.255.255.0::eth0:off:10.0.0.2 >> /boot/cmdline.txt"),
    ]),
    Given("ip -4 address show eth0 | grep 10.0.0.11/24; until fleetctl list-machines | grep 10.0.0.11; do sleep 1; done"),
    Typed("docs/install.md", "vi /boot/cmdline.txt", &[("vi /boot/cmdline.txt", "echo fleet.metadata=disk=ssd >> /boot/cmdline.txt")]),
    Given("until fleetctl list-machines | grep disk=ssd; do sleep 1; done"),
    Typed("docs/system.md", "mkfs.xfs", &[("/dev/vdb", "/dev/vdc")]),
    Given("findmnt -t xfs /srv/data"),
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
];
