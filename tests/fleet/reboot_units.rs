//! A reboot stops the units of the machine as they want to be stopped.
//!
//! The systemd is a real one, which manages units as a user's; what it does for `reboot.target`
//! is stopping them. Needs root and systemd on this host.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
};

use proa_test_support::etcd::proa;
use proa_test_support::fleet::{Machine, Store, can_run_machines, wait_until};

const BUS: &str = r#"<!DOCTYPE busconfig PUBLIC "-//freedesktop//DTD D-BUS Bus Configuration 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd">
<busconfig>
  <listen>unix:path=DIR/bus</listen>
  <policy context="default">
    <allow user="*"/><allow own="*"/><allow send_destination="*"/><allow eavesdrop="true"/>
  </policy>
</busconfig>"#;

/// What the machine has: a database that wants SIGINT, and what needs it until its own end.
/// systemd speaks on the message bus that is its own unit.
const UNITS: [(&str, &str); 6] = [
    ("default.target", "[Unit]\nWants=dbus.service db.service web.service\n"),
    ("dbus.socket", "[Socket]\nListenStream=%t/bus\nListenStream=DIR/bus\n"),
    (
        "dbus.service",
        "[Unit]\nRequires=dbus.socket\n[Service]\nType=notify\nExecStart=/usr/bin/dbus-daemon \
         --config-file=DIR/bus.conf --address=systemd: --nofork --nopidfile\n",
    ),
    ("reboot.target", "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n"),
    (
        "db.service",
        "[Service]\nKillSignal=SIGINT\nExecStart=/bin/sh -c 'trap \"echo db got SIGINT >>DIR/diary; exit\" INT; \
         echo db is up >>DIR/diary; while :; do sleep 0.1; done'\n",
    ),
    (
        "web.service",
        "[Unit]\nAfter=db.service\n[Service]\nExecStartPre=/bin/sh -c 'until [ -e DIR/diary ]; do sleep 0.1; done'\n\
         ExecStart=/bin/sleep 10000\nExecStartPost=/bin/sh -c 'echo web is up >>DIR/diary'\n\
         ExecStop=/bin/sh -c 'sleep 1; echo web has stopped >>DIR/diary'\n",
    ),
];

#[test]
fn a_reboot_stops_units_in_order() {
    if !can_run_machines() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("machine1");
    let write = |path: &str, text: &str| {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace("DIR", &dir.display().to_string())).unwrap();
    };
    write("bus.conf", BUS);
    UNITS.iter().for_each(|(name, text)| write(&format!("config/systemd/user/{name}"), text));
    // Else this host's own would be asked where the machine's systemd refuses.
    write("bin/systemctl", "#!/bin/sh\necho \"$@\" >DIR/was-asked\n");
    fs::set_permissions(dir.join("bin/systemctl"), fs::Permissions::from_mode(0o755)).unwrap();
    let store = Store::start(folder.path());
    let machine = Machine::with_systemd(folder.path(), 1, &store);
    let diary = || fs::read_to_string(dir.join("diary")).unwrap_or_default();
    wait_until("the units are up", || diary() == "db is up\nweb is up\n");
    wait_until("systemd is on the bus", || {
        let mut busctl = Command::new("busctl");
        busctl
            .arg(format!("--address=unix:path={}/bus", dir.display()))
            .args(["status", "org.freedesktop.systemd1"]);
        busctl.stdin(Stdio::null()).output().unwrap().status.success()
    });

    let reboot = Command::new(proa())
        .args(["locksmithctl", "reboot"])
        .env_clear()
        .env("PATH", dir.join("bin"))
        .env("UPDATE_ENGINE_MACHINE_ID", &machine.id)
        .env("LOCKSMITHCTL_ENDPOINT", store.url())
        .env("UPDATE_ENGINE_FLEET", machine.dir.join("sock"))
        .env("UPDATE_ENGINE_BUS", dir.join("bus"))
        .env("UPDATE_ENGINE_BOOT_RECORD", dir.join("no-boot.json"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(reboot.status.success(), "{}", String::from_utf8_lossy(&reboot.stderr));
    let log = fs::read_to_string(dir.join("systemd.log")).unwrap();
    assert!(!dir.join("was-asked").exists(), "systemd refused the order:\n{log}");
    wait_until("the units have stopped", || diary().ends_with("db got SIGINT\n"));
    assert_eq!(diary(), "db is up\nweb is up\nweb has stopped\ndb got SIGINT\n");
}
