//! Injects faults, and checks that doctor names them and reports nothing afterwards.

use proa_test_support::operator::Operator;

/// A script that injects a fault, the finding, and a script that repairs it.
pub type Fault = (&'static str, &'static str, &'static str);

const ON_ANY_MACHINE: [Fault; 10] = [
    (
        "proactl exec -m $M3 -- systemd-run --unit user-script-9 /bin/false",
        "[failed-script]",
        "proactl exec -m $M3 systemctl reset-failed user-script-9",
    ),
    ("proactl exec -m $M3 systemctl stop etcd", "[dead-member]", "proactl exec -m $M3 systemctl start etcd"),
    STUCK_LOCK,
    ("omahactl group halt canary bad disk", "[halted-rollout]", "omahactl group clear canary"),
    (
        r"printf '[Service]\nExecStart=/bin/sh -c \x27sleep 1; false\x27\nRestart=always\nRestartSec=2\n' >loop.service; fleetctl start --no-block loop",
        "[crash-loop]: loop.service",
        "fleetctl destroy loop",
    ),
    (
        r"printf '[Service]\nExecStart=/bin/true\n[X-Fleet]\nMachineMetadata=gpu=yes\n' >gpu.service; fleetctl start --no-block gpu",
        "[unschedulable]: unit gpu.service",
        "fleetctl destroy gpu",
    ),
    (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -days 3 -subj /CN=shop.test \
         -addext subjectAltName=DNS:shop.test -out tls.pem; cat tls.pem tls.key | fleetctl secret set certificate.shop",
        "[expiring-certificate]",
        "fleetctl secret remove certificate.shop",
    ),
    (
        "proactl exec -m $M2 sh -c 'mv /etc/os-release /etc/os-saved; echo IMAGE_VERSION=0.0.1 >/etc/os-release'",
        "[version-skew]",
        "proactl exec -m $M2 mv /etc/os-saved /etc/os-release",
    ),
    (
        "proactl config set -m $M1 --yes proad.backup-interval=1s proad.backup-directory=/usr/backups",
        "[stale-backup]",
        "proactl config unset -m $M1 --yes proad.backup-interval proad.backup-directory; proactl backup create",
    ),
    (
        "proactl exec -m $M2 nft 'add table ip fault; add chain ip fault input { type filter hook input priority -300; }; \
         add rule ip fault input udp dport 2383-2384 meta length > 1200 drop'",
        "[wrong-mtu]",
        "proactl exec -m $M2 nft flush chain ip fault input",
    ),
];

const STUCK_LOCK: Fault =
    ("locksmithctl lock forgotten", "[stuck-reboot-lock]", "locksmithctl --group= unlock forgotten");

/// Doctor must then read the lock from another machine.
const FIRST_MEMBER_DOWN: Fault =
    ("proactl exec -m $M1 systemctl stop etcd", "[dead-member]", "proactl exec -m $M1 systemctl start etcd");

const BROKEN_LINK: Fault = (
    "proactl exec -m $M2 nft add rule ip fault input udp dport 2383-2384 drop",
    "[broken-overlay]",
    "proactl exec -m $M2 nft delete table ip fault",
);

pub fn reports_nothing(operator: &Operator) {
    operator.wait_for_no_findings();
}

/// Injects all faults at once.
pub fn finds(operator: &Operator, faults: &[Fault]) {
    faults.iter().for_each(|(inject, ..)| drop(operator.run(inject)));
    let wanted: Vec<&str> = faults.iter().map(|(_, finding, _)| *finding).chain(["status 2"]).collect();
    println!("{}", operator.wait_for("proactl doctor || echo status $?", &wanted));
    faults.iter().for_each(|(.., repair)| drop(operator.run(repair)));
    reports_nothing(operator);
}

pub fn finds_common_faults(operator: &Operator) {
    operator.wait_for("proactl doctor", &["[no-update-feed]"]);
    reports_nothing(operator);
    finds(operator, &ON_ANY_MACHINE);
    finds(operator, &[STUCK_LOCK, FIRST_MEMBER_DOWN, BROKEN_LINK]);
}
