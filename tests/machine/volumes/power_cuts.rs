//! Power cuts that lose unsynced writes, at the two moments from which the cluster relies on a volume's new copy:
//! when the copy counts as complete, and when the command has succeeded.

use proa_test_support::userland::Machine;

use super::BASE;
use crate::site::Site;

const VOLUME: &str = "/var/lib/containers/storage/volumes/shop_data/_data";
const CHECKSUM: &str = "fleetctl exec shop-db sh -c 'cd /data; md5sum *'";
/// An installation begins with `podman volume create`. Until the next boot, that creates `/run/held` and hangs.
const HOLD_INSTALLATION: &str = r#"set -e; mkdir /run/real; cp /usr/bin/podman /run/real
printf '%s\n' '#!/bin/sh' '[ "$1 $2" != "volume create" ] || { touch /run/held; exec sleep 9999; }' \
    'exec /run/real/podman "$@"' >/run/podman
chmod +x /run/podman; mount --bind /run/podman /usr/bin/podman"#;

fn deploy(count: usize) -> Option<Site> {
    let site = Site::start_on_lossy_disks(count)?;
    let keys = "command: sleep 9999, restart: always, volumes: ['data:/data']";
    let file = format!("name: shop\nservices: {{db: {{{BASE}, {keys}}}}}\nvolumes: {{data: }}");
    site.operator.write("compose.yaml", &file);
    site.operator.expect("fleetctl up", "on 00000001");
    Some(site)
}

/// Writes new data durably, and returns its checksums.
fn write(site: &Site, machine: &Machine) -> String {
    machine.ask(&format!(
        "cd {VOLUME}; for name in a b c; do head -c 300000 /dev/urandom >$name; done; sync -f ."
    ));
    site.operator.run(CHECKSUM)
}

/// Cuts a machine's power, and checks that the service then runs there with the data that has these checksums.
fn cut_and_check(site: &mut Site, index: usize, checksums: &str) {
    site.machines[index].power_cut();
    site.machines[index].boot(&site.place.network);
    site.machines[index].wait_for("docker ps -qf name=shop-db | grep .");
    assert_eq!(site.operator.wait_for(CHECKSUM, &["  c"]), checksums, "the volume has lost data");
}

/// Runs a command until a machine has a complete copy and is about to install it, and then cuts its power.
fn cut_before_installation(site: &mut Site, index: usize, command: &str, checksums: &str) {
    site.machines[index].ask(HOLD_INSTALLATION);
    let mut client = site.operator.command(&format!("exec {command}")).spawn().unwrap();
    site.machines[index].wait_for("test -e /run/held");
    cut_and_check(site, index, checksums);
    client.kill().and_then(|()| client.wait()).unwrap();
    site.operator.wait_for("echo busy=$(proactl volume status | grep -cvE '^ID|done$')", &["busy=0"]);
}

#[test]
fn a_move_is_on_disk_before_its_source_is_discarded() {
    let Some(mut site) = deploy(2) else { return };
    let checksums = write(&site, &site.machines[0]);
    cut_before_installation(&mut site, 1, "proactl volume move -y shop-db --to $M2", &checksums);

    let checksums = write(&site, &site.machines[1]);
    site.operator.expect("proactl volume move -y shop-db --to $M1", "Moved");
    cut_and_check(&mut site, 0, &checksums);
}

#[test]
fn a_restore_is_on_disk_before_it_replaces_the_volume() {
    let Some(mut site) = deploy(1) else { return };
    let checksums = write(&site, &site.machines[0]);
    site.operator.run("proactl backup target set $M1:/srv/backups; proactl backup run");
    assert_ne!(write(&site, &site.machines[0]), checksums);
    cut_before_installation(&mut site, 0, "proactl backup restore -y shop-db", &checksums);

    assert_ne!(write(&site, &site.machines[0]), checksums);
    site.operator.run("proactl backup restore -y shop-db");
    cut_and_check(&mut site, 0, &checksums);
}
