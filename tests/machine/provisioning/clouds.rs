//! What goes wrong on clouds: a late private network, user data that fails, clones and recreated members.

use std::fs;

use proa_test_support::namespaces::GATEWAY;
use proa_test_support::page::script;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::{operator::Operator, place::Place, userland::Machine};

use super::{namespaces::first_boot, server::Server};

const SSH: &str = "ssh -F none -i .ssh/id_ed25519 -o BatchMode=yes -o StrictHostKeyChecking=no \
                   -o UserKnownHostsFile=/dev/null core@10.99.0.1";
const THREE_VOTERS: &str = "[ $(etcdctl member list | grep -c ':2379, false') = 3 ]";
const HAS_FAILED: &str = "cat /run/proa/provision-error";

fn place(computers: usize) -> Option<Place> {
    (has_image() && as_root_in_namespaces()).then(|| Place::new(computers))
}

/// An operator who has prepared the manual's cluster, with a single member at 10.0.0.11, and its user data.
fn prepare(place: &Place) -> (Operator, String) {
    let operator = Operator::new(&place.path("home"));
    operator.run("mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    let others = ",10.0.0.12=http://10.0.0.12:2380,10.0.0.13=http://10.0.0.13:2380";
    operator.run(&script("docs/clouds.md", "proactl init", &[(others, "")]));
    operator.run("proactl context add prod --endpoints 10.99.0.1");
    let user_data = fs::read_to_string(operator.home.join("prod/user-data")).unwrap();
    (operator, user_data)
}

fn wait_for_access(operator: &Operator) {
    operator.wait_for(&format!("{SSH} id"), &["uid=500(core)"]);
    operator.wait_for("proactl exec -m 00000001 id", &["uid=0(root)"]);
}

#[test]
fn a_hetzner_server_lets_the_operator_in_while_it_waits_for_its_private_network() {
    let Some(place) = place(1) else { return };
    let (server, (operator, user_data)) = (Server::start(GATEWAY), prepare(&place));
    let serve = |path: &str, body: &str| server.route(&format!("GET /hetzner/v1/{path}"), "", body);
    serve("metadata", "instance-id: 7\nlocal-ipv4: ''\npublic-ipv4: 10.99.0.1\npublic-keys: []\n");
    serve("metadata/private-networks", "[]\n");
    serve("userdata", &user_data);
    let machine =
        first_boot(&place, 1, &format!("provision.platform=hetzner provision.metadata-url={}", server.url));
    assert!(machine.wait_for(HAS_FAILED).contains("attach a private network"));
    wait_for_access(&operator);

    serve(
        "metadata/private-networks",
        "- ip: 10.0.0.11\n  interface_num: 1\n  mac_address: 86:00:00:00:00:01\n",
    );
    machine.wait_for("journalctl -u provision | grep 'waiting: no interface has the private address'");
    machine.ask("ip link add eth1 type veth peer name far; ip link set far up; ip link set eth1 up");
    // Each restart of the network removes the address. The DHCP client's script restores it, and restarts the
    // daemons that have started without it.
    machine.wait_for(
        "interface=eth1 ip=10.0.0.11 mask=24 /usr/lib/proa/dhcp bound
         fleetctl list-machines | grep 10.0.0.11 &&
         etcdctl member list | grep '10.0.0.11:2380, https://10.0.0.11:2379'",
    );
    machine.ask("grep -x COREOS_PRIVATE_IPV4=10.0.0.11 /etc/environment");
    machine.ask("! ls /home/core/.ssh/authorized_keys.d/* && ! systemctl cat proad | grep KEY_FILE");
    wait_for_access(&operator);

    operator.write("revoke", "#cloud-config\nssh_authorized_keys: []\n");
    operator.run("proactl config apply --all --yes revoke");
    assert!(!operator.attempt(&format!("{SSH} id")).0, "the revoked key logs in");
}

#[test]
fn a_file_with_a_syntax_error_lets_the_operator_in_and_can_be_skipped() {
    let Some(place) = place(1) else { return };
    let (operator, user_data) = prepare(&place);
    let boot = place.path("machine1/files/boot");
    fs::create_dir_all(&boot).unwrap();
    fs::write(boot.join("user-data"), user_data + "runcmd: [\n").unwrap();
    let machine = first_boot(&place, 1, "provision.platform=metal");
    assert!(machine.wait_for(HAS_FAILED).contains("invalid YAML"));
    wait_for_access(&operator);
    machine.ask("[ ! -e /var/lib/proa/key ] && proa-provision skip");
    machine.wait_for("[ -s /var/lib/proa/key ] && systemctl is-active etcd");
    wait_for_access(&operator);
}

#[test]
fn a_clone_reports_that_it_ignores_its_user_data() {
    let Some(place) = place(1) else { return };
    let boot = place.path("machine1/files/boot");
    fs::create_dir_all(&boot).unwrap();
    fs::write(boot.join("meta-data"), "instance-id: template\n").unwrap();
    let machine = first_boot(&place, 1, "provision.platform=metal");
    let show = "systemctl is-active provision-prepare && proactl config show user-data";
    assert!(!machine.wait_for(show).contains("ignoring"));
    machine.ask("echo 'instance-id: clone' >/boot/meta-data; systemctl restart provision-prepare");
    assert!(machine.wait_for(show).contains("the instance ID has changed from template to clone"));
}

fn start_member(place: &Place, key: &str, number: usize) -> Machine {
    let parameters = format!(
        "etcd.name=m{number} etcd.listen-peer-urls=http://10.99.0.{number}:2380 network.encryption=off \
         etcd.listen-client-urls=http://0.0.0.0:2379 \
         etcd.initial-cluster=m1=http://10.99.0.1:2380,m2=http://10.99.0.2:2380,m3=http://10.99.0.3:2380"
    );
    Machine::start(&place.network, number, &place.path(""), &parameters, Some(key))
}

#[test]
fn a_recreated_member_rejoins_and_never_votes_without_its_data() {
    let Some(place) = place(3) else { return };
    let key = place.new_key("key");
    let [mut first, stale, recreated] = [1, 2, 3].map(|number| start_member(&place, &key, number));
    [&first, &stale, &recreated].into_iter().for_each(|it| drop(it.wait_for(THREE_VOTERS)));
    let old_id = first.wait_for("etcdctl member list | grep m3 | cut -d, -f1 | grep .");

    // Only the first machine keeps this write. The other two would be a majority without it.
    stale.ask("systemctl stop etcd");
    recreated.wait_for("etcdctl put acknowledged yes");
    first.ask("systemctl stop etcd");
    recreated.ask("systemctl stop etcd; rm -r /var/lib/etcd");
    let since = recreated.ask("date +%s.%N | cut -c-17; systemctl start etcd");
    let has_logged =
        |text: &str| recreated.wait_for(&format!("journalctl -u etcd -S @{} | grep '{text}'", since.trim()));
    has_logged("waits until all listed members respond");
    stale.ask("systemctl start etcd");
    has_logged("rejoins as a new member");
    recreated.ask("[ ! -e /var/lib/etcd/identity ]");

    first.ask("systemctl start etcd");
    recreated.wait_for(&format!("{THREE_VOTERS} && [ ! -e /var/lib/etcd/rejoining ]"));
    assert!(!recreated.wait_for("etcdctl member list").contains(old_id.trim()));
    first.power_cut();
    recreated.wait_for("etcdctl put later yes && etcdctl get acknowledged | grep -x yes");
}

#[test]
fn a_member_that_is_recreated_before_the_last_one_has_started_rejoins() {
    let Some(place) = place(3) else { return };
    let key = place.new_key("key");
    let late = start_member(&place, &key, 2);
    // It responds to the third machine, but cannot ask it, and so keeps waiting while the others form the cluster.
    late.wait_for(
        "nft 'add table inet fault; add chain inet fault output { type filter hook output priority -10; }; \
         add rule inet fault output ip daddr 10.99.0.3 tcp dport 2380 reject with tcp reset'",
    );
    let [_first, recreated] = [1, 3].map(|number| start_member(&place, &key, number));
    recreated.wait_for("etcdctl put acknowledged yes");
    recreated.ask("systemctl stop etcd; rm -r /var/lib/etcd; systemctl start etcd");
    recreated.wait_for("journalctl -u etcd | grep 'rejoins as a new member'");
    late.ask("[ ! -e /var/lib/etcd/identity ] && nft delete table inet fault");
    recreated.wait_for(&format!("{THREE_VOTERS} && etcdctl get acknowledged | grep -x yes"));
}
