//! What platforms add to an operator's file, and the keys that are taken from a file with errors.

use proa_provision_model::{Config, Loader, Remote};

use crate::network::network;
use crate::{PROGRAMS, assert_refused, assert_warnings, cloud_config, ignition, load, load_with, text};

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH";
const MEMBER_LIST: &str = "etcd.initial-cluster=a=http://10.0.0.1:2380";

pub const PRIVATE_NETWORKS: &str = "\
- ip: 10.8.0.4\n  alias_ips: []\n  interface_num: 2\n  mac_address: 86:00:00:00:00:02\n  network_id: 22
  network_name: backup\n  network: 10.8.0.0/16\n  subnet: 10.8.0.0/24\n  gateway: 10.8.0.1
- ip: 10.7.0.4\n  alias_ips: [10.7.0.9]\n  interface_num: 1\n  mac_address: 86:00:00:00:00:01\n";

#[test]
fn hetzners_first_private_interface_has_the_private_address() {
    for (body, want) in
        [(PRIVATE_NETWORKS, "10.7.0.4"), ("- ip: 10.9.0.2\n- ip: 10.1.0.2", "10.9.0.2"), ("[]\n", "")]
    {
        let loaded = load_with(&[], |it| it.private_networks("f", body.as_bytes())).unwrap();
        assert_warnings(&loaded, &[]);
        assert_eq!(loaded.addresses.substitute("$private_ipv4"), want);
    }
    assert_refused(load_with(&[], |it| it.private_networks("f", b"- ip: soon")), "expected an IPv4 address");
}

#[test]
fn an_unusable_name_server_is_left_out() {
    for config in [
        "{version: 1, config: [{type: physical, name: eth0, subnets: [{type: dhcp4}]},
            {type: nameserver, address: [10.0.0.2, 'fe80::1%vmbr0']}]}",
        "{version: 2, ethernets: {eth0: {dhcp4: true, nameservers: {addresses: ['fe80::1%vmbr0', 10.0.0.2]}}}}",
    ] {
        let loaded = network(config).unwrap();
        assert_warnings(&loaded, &["the DNS server fe80::1%vmbr0 is not used"]);
        let file = text(&loaded.config, "/etc/systemd/network/40-provision-eth0.network");
        assert_eq!(Vec::from_iter(file.lines().filter(|it| it.starts_with("DNS="))), ["DNS=10.0.0.2"]);
    }
}

#[test]
fn proxmoxs_unquoted_ssh_keys_keep_their_comments() {
    let keys = ["work: laptop", "a: b: c", "anna's:", "plain"].map(|comment| format!("{SSH_KEY} {comment}"));
    let list: String = keys.iter().map(|key| format!("  - {key}\n")).collect();
    let file = format!(
        "ssh_authorized_keys:\n{list}write_files:\n- path: /a\n  content: |\n{}",
        list.replace("  -", "    -")
    );
    let loaded = load(cloud_config(&file)).unwrap();
    assert_warnings(&loaded, &[]);
    assert_eq!(loaded.config.users["core"].ssh_keys, keys);
    assert_eq!(text(&loaded.config, "/a"), list.replace("  -", "-"));
}

#[test]
fn the_later_file_decides_how_the_store_bootstraps() {
    let file = |parameters: &[&str]| cloud_config(&format!("proa: {{parameters: {parameters:?}}}"));
    let methods: [&[&str]; 4] = [
        &["etcd.discovery=lan://a?size=3"],
        &["etcd.discovery-srv=example.com", "etcd.discovery-srv-name=a"],
        &["etcd.discovery-token=a", "etcd.discovery-endpoints=http://10.0.0.9:2379"],
        &[MEMBER_LIST],
    ];
    for (first, second) in methods.into_iter().flat_map(|first| methods.map(|second| (first, second))) {
        let loaded = load_with(&[], |it| {
            it.user_data("image", file(first).as_bytes())?;
            it.user_data("platform", file(second).as_bytes())
        });
        assert_eq!(loaded.unwrap().config.parameters, second);
        if first != second {
            assert_refused(load(file(&[first, second].concat())), "specify one way to bootstrap");
        }
    }
    load(file(&["etcd.discovery=", MEMBER_LIST])).unwrap();
}

#[test]
fn every_operation_that_can_destroy_data_is_listed() {
    let disks = r#""storage": {"disks": [{"device": "/dev/sdb", "partitions": [
        {"number": 1, "shouldExist": false, "wipePartitionEntry": true},
        {"label": "data", "sizeMiB": 8, "wipePartitionEntry": true}, {"number": 3}]}]}"#;
    let want = [
        "It deletes partition 1 of /dev/sdb.",
        "It replaces partition data of /dev/sdb, unless that matches already.",
    ];
    assert_eq!(load(ignition(disks)).unwrap().config.storage.erasures(), want);
    let loaded = load(cloud_config("fs_setup: [{device: /dev/sdc, filesystem: ext4, overwrite: true}]"));
    assert_eq!(
        loaded.unwrap().config.storage.erasures(),
        ["It erases /dev/sdc, unless that has a known signature."]
    );
}

pub fn salvage(bytes: &[u8]) -> Config {
    let mut offline = |_: &Remote| Err("offline".to_owned());
    let mut loader = Loader::new(&PROGRAMS, &mut offline).skipping_errors();
    loader.user_data("f", bytes).unwrap();
    loader.finish().config
}

#[test]
fn the_keys_survive_an_error_anywhere_else_in_the_file() {
    let output = std::process::Command::new(proa_test_support::paths::built_binary())
        .args(["proa-key", "generate"])
        .output();
    let key = String::from_utf8(output.unwrap().stdout).unwrap().trim().to_owned();
    let access = format!("ssh_authorized_keys: [{SSH_KEY}]\nproa:\n  key: {key}\n");
    let errors =
        ["write_files: [{path: /usr/a}]\n", "users: [{name: a/b}]\n", "runcmd: [\n", "hostname: a: b\n"];
    let mut files = errors.map(|error| cloud_config(&format!("{error}{access}"))).to_vec();
    files.push(cloud_config(&format!("{access}  parameters: [etcd.nmae=a]")));
    files.push(ignition(&format!(
        r#""storage": {{"raid": [{{"name": "a", "devices": ["/dev/sdb"]}}]}},
           "passwd": {{"users": [{{"name": "core", "sshAuthorizedKeys": ["{SSH_KEY}"]}}]}},
           "kernelArguments": {{"shouldExist": ["etcd.nmae=a", "proa.key={key}"]}}"#
    )));
    for file in files {
        assert!(load(&file).is_err(), "{file}");
        let config = salvage(file.as_bytes());
        assert_eq!(config.administrator_keys(), [SSH_KEY], "{file}");
        assert!(config.key.is_some(), "{file}");
    }
}

#[test]
fn only_users_with_root_access_are_administrators() {
    let users = "users:
        - {name: a, ssh_authorized_keys: [a], sudo: 'ALL=(ALL) NOPASSWD:ALL'}
        - {name: b, ssh_authorized_keys: [b], groups: [wheel]}
        - {name: c, ssh_authorized_keys: [c], sudo: 'ALL=(ALL) NOPASSWD:/usr/bin/ls'}
        - {name: d, ssh_authorized_keys: [d], sudo: 'ALL=(nobody) ALL'}
        - {name: e, ssh_authorized_keys: [e]}
        - {name: core, ssh_authorized_keys: [f], sudo: false}";
    assert_eq!(load(cloud_config(users)).unwrap().config.administrator_keys(), ["a", "b"]);
}
