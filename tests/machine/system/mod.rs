//! What units expect of an ordinary systemd machine.

mod qemu;

use proa_test_support::place::said;
use proa_test_support::userland::{Cluster, Machine};

#[test]
fn tools_mounts_and_custom_cas_work_as_on_other_systems() {
    let Some(cluster) = Cluster::start(1, "") else { return };
    tools(&cluster.machines[0]);
    mounts(&cluster.machines[0]);
    custom_cas(&cluster.machines[0]);
}

fn tools(machine: &Machine) {
    #[rustfmt::skip]
    let cases = [
        ("echo YSxi | base64 --decode | cut --delimiter=, --fields=2", "b"),
        ("seq 10 12 | head --lines=1 | tr --delete 0",                 "1"),
        (r"echo a1 | grep -oP 'a\K\d' | xargs -d '\n' echo",           "1"),
        ("find /usr/bin/proa -printf %f",                              "proa"),
        ("rm --force /none && stat --format=%F /srv",                  "directory"),
        ("date -d '2020-03-01 yesterday' +%F.%N",                      "2020-02-29.000000000"),
        ("ip -br -4 address show eth0 | grep -o '10.*/24'",            "10.99.0.1/24"),
        ("hostname -i",                                                "10.99.0.1"),
        ("hostname -I | grep -ow 10.99.0.1",                           "10.99.0.1"),
        ("getent ahostsv4 $(hostname) | grep -om1 10.99.0.1",          "10.99.0.1"),
        ("cat /run/systemd/resolve/resolv.conf",                       "nameserver 10.99.0.254"),
        ("modprobe -n -S $(ls /lib/modules) -a overlay br_netfilter",  ""),
        ("touch /usr/local/bin/tool && ls /var/usrlocal/bin",          "tool"),
    ];
    for (line, want) in cases {
        assert_eq!(machine.ask(line).trim(), want, "{line}");
    }
}

fn mounts(machine: &Machine) {
    machine.write("/srv/kept", "");
    machine.write("/etc/fstab", "below /var/srv/data tmpfs defaults\n");
    machine.ask("systemctl daemon-reload && systemctl start var-srv-data.mount");
    assert_eq!(machine.ask("findmnt -no SOURCE /srv/data"), "below\n");
    for (unit, path) in [("opt-data", "/opt/data"), ("srv", "/srv")] {
        machine
            .write(&format!("/tmp/{unit}.mount"), format!("[Mount]\nWhat=own\nType=tmpfs\nWhere={path}\n"));
        machine.ask(&format!("fleetctl start /tmp/{unit}.mount"));
        machine.wait_for(&format!("findmnt -no SOURCE {path} | grep -x own"));
    }
    machine.ask("test -e /var/srv/kept && findmnt /var/srv/data && fleetctl destroy srv.mount");
    machine.wait_for("systemctl daemon-reload && test -e /srv/kept");
}

fn custom_cas(machine: &Machine) {
    const BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
    let original = machine.ask(&format!("sha256sum {BUNDLE}"));
    machine.ask(
        "cd /tmp && openssl req -config /dev/null -x509 -newkey ed25519 -nodes -subj /CN=own -keyout key -out ca \
         && ! openssl verify ca && cat key ca >/etc/ssl/certs/own.pem && echo text >/etc/ssl/certs/bad.pem",
    );
    let output = machine.run("update-ca-certificates");
    assert!(
        !output.status.success() && said(&output).contains("skipped /etc/ssl/certs/bad.pem:"),
        "{}",
        said(&output)
    );
    machine.ask(&format!("openssl verify /tmp/ca && ! grep 'PRIVATE KEY' {BUNDLE}"));
    machine.ask("rm /etc/ssl/certs/*.pem && systemctl restart update-ca-certificates");
    assert_eq!(machine.ask(&format!("sha256sum {BUNDLE}")), original);
}
