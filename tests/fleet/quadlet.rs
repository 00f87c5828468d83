//! `.container` files on a machine with a real systemd: what runs, what is refused, what stays.
//!
//! A script stands in for podman's generator; the machines that the tests boot have the real one. Needs root and
//! systemd on this host.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use proa_test_support::fleet::{Machine, Store, can_run_machines, stderr, wait_until};

/// Makes a service of `Exec=`, and knows one mistake.
const GENERATOR: &str = r#"#!/bin/sh
for file in "$QUADLET_UNIT_DIRS"/*; do name=$(basename "$file" .container); done
if grep -q ^Imag= "$file"; then
    echo "quadlet-generator[7]: converting \"$name.container\": unsupported key 'Imag' in group 'Container' in $file" >&2
    exit 1
fi
echo "---$name.service---"
printf '[Unit]\nSourcePath=%s\n[Service]\nExecStart=%s\n' "$file" "$(sed -n s/^Exec=//p "$file")"
"#;

fn starts(diary: &Path) -> usize {
    fs::read_to_string(diary).unwrap_or_default().lines().count()
}

/// What `fleetctl start` says of a unit that cannot be.
fn refusal(machine: &Machine, path: &str) -> String {
    let output = machine.fleetctl(&["start", "--replace", path]);
    let text = stderr(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert_eq!(text.trim_end().lines().count(), 1, "{text}");
    text
}

#[test]
fn containers_run_as_services_and_survive() {
    if !can_run_machines() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let store = Store::start(root.path());
    let machine = Machine::with_systemd(root.path(), 1, &store);
    wait_until("the machine is listed", || {
        !machine.fleetctl(&["list-machines", "--no-legend"]).stdout.is_empty()
    });
    let diary = root.path().join("diary");
    let text = |key: &str| {
        let command = format!("echo started >>{}; exec sleep 100000", diary.display());
        format!("[Container]\n{key}=box\nExec=/bin/sh -c '{command}'\n")
    };
    let file = root.path().join("web.container");
    let path = file.display().to_string();

    fs::write(&file, text("Image")).unwrap();
    let said = refusal(&machine, &path);
    assert!(
        said.contains("require podman, but /usr/libexec/podman/quadlet is missing on this machine"),
        "{said}"
    );
    let output = machine.fleetctl(&["status", "web.container"]);
    assert!(stderr(&output).contains("require podman"), "{}", stderr(&output));

    let generator = machine.dir.join("quadlet");
    fs::write(&generator, GENERATOR).unwrap();
    fs::set_permissions(&generator, fs::Permissions::from_mode(0o755)).unwrap();
    wait_until("the unit has started by itself", || starts(&diary) == 1);
    let said = machine.fleetctl_ok(&["start", "web.container"]);
    assert_eq!(said, "Unit web.service launched on 00000001.../10.77.0.1\n");
    assert_eq!(machine.fleetctl_ok(&["cat", "web.container"]), text("Image"), "as it was written");
    assert!(machine.fleetctl_ok(&["status", "web.container"]).contains("active (running)"));

    machine.signal_fleetd("-KILL");
    // When a new unit runs, the new fleetd has looked at the old one.
    let template = root.path().join("job@.container");
    fs::write(&template, "[Container]\nImage=box\nExec=/bin/sleep 100000\n").unwrap();
    let job = root.path().join("job@1.container").display().to_string();
    wait_until("fleetd is back", || machine.fleetctl(&["start", &job]).status.success());
    assert_eq!(starts(&diary), 1, "{}", machine.log());

    fs::write(&file, text("Imag")).unwrap();
    let said = refusal(&machine, &path);
    assert!(
        said.contains("podman rejected the file: unsupported key 'Imag' in group 'Container'; "),
        "{said}"
    );
    fs::write(&file, text("Image")).unwrap();
    machine.fleetctl_ok(&["start", "--replace", &path]);
    wait_until("the right text runs", || starts(&diary) == 2);

    assert_eq!(machine.fleetctl_ok(&["stop", "web.container"]).lines().count(), 1);
    let said = machine.fleetctl_ok(&["destroy", "web.container", "job@*.container"]);
    assert_eq!(said, "Destroyed web.service\nDestroyed job@1.service\n");
    let list = root.path().join("list");
    let look = root.path().join("look.service");
    let command = format!("ls -A /run/fleet/units >{0}.new; mv {0}.new {0}", list.display());
    fs::write(&look, format!("[Service]\nType=oneshot\nExecStart=/bin/sh -c '{command}'\n")).unwrap();
    machine.fleetctl_ok(&["start", &look.display().to_string()]);
    wait_until("the folder is listed", || list.exists());
    assert_eq!(fs::read_to_string(&list).unwrap(), ".boot\n.launched\n.owned\nlook.service\n");
}
