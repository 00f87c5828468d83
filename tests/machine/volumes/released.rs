//! The volumes and backups of the first release that had them.

use proa_test_support::namespaces::run;
use proa_test_support::{place::Place, released, userland::Cluster};

use super::BASE;
use crate::services::expect;
use crate::site::Site;

const READ: &str = "fleetctl exec shop-db sh -c 'echo $(cat /data/rows /files/rows /host/rows)'";

#[test]
fn volumes_are_adopted_in_place() {
    let Some(image) = released::in_namespaces(released::FIRST_WITH_SERVICES) else { return };
    let (place, image) = (Place::new(3), image.path().display());
    let select = |place: &Place, command: &str| {
        run(&format!(
            "cd '{}'; for n in 1 2; do mkdir -p machine$n; {command} machine$n/proa; done",
            place.path("").display()
        ));
    };
    let switch = |cluster: &mut Cluster, command: &str| {
        cluster.machines.iter_mut().for_each(|it| it.power_cut());
        select(&cluster.place, command);
        cluster.machines.iter_mut().for_each(|it| it.boot(&cluster.place.network));
        cluster.wait_until_ready();
    };
    let old = format!("ln -s '{image}/init'");
    select(&place, &old);
    let mut cluster = Cluster::start_in(place, 2, "");
    for machine in &cluster.machines {
        machine.import_busybox("plain");
        machine.ask("docker export $(docker create plain) | docker import --change 'VOLUME /image' - bb");
    }
    let (machine, mounts) = (&cluster.machines[0], "['data:/data', './files:/files', '/srv/host:/host']");
    machine.write(
        "/shop/compose.yaml",
        format!("services: {{db: {{{BASE}, command: sleep 9999, volumes: {mounts}}}}}\nvolumes: {{data: }}"),
    );
    expect(machine, "proa --version; fleetctl up /shop", 0, &[released::FIRST_WITH_SERVICES, "on 00000001"]);
    machine.ask("fleetctl exec shop-db sh -c 'for it in data files host; do echo $it >/$it/rows; done'");

    switch(&mut cluster, "rm");
    let machine = &cluster.machines[0];
    assert_eq!(machine.wait_for(READ), "data files host\n");
    machine.ask("fleetctl exec shop-db sh -c 'echo kept >/image/rows'");
    machine.wait_for("[ $(fleetctl list-volumes | grep -c 'available.*shop-db.*KiB') = 4 ]");
    expect(
        machine,
        "fleetctl up /shop && proactl volume move -y shop-db --to 00000002",
        0,
        &["shop-db: update (access)\n", "Moved"],
    );
    assert_eq!(machine.wait_for(READ), "data files host\n");
    expect(machine, "fleetctl exec shop-db cat /image/rows", 0, &["kept"]);
}

#[test]
fn a_backup_is_restored_on_new_machines() {
    let Some(archive) = released::sample(released::FIRST_WITH_SERVICES, "backup.tar.zst") else { return };
    let Some(Site { operator, .. }) = &Site::authenticated() else { return };
    operator.run(&format!("mkdir old; tar -C old -xf '{}'", archive.display()));
    operator.expect("proactl restore --yes --key-file old/key old/backup", "Copied demo_data");
    // The sample's images have other digests than today's.
    let demo = proa_test_support::paths::in_repository("buildroot/demo");
    operator.run(&format!("fleetctl up --no-block --pull '{}'", demo.display()));
    operator.wait_for("echo visits=$(fleetctl exec demo-db valkey-cli get visits)", &["visits=358"]);
}
