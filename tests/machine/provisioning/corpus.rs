//! Boots a machine for each CoreOS and Ignition file below `PROA_PROVISIONING_FILES`.
//!
//! The machines have no route out, so files that need a download are only listed. Data disks are loop devices.
//! They have no cluster key either, so a file that requests encryption must stop the first boot.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_admin_model::config::{Change, UserData};
use proa_admin_model::encryption::Policy;
use proa_provision_agent::{live, source::Includes};
use proa_provision_model::{Addresses, Config, Entry, Kind, SecretBytes};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::{namespaces::run, place::Place, userland::Machine};

use super::namespaces::first_boot;

fn files_below(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flat_map(|entry| files_below(&entry.unwrap().path())).collect()
}

/// The configuration of a CoreOS or Ignition file that can be tried.
fn load(path: &Path) -> Option<Config> {
    let file = UserData { name: path.display().to_string(), content: SecretBytes(fs::read(path).unwrap()) };
    let text = String::from_utf8_lossy(&file.content.0);
    (text.contains("\ncoreos:") || text.contains("\"ignition\"")).then_some(())?;
    let loaded = live::load(&file, &proa_applets::KNOWN, Includes::Skip)
        .inspect_err(|it| println!("refused  {it}"))
        .ok()?;
    if loaded.incomplete || loaded.config.files.values().flat_map(Entry::parts).any(|it| it.bytes().is_none())
    {
        println!("remote   {}", file.name);
        return None;
    }
    Some(loaded.config)
}

struct LoopDevice(String);

impl LoopDevice {
    /// An empty disk with a node at `node`.
    fn new(node: &Path) -> Self {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(64 << 30).unwrap();
        let output = Command::new("losetup").args(["--find", "--show"]).arg(image.path()).output().unwrap();
        let device = Self(String::from_utf8(output.stdout).unwrap().trim().to_owned());
        fs::create_dir_all(node.parent().unwrap()).unwrap();
        assert!(Command::new("cp").args(["-a", &device.0]).arg(node).status().unwrap().success());
        device
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

#[test]
#[ignore = "long: make prove"]
fn the_files_users_and_units_of_accepted_files_exist() {
    if !(has_image() && as_root_in_namespaces()) {
        return;
    }
    let directory =
        std::env::var("PROA_PROVISIONING_FILES").unwrap_or("tests/machine/provisioning/files".into());
    let configs: Vec<_> =
        files_below(directory.as_ref()).into_iter().filter_map(|it| Some((load(&it)?, it))).collect();
    let (total, place, mut failures) = (configs.len(), Place::new(configs.len()), 0);
    for (number, (mut config, path)) in (1..).zip(configs) {
        let root = place.path(&format!("machine{number}/files"));
        // A unit must not end the machine that is being inspected.
        run(&format!(
            "mkdir -p '{0}/boot' '{0}/run/systemd/system'; ln -s /dev/null '{0}/run/systemd/system/reboot.target'",
            root.display()
        ));
        fs::copy(&path, root.join("boot/user-data")).unwrap();
        let storage = &config.storage;
        let devices =
            storage.disks.iter().map(|it| &it.device).chain(storage.filesystems.iter().map(|it| &it.device));
        let _disks: Vec<_> = devices
            .map(|it| root.join(&it[1..]))
            .filter(|it| !it.exists())
            .map(|it| LoopDevice::new(&it))
            .collect();
        let machine = first_boot(&place, number, "proa.open provision.platform=metal");
        let error = machine.wait_for("cat /run/proa/provision-error || { ! systemctl -q is-active provision && systemctl -q is-active provision-prepare; }");
        let address = machine.address().parse().ok();
        config.substitute(&Addresses { private_ipv4: address, public_ipv4: address, ..Addresses::default() });
        let problems = find_problems(&machine, &config, &error);
        println!(
            "{:8} {} {}",
            if problems.is_empty() { "ok" } else { "FAILED" },
            path.display(),
            problems.join(", ")
        );
        print!(
            "{}",
            machine.ask("grep -so '[^\"]* is not started' /var/lib/proa/provision/applied.json; true")
        );
        failures += usize::from(!problems.is_empty());
    }
    println!("{} of {total} machines are as expected", total - failures);
    assert!(total > 0 && failures == 0);
}

/// Compares a machine with its configuration. `error` is that of its first boot, or empty.
fn find_problems(machine: &Machine, config: &Config, error: &str) -> Vec<String> {
    let missing = missing_parts(machine, config);
    let change = Change { set: config.parameters.clone(), ..Change::default() };
    if Policy::of(&change.words()) == Ok(None) {
        return if error.is_empty() { missing } else { vec![error.to_owned()] };
    }
    if !error.contains("encryption requires a cluster key") {
        return vec![format!("expected an error about the cluster key, got {error:?}")];
    }
    let written = config.files.keys().filter(|path| !missing.contains(path));
    written.map(|path| format!("{path} is on the unencrypted disk")).collect()
}

fn missing_parts(machine: &Machine, config: &Config) -> Vec<String> {
    let output = |script: &str, name: &str| {
        let output = machine.command(script).arg(name).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let has = |script, name: &str, want: &str| output(script, name).is_some_and(|text| text.contains(want));
    let has_file = |path: &str, entry: &Entry| match &entry.kind {
        Kind::File { parts, .. } => {
            parts.iter().all(|it| has(r#"cat "$0""#, path, &String::from_utf8_lossy(it.bytes().unwrap())))
                && has(
                    r#"stat -c %a "$0""#,
                    path,
                    &entry.mode.map(|it| format!("{it:o}")).unwrap_or_default(),
                )
        }
        Kind::Directory => has(r#"test -d "$0""#, path, ""),
        Kind::Symlink(target) => has(r#"readlink "$0""#, path, target),
        Kind::HardLink(_) => machine.host_path(path).metadata().is_ok_and(|it| it.nlink() > 1),
    };
    let files = config.files.iter().filter(|(path, entry)| !has_file(path, entry)).map(|it| it.0);
    let users = config.users.iter().filter(|(name, user)| {
        let keys = r#"sudo -u "$0" sh -c 'cat ~/.ssh/authorized_keys'"#;
        has(r#"id "$0""#, name, "") == user.remove
            || user.groups.iter().any(|group| !has(r#"id "$0""#, name, group))
            || user.ssh_keys.iter().any(|key| !has(keys, name, key))
    });
    let units = config.units.iter().filter(|unit| {
        let text = output(r#"systemctl cat "$0""#, &unit.name).unwrap_or_default();
        let is_defined = config
            .files
            .get(&format!("/etc/systemd/system/{}", unit.name))
            .is_some_and(|it| !it.parts().is_empty());
        let must_be_enabled = unit.enabled == Some(true) && text.contains("\nWantedBy=");
        (is_defined && text.is_empty())
            || (must_be_enabled && !has(r#"systemctl is-enabled "$0""#, &unit.name, ""))
    });
    files.chain(users.map(|it| it.0)).chain(units.map(|it| &it.name)).cloned().collect()
}
