//! A machine that starts with the ID and the store data of a running one. `copied_disk` clones whole disks in QEMU.

use proa_test_support::namespaces;
use proa_test_support::userland::Cluster;

#[test]
fn every_daemon_of_a_clone_restarts_with_the_new_machine_id() {
    let Some(cluster) = Cluster::start(2, "etcd.discovery=lan://test?size=1") else { return };
    let members = cluster.machines[0].ask("etcdctl member list");
    let index = usize::from(members.contains(&cluster.machines[1].address()));
    let (original, clone) = (&cluster.machines[index], &cluster.machines[1 - index]);
    let original_id = original.ask("cat /etc/machine-id");

    clone.ask("systemctl stop fleetd locksmithd netd etcd && rm -r /var/lib/etcd");
    original.ask("etcdctl put before-the-clone kept && systemctl stop etcd");
    let [from, to] = [original, clone].map(|machine| machine.host_path("/var/lib/etcd"));
    namespaces::run(&format!("cp -a '{}' '{}'", from.display(), to.display()));
    original.ask("systemctl start etcd");
    clone.write("/var/lib/proa/machine-id", &original_id);
    clone.ask("mount --bind /var/lib/proa/machine-id /etc/machine-id");

    // The other daemons must have read the original's ID before etcd replaces it.
    clone.ask("systemctl --job-mode=ignore-dependencies start fleetd locksmithd");
    let locksmithd = "systemctl show --value --property InvocationID locksmithd";
    let first_invocation = clone.ask(locksmithd);
    clone.ask("systemctl --no-block start etcd netd");

    let new_id = clone.wait_for(&format!("grep -v {} /etc/machine-id", original_id.trim()));
    for (machine, id) in [(original, original_id.trim()), (clone, new_id.trim())] {
        let address = machine.address();
        original.wait_for(&format!("fleetctl list-machines --full | grep '{id}.*{address}'"));
    }
    clone.wait_for(&format!("{locksmithd} | grep . | grep -v {}", first_invocation.trim()));
    clone.wait_for("etcdctl get before-the-clone | grep kept");
    clone.ask(&format!("ls /var/lib/etcd/copied-from-{}", original_id.trim()));
}
