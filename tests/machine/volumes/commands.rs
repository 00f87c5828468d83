//! Imports, moves, backups and the trash, for each kind of volume.

use proa_test_support::userland::{Cluster, Machine};

use super::BASE;
use crate::services::expect;

const READ: &str =
    "fleetctl exec shop-db sh -c 'echo $(cat /data/rows /data/image/rows /disk/rows /large/rows)'";

#[test]
fn data_of_every_kind_is_imported_moved_saved_and_restored_from_the_trash() {
    let Some(cluster) = Cluster::start(2, "") else { return };
    let [first, second] = &cluster.machines[..] else { unreachable!() };
    for machine in &cluster.machines {
        machine.import_busybox("plain");
        machine.ask(
            "set -e; docker export $(docker create plain) | docker import --change 'VOLUME /data/image' - bb
             mkdir '/srv/my [disk]' /srv/large; mount -t tmpfs -o size=8m disk '/srv/my [disk]'",
        );
    }
    let mounts = "['./data:/data', '/srv/my [disk]:/disk', 'large:/large', './app.db:/app.db:rw']";
    first.write("/shop/app.db", "seed\n");
    let volumes = "{large: {driver_opts: {type: none, o: bind, device: /srv/large}}}";
    first.write(
        "/shop/compose.yaml",
        format!("services: {{db: {{{BASE}, command: sleep 9999, volumes: {mounts}}}}}\nvolumes: {volumes}"),
    );
    first.ask("set -e; mkdir /old; cd /old; echo brought >rows; ln rows link; truncate -s 1G sparse; tar -czSf /old.tgz .");
    expect(
        first,
        "proactl volume import -y --volume shop:./data --owner 70 --to 00000002 /old",
        0,
        &["Create the volume"],
    );
    expect(
        first,
        "fleetctl up /shop",
        0,
        &["healthy on 00000002", "VOLUME /data/image is kept in shop_db_data-image"],
    );
    first.ask("fleetctl exec shop-db sh -c 'for it in data/image disk large; do echo $it >/$it/rows; done; echo order >>/app.db'");

    expect(
        first,
        "proactl volume move -y shop-db --to 00000001",
        0,
        &["Stop shop-db for the final pass", "Moved shop-db"],
    );
    assert_eq!(first.ask(READ), "brought data/image disk large\n");
    assert_eq!(first.ask("fleetctl exec shop-db cat /app.db"), "seed\norder\n");
    assert_eq!(
        first.ask(
            "cat /srv/large/rows; cd /var/lib/proa/stacks/shop/data; stat -c '%u %h' rows; stat -c %b sparse"
        ),
        "large\n70 2\n0\n"
    );
    first.wait_for("fleetctl list-volumes | grep 'shop_large@00000002.*old-copy.*4KiB'");
    expect(
        first,
        "sed s/srv.large/srv/ /shop/compose.yaml >/shop/new.yaml; fleetctl up /shop/new.yaml",
        1,
        &["other driver_opts"],
    );

    failed_imports_change_nothing(first);
    expect(first, "proactl volume import -y --volume '/srv/my [disk]' /old.tgz", 0, &["goes to the trash"]);
    assert_eq!(first.ask(READ), "brought data/image brought large\n");
    assert_eq!(first.ask("fleetctl exec shop-db find /disk -name rows"), "/disk/rows\n");
    expect(
        first,
        "fleetctl down --volumes shop",
        0,
        &["Cluster: ", "Move to the trash: shop_db_data-image", "Kept volume shop_large"],
    );
    expect(first, "proactl trash restore -y shop:./data", 1, &["several copies"]);
    expect(first, "proactl trash purge -y -m 00000002", 0, &["Purged"]);
    assert_eq!(second.ask("find /var/lib/proa -name rows"), "");
    expect(first, "proactl trash restore -y shop 'shop:/srv/my [disk]'; fleetctl up /shop", 0, &["Restored"]);
    assert_eq!(first.ask(READ), "brought data/image disk large\n");

    a_global_service_returns_from_the_trash(first, second);
    a_plain_unit_is_protected_too(first, second);
    a_dead_client_leaves_the_service_running(first);
    first.ask("proactl trash list | grep disk && proactl config set -y proad.trash-retention=1s");
    first.wait_for("[ \"$(proactl trash list -m 00000001 --json 2>&1)$(ls -A '/srv/my [disk]')\" = []rows ]");
    first.ask("fleetctl down shop && umount -l '/srv/my [disk]'");
    expect(first, "proactl volume import -y --volume '/srv/my [disk]' /old", 1, &["is not mounted"]);
}

fn a_global_service_returns_from_the_trash(first: &Machine, second: &Machine) {
    let keys = "command: sh -c 'echo x >>/data/log; exec sleep 9999', deploy: {mode: global}, volumes: ['./data:/data']";
    first.write(
        "/all/compose.yaml",
        format!("services: {{agent: {{image: plain, pull_policy: never, init: true, {keys}}}}}"),
    );
    for (count, command) in [
        (1, "fleetctl down --volumes all && proactl trash restore -y all"),
        (2, "fleetctl down --volumes all"),
    ] {
        first.ask("fleetctl up /all");
        for machine in [first, second] {
            machine.wait_for(&format!("[ $(grep -c x /var/lib/proa/stacks/all/data/log) = {count} ]"));
        }
        first.ask(command);
    }
}

fn failed_imports_change_nothing(machine: &Machine) {
    machine.ask("mkdir /large; head -c 9000000 /dev/urandom >/large/rows; tar -C /large -c . | head -c 9000 >/cut.tar");
    machine.ask("head -c 512 /cut.tar >/head.tar");
    for (arguments, error) in [
        ("shop_large /cut.tar", "nothing was changed"),
        ("'/srv/my [disk]' /large", "space"),
        ("shop_large /etc/passwd", "expected a directory or a tar file"),
        ("shop_large /head.tar", "the archive is truncated"),
        ("shop-db /old", "stands for several volumes"),
        ("/etc --to 00000001 /old", "outside the system directories"),
    ] {
        expect(machine, &format!("proactl volume import -y --volume {arguments}"), 1, &[error]);
    }
    assert_eq!(machine.wait_for(READ), "brought data/image disk large\n");
    machine.wait_for("[ $(ls -A '/srv/my [disk]') = rows ]");
}

fn a_plain_unit_is_protected_too(first: &Machine, second: &Machine) {
    let command = "/usr/bin/docker run --rm --init -v %p-rows:/data plain sh -c 'echo started >>/data/log; exec sleep 9999'";
    first.write("/notes.service", format!("[Service]\nExecStart={command}\n"));
    let starts = |machine: &Machine, count| {
        machine.wait_for(&format!(
            "[ $(grep -c . /var/lib/containers/storage/volumes/notes-rows/_data/log) = {count} ]"
        ))
    };
    first.ask("fleetctl start /notes.service");
    starts(second, 1);
    expect(first, "proactl retire -m 00000002 --dry-run", 1, &["has the data of notes-rows"]);
    expect(first, "proactl volume move -y notes.service --to 00000001", 0, &["Stop notes.service"]);
    starts(first, 2);
    // A container that the cluster cannot stop spoils only its own volume.
    second.ask("docker run -d -v manual:/data plain sleep 9999");
    first.wait_for("fleetctl list-volumes | grep ^manual");
    let texts = ["Exported notes-rows", "Exported shop_db_data-image", "manual is not in the backup"];
    expect(
        first,
        "proactl backup save --volumes -y /monday && grep -q started /monday/*notes*.tar",
        0,
        &texts,
    );
    starts(first, 3);
    expect(first, "proactl volume remove -y notes-rows", 1, &["notes.service uses"]);
    expect(first, "proactl volume remove -y 'shop:/srv/my [disk]@00000002'", 0, &["Removed"]);

    expect(
        first,
        "fleetctl unpin --to 00000002 notes.service </dev/null",
        1,
        &["WITHOUT DATA", "pass --yes"],
    );
    first.ask("fleetctl unpin --yes --to 00000002 notes.service");
    starts(second, 1);
    first.wait_for("fleetctl list-volumes | grep '^notes-rows.*00000002.*available.*KiB'");
    first.wait_for("fleetctl list-volumes | grep '^notes-rows@00000001.*old-copy'");
    first.ask("cp /monday/*notes*.tar /lone.tar && proactl volume import -y --volume notes-rows /lone.tar");
    starts(second, 3);
}

fn a_dead_client_leaves_the_service_running(machine: &Machine) {
    machine.wait_for(READ);
    // The export cannot get past the stop of the service.
    machine.ask(
        "docker pause $(docker ps -qf name=shop-db); proactl volume export -y shop-db /killed >/dev/null 2>&1 &
         for _ in $(seq 600); do proactl volume status | grep stopping && break; sleep 0.1; done; kill -9 $!",
    );
    machine.run("docker unpause $(docker ps -aqf name=shop-db)");
    expect(machine, "fleetctl up /shop", 1, &["is in progress; see proactl volume status"]);
    machine.wait_for("proactl volume status | grep 'undone: .*the client has disconnected'");
    expect(machine, "proactl volume import -y --volume shop_large /killed", 1, &["not a complete backup"]);
    assert_eq!(machine.wait_for(READ), "brought data/image disk large\n");
}
