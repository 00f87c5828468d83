//! The first boot of machines in namespaces.

use proa_test_support::namespaces::{GATEWAY, run};
use proa_test_support::page::script;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::{operator::Operator, place::Place, userland::Machine};

use super::{SSH_KEY, server::Server};

/// Boots a machine as `/init` does when it has found a source.
pub fn first_boot(place: &Place, number: usize, parameters: &str) -> Machine {
    let files = place.path(&format!("machine{number}/files"));
    // The updater has no slots here.
    run(&format!(
        "mkdir -p '{0}'; cd '{0}'; mkdir -p var/lib/proa/provision run/systemd/system
         touch var/lib/proa/provision/pending; ln -s /dev/null run/systemd/system/update-engine.service",
        files.display()
    ));
    let parameters = format!("systemd.unit=provision.service proa.ntp=false {parameters}");
    let machine = Machine::start(&place.network, number, &place.path(""), &parameters, None);
    std::fs::remove_dir_all(files.join("var")).unwrap();
    machine
}

/// The manual's file for a cluster without multicast, with two members.
fn cluster_file(key: &str) -> String {
    let (_, section) = include_str!("../../../docs/provisioning.md").split_once("without multicast").unwrap();
    let file = section.split("```").nth(1).unwrap().trim_start_matches("yaml\n");
    file.replace(",10.0.0.13=http://10.0.0.13:2380", "").replace("10.0.0.1", "10.99.0.").replace("KEY", key)
}

#[test]
fn cloud_machines_wait_for_valid_user_data_and_form_an_authenticated_cluster() {
    let Some(place) = (has_image() && as_root_in_namespaces()).then(|| Place::new(3)) else { return };
    let (server, file) = (Server::start(GATEWAY), cluster_file(&place.new_key("key")));
    let serve = |rest: &str| server.route("GET /hetzner/v1/userdata", "", &format!("{file}{rest}"));
    let parameters = format!("provision.platform=hetzner provision.metadata-url={}", server.url);
    server.route("GET /hetzner/v1/metadata", "", "instance-id: 7");
    serve("write_files: [{path: /etc/a, content: a}, {path: /etc/b, content: b, owner: nemo}]");
    let first = first_boot(&place, 1, &parameters);
    first.wait_for("proactl config show user-data | grep 'the user nemo does not exist'");
    first.wait_for("proactl status 2>&1 | grep 'provisioning failed'");
    first.ask(
        "systemctl start etcd && ! systemctl is-active etcd && [ ! -e /etc/a -a ! -e /var/lib/proa/key ]",
    );

    serve(
        "write_files: [{path: /run/address, content: $private_ipv4}]\n\
         coreos: {units: [{name: a.service, command: start, content: \"[Service]\\nExecStart=cp /run/address /run/a\"}]}",
    );
    let _second = first_boot(&place, 2, &parameters);
    let mut worker =
        first_boot(&place, 3, &format!("{parameters} etcd.proxy=on provision.metadata-access=root"));
    first.wait_for("[ $(fleetctl list-machines --no-legend | wc -l) = 3 ] && grep -x 10.99.0.1 /run/a");
    assert_eq!(first.wait_for("etcdctl member list").matches("https://10.99.0.").count(), 2);

    serve("write_files: [{path: /etc/late, content: a}]");
    worker.power_cut();
    worker.boot(&place.network);
    worker.wait_for("grep -x 10.99.0.3 /run/a && [ ! -e /etc/late ]");
    check_firewall(&first, &server, [false; 4]);
    check_firewall(&worker, &server, [true, false, false, true]);
    worker.ask("systemctl stop netd-firewall; nft delete table inet proa-user-data");
    check_firewall(&worker, &server, [true; 4]);
    for damage in ["systemctl start netd-firewall", "nft flush ruleset"] {
        worker.ask(damage);
        worker.wait_for("nft list chain inet proa-user-data processes | grep reject");
    }
    check_firewall(&worker, &server, [true, false, false, true]);
    check_apply(&place, &first, &file);
}

/// Stands in for VMware's tool. The variables are files.
const RPC_TOOL: &str = r#"#!/bin/sh
read -r verb name value <<<"$1"
[ $verb = info-get ] || exec echo "$value" >/etc/$name
cat /etc/$name 2>/dev/null || { echo 'No value found' >&2; exit 1; }
"#;

#[test]
fn guestinfo_is_cleared_and_the_host_of_an_included_key_is_blocked() {
    let Some(place) = (has_image() && as_root_in_namespaces()).then(|| Place::new(1)) else { return };
    let (server, files) = (Server::start(GATEWAY), place.path("machine1/files"));
    let file = format!("#cloud-config\nproa:\n  key: {}\n", place.new_key("key"));
    server.route("GET /hetzner/v1/userdata", "", &file);
    let url = server.url.replace(GATEWAY, "boot.test");
    run(&format!(
        "mkdir -p '{0}'; cd '{0}'; mkdir -p etc usr/bin; touch usr/bin/vmware-rpctool; chmod +x usr/bin/*
         printf '127.0.0.1 localhost\\n{GATEWAY} boot.test\\n' >etc/hosts
         printf '#include\\n{url}/hetzner/v1/userdata\\n' | gzip | base64 -w0 >etc/guestinfo.userdata
         echo '<Property key=\"guestinfo.userdata\" value=\"old\"/>' >etc/guestinfo.ovfEnv",
        files.display()
    ));
    std::fs::write(files.join("usr/bin/vmware-rpctool"), RPC_TOOL).unwrap();
    let mut machine = first_boot(&place, 1, "provision.platform=vmware");
    let check = |machine: &Machine| {
        machine.wait_for("[ -s /var/lib/proa/key ] && systemctl is-active provision-prepare");
        assert_eq!(machine.ask("cat /etc/guestinfo.*").trim(), "");
        check_firewall(machine, &server, [true, false, false, true]);
    };
    check(&machine);
    // As on a real host, the variables are back after a power cycle.
    machine.power_cut();
    machine.boot(&place.network);
    check(&machine);
}

/// Checks whether root, a user, a container and one with the host's network can read the user data.
fn check_firewall(machine: &Machine, server: &Server, want: [bool; 4]) {
    machine.wait_for("systemctl is-active docker");
    machine.import_busybox("box");
    let callers = ["", "sudo -u core", "docker run --rm box", "docker run --rm --net=host box"];
    for (caller, is_allowed) in callers.into_iter().zip(want) {
        let output =
            machine.ask(&format!("{caller} busybox wget -qO- {}/hetzner/v1/userdata 2>&1; true", server.url));
        assert!(output.contains(if is_allowed { "#cloud-config" } else { "refused" }), "{caller}: {output}");
    }
}

fn check_apply(place: &Place, machine: &Machine, file: &str) {
    let operator = Operator::new(&place.path("home"));
    operator.run("proactl context add test --endpoints 10.99.0.1 --key-file ../key");
    operator.wait_for("proactl config show -m 00000001 etcd.name", &["user data"]);
    operator.write("user", &format!("{file}users: [{{name: anna, ssh_authorized_keys: [{SSH_KEY}]}}]"));
    operator.write("other", &cluster_file(&place.new_key("other")));
    operator.expect_error("proactl config apply -y -m 00000001 other", "belongs to cluster");

    let content = proa_provision_model::SecretBytes(std::fs::read(operator.home.join("user")).unwrap());
    let unconfirmed = serde_json::json!({"id": "a", "timeout_s": 600, "change": {"user_data": {"name": "user", "content": content}}});
    let socket = proa_machine_api::SOCKET;
    machine.ask(&format!("curl -s --fail-with-body --unix-socket {socket} -d '{unconfirmed}' localhost/v1/config/apply && id anna"));
    operator.run("proactl config revert -m 00000001");
    machine.ask("! id anna && [ ! -e /home/anna ]");

    operator.expect("proactl config apply -y -m 00000001 user", "+ /etc/passwd");
    assert_eq!(machine.ask("stat -c '%U %a' /home/anna/.ssh/authorized_keys"), "anna 600\n");
    operator.expect("proactl config apply -y -m 00000001 user", "Nothing to change");
    operator.write("user-data", &format!("{file}users: [{{name: deploy}}]"));
    operator.run(&script("docs/provisioning.md", "config apply --all", &[("--all", "--all --yes")]));
    assert_eq!(operator.run("proactl exec --all id deploy").matches("uid=").count(), 3);
}
