//! What each format becomes.

use base64::prelude::*;
use proa_provision_model::{Addresses, Config, Extent, Kind};

use crate::{assert_refused, assert_warnings, cloud_config, gzip, ignition, load, load_with, sample, text};

#[test]
fn coreos_sections_become_settings_and_units() {
    let loaded = load(sample("coreos.yaml")).unwrap();
    assert_warnings(&loaded, &["f:19:7: coreos.units[0] has no effect: Proa has one etcd"]);
    let mut config = loaded.config;
    assert!(config.needs_addresses());
    config.substitute(&Addresses {
        private_ipv4: Some([10, 0, 0, 5].into()),
        public_ipv4: Some([192, 0, 2, 9].into()),
        ..Addresses::default()
    });
    assert!(!config.needs_addresses());
    let want = [
        "etcd.advertise-client-urls=http://192.0.2.9:2379",
        "etcd.discovery=lan://shop?size=3",
        "etcd.listen-client-urls=http://10.0.0.5:2379,http://127.0.0.1:2379",
        "fleet.agent-ttl=45s",
        "update.reboot-strategy=off",
        "update.reboot-window-length=1h",
        "update.reboot-window-start=Thu 04:00",
    ];
    assert_eq!(config.parameters, want);
    let files = [
        ("/etc/hostname", "node1\n"),
        ("/etc/motd", "Grüße\n"),
        ("/etc/systemd/network/10-lan.network", "[Match]\nName=eth1\n"),
        (
            "/etc/systemd/system/fleetd.service.d/20-metadata.conf",
            "[Service]\nEnvironment=\"FLEET_METADATA=host=%H\"\n",
        ),
        ("/etc/systemd/system/web.service", "[Service]\nExecStart=/opt/bin/web 10.0.0.5 $public_ipv4\n"),
        ("/etc/systemd/system/web.service.d/10-nice.conf", "[Service]\nNice=5\n"),
    ];
    assert_eq!(config.files.len(), files.len());
    files.iter().for_each(|(path, want)| assert_eq!(text(&config, path), *want));
    let motd = &config.files["/etc/motd"];
    assert_eq!(
        (motd.mode, motd.user.as_deref(), motd.group.as_deref()),
        (Some(0o640), Some("core"), Some("wheel"))
    );
    let units: Vec<_> =
        config.units.iter().map(|it| (it.name.as_str(), it.enabled, it.command.as_deref())).collect();
    assert_eq!(units, [("etcd.service", None, Some("start")), ("web.service", Some(true), None)]);
    assert_eq!(config.users["core"].ssh_keys.len(), 1);
}

#[test]
fn addresses_of_etcd_0_4_become_urls() {
    let loaded = load(cloud_config("coreos:\n etcd:\n  addr: 10.0.0.5:4001\n  peer-addr: 10.0.0.5:7002\n  peer-bind-addr: 10.0.0.5\n  snapshot: true")).unwrap();
    assert_warnings(&loaded, &["snapshot has no effect"]);
    let want = [
        "etcd.advertise-client-urls=http://10.0.0.5:4001",
        "etcd.listen-client-urls=http://0.0.0.0:4001,http://127.0.0.1:2379",
        "etcd.initial-advertise-peer-urls=http://10.0.0.5:7002",
        "etcd.listen-peer-urls=http://10.0.0.5:7002",
    ];
    assert_eq!(loaded.config.parameters, want);
}

#[test]
fn cloud_init_configures_users_files_and_disks() {
    let loaded = load(sample("cloud-init.yaml")).unwrap();
    assert_warnings(&loaded, &["f:10:1: package_upgrade has no effect"]);
    let config = &loaded.config;
    assert_eq!(config.parameters, ["proa.timezone=Europe/Berlin", "proa.ntp=10.0.0.1,10.0.0.2"]);
    let users: Vec<_> = config
        .users
        .iter()
        .map(|(name, it)| (format!("{name} {}", it.groups.join(",")), it.uid, it.ssh_keys.len()))
        .collect();
    assert_eq!(users, [("admin sudo,docker".into(), None, 1), ("deploy docker,adm".into(), Some(1200), 0)]);
    assert_eq!(text(config, "/etc/sudoers.d/90-deploy"), "\"deploy\" ALL=(ALL) NOPASSWD:ALL\n");
    assert_eq!(text(config, "/etc/hosts"), "127.0.1.1 vm1.example.com vm1\n");
    assert_eq!(text(config, "/etc/fstab"), "LABEL=data /mnt/my\\040data auto defaults,nofail 0 2\n");
    assert_eq!(text(config, "/opt/version"), "1.10-rc");
    assert_eq!(config.files["/opt/binary"].parts()[0].bytes().unwrap(), [0, 255]);
    let (disk, filesystem) = (&config.storage.disks[0], &config.storage.filesystems[0]);
    assert_eq!(
        disk.partitions.iter().map(|it| it.size).collect::<Vec<_>>(),
        [Some(Extent::Percent(25)), None]
    );
    assert_eq!(
        (filesystem.device.as_str(), filesystem.path.as_deref()),
        ("/dev/nvme1n1p2", Some("/mnt/my data"))
    );
    assert!(!disk.wipe && !filesystem.wipe);
}

#[test]
fn commands_run_in_order_with_their_arguments_intact() {
    let config = load(sample("cloud-init.yaml")).unwrap().config;
    assert!(!config.needs_addresses());
    let run = |number| {
        let script = text(&config, &format!("/var/lib/proa/scripts/{number}"));
        String::from_utf8(std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout)
            .unwrap()
    };
    assert_eq!([1, 2].map(run), ["early\n", "it's $HOME||010|own\n"]);
    let [boot, once] =
        [1, 2].map(|it| text(&config, &format!("/etc/systemd/system/user-script-{it}.service")));
    assert!(
        !boot.contains("Condition")
            && once.contains("ConditionPathExists=!")
            && once.contains("user-script-1")
    );
}

#[test]
fn json_that_is_not_yaml_is_read() {
    let body =
        r#""storage": {"files": [{"path": "\/a", "contents": {"source": "data:,\ud83d\ude00\\ud83d"}}]}"#;
    assert_eq!(text(&load(ignition(&body.replace(' ', "\n\t"))).unwrap().config, "/a"), "😀\\ud83d");
}

#[test]
fn an_ssh_key_from_a_web_page_works() {
    let pasted = sample("coreos.yaml").replace("ed25519 ", "ed25519\u{a0}");
    assert_eq!(load(pasted).unwrap().config, load(sample("coreos.yaml")).unwrap().config);
}

#[test]
fn dockers_command_line_cannot_replace_the_container_setup() {
    for body in [
        "coreos: {units: [{name: docker.service, content: ExecStart=a}]}",
        "coreos: {units: [{name: docker.service, drop-ins: [{name: a.conf, content: ExecStart=a}]}]}",
        "write_files: [{path: /run/systemd/system/docker.service.d/a.conf, content: ExecStart=a}]",
    ] {
        let loaded = load(cloud_config(body)).unwrap();
        assert_warnings(&loaded, &["cannot be replaced"]);
        assert_eq!(loaded.config, Config::default());
    }
}

#[test]
fn modes_mean_what_their_authors_meant() {
    for (given, want) in
        [("0644", 0o644), ("644", 0o644), ("'400'", 0o400), ("0o755", 0o755), ("420", 0o644), ("0420", 0o420)]
    {
        let config =
            load(cloud_config(&format!("write_files: [{{path: /a, permissions: {given}}}]"))).unwrap().config;
        assert_eq!(config.files["/a"].mode, Some(want), "{given}");
    }
}

#[test]
fn ignition_3_leaves_the_system_disk_alone() {
    let loaded = load(sample("ignition-3.json")).unwrap();
    assert_warnings(
        &loaded,
        &["mitigations has no", "disks[1] has no", "filesystems[1] has no", "units[1] has no"],
    );
    let config = &loaded.config;
    assert_eq!(config.parameters, ["proa.timezone=Asia/Tokyo", "update.group=beta"]);
    assert_eq!(config.removed_parameters, ["proa.autologin"]);
    assert_eq!(text(config, "/etc/motd"), "a+b c!");
    assert_eq!((config.files["/srv/app"].mode, config.files["/etc/motd"].overwrite), (Some(0o750), false));
    assert_eq!(
        config.files["/etc/systemd/system/locksmithd.service"].kind,
        Kind::Symlink("/dev/null".into())
    );
    let ([disk], [filesystem]) = (&config.storage.disks[..], &config.storage.filesystems[..]) else {
        panic!("{config:?}")
    };
    assert_eq!((disk.partitions[0].start, disk.partitions[0].size), (None, Some(Extent::Mib(512))));
    assert!(!disk.wipe && !filesystem.wipe && config.units.is_empty());
}

#[test]
fn ignition_2_puts_files_on_named_file_systems() {
    let loaded = load(sample("ignition-2.json")).unwrap();
    assert_warnings(&loaded, &["filesystems[1] has no effect"]);
    let config = &loaded.config;
    assert_eq!(text(config, "/run/proa/filesystems/data/a"), "1");
    assert!(
        config.files["/etc/b"].overwrite && config.storage.filesystems[0].wipe && !config.needs_addresses()
    );
    assert_eq!(
        text(config, "/etc/systemd/system/etcd-member.service.d/20.conf"),
        "ExecStart=/usr/bin/etcd --name a"
    );
    assert_eq!(config.users["ops"].uid, Some(1100));
}

#[test]
fn the_encoding_of_a_file_does_not_matter() {
    for name in ["coreos.yaml", "cloud-init.yaml", "ignition-2.json", "ignition-3.json"] {
        let want = load(sample(name)).unwrap();
        let windows = format!("\u{feff}{}", sample(name).replace('\n', "\r\n"));
        let [little, big] = [u16::to_le_bytes, u16::to_be_bytes]
            .map(|order| windows.encode_utf16().flat_map(order).collect::<Vec<_>>());
        let wrapped = |bytes: &[u8]| {
            BASE64_STANDARD.encode(bytes).as_bytes().chunks(76).collect::<Vec<_>>().join(&b'\n')
        };
        for bytes in [gzip(&big), wrapped(&gzip(&little)), wrapped(&little[2..]), little, big, windows.into()]
        {
            let got = load(bytes).unwrap();
            assert_eq!((&got.config, &got.warnings), (&want.config, &want.warnings), "{name}");
        }
        assert_eq!(serde_json::from_value::<Config>(serde_json::json!(want.config)).unwrap(), want.config);
    }
}

#[test]
fn module_options_and_fsck_parameters_are_kept_if_they_take_effect() {
    let kept = ["nf-conntrack.hashsize=4096", "modprobe.blacklist=e1000", "fsck.mode=force"];
    let loaded = load(cloud_config(&format!("proa: {{parameters: {kept:?}}}"))).unwrap();
    assert_eq!(loaded.config.parameters, kept);
    assert_refused(load(cloud_config("proa: {parameters: [modprobe.blacklist=ahci]}")), "boot loader");

    let arguments = [&kept[..], &["modprobe.blacklist=ahci"]].concat();
    let loaded = load(ignition(&format!(r#""kernelArguments": {{"shouldExist": {arguments:?}}}"#))).unwrap();
    assert_eq!(loaded.config.parameters, kept);
    assert_warnings(&loaded, &["modprobe.blacklist has no effect"]);
}

#[test]
fn the_cluster_key_never_becomes_a_parameter_or_a_message() {
    let key = proa_key::ClusterKey::from_random([7; 16]).reveal();
    let files = |name: &str| {
        [
            cloud_config(&format!("proa: {{{name}: \"{key}\\n\", parameters: [etcd.name=$private_ipv4]}}")),
            ignition(&format!(
                r#""kernelArguments": {{"shouldExist": ["proa.{name}={key}", "etcd.name=$private_ipv4"]}}"#
            )),
        ]
    };
    for file in files("key") {
        let config = load(&file).unwrap().config;
        assert_eq!(config.key.unwrap().0, format!("{key}\n").as_bytes());
        assert_eq!(config.parameters, ["etcd.name=$private_ipv4"]);
        // The machine would start without authentication.
        for (right, wrong) in [("proa: ", "prao: "), ("shouldExist", "shouldExists"), ("proa.", "prao.")] {
            if file.contains(right) {
                assert_refused(load(file.replace(right, wrong)), "cluster key");
            }
        }
    }
    for file in files("kye") {
        assert!(!load(file).unwrap_err().contains(&key));
    }
}

#[test]
fn unknown_and_repeated_keys_are_reported_at_any_depth() {
    let loaded = load(cloud_config(
        "hostname: a\nhostname: b\nusers:\n  - name: x\n    shel: /bin/sh\nrole:\nrun_cmd: ls\nruncmd: b",
    ))
    .unwrap();
    let want = [
        "f:2:1: hostname has no effect: it is defined again on line 3",
        "f:6:5: users[0].shel has no effect: unknown key; did you mean shell?",
        "f:7:1: role has no effect",
        "f:9:1: runcmd has no effect: it is also defined",
    ];
    assert_warnings(&loaded, &want);
}

#[test]
fn later_inputs_take_precedence_and_a_bad_one_adds_nothing() {
    let loaded = load_with(&[], |loader| {
        loader.meta_data("m", b"instance-id: 007\nlocal-hostname: a.internal\npublic-keys: {one: first}")?;
        loader.user_data("u", b"#cloud-config\nhostname: b\nuser: ops\ntimezone: Asia/Tokyo")?;
        loader.user_data("bad", b"#cloud-config\nhostname: c\nproa: {key: ''}").unwrap_err();
        loader.user_data("v", b"#cloud-config\ntimezone: UTC")
    });
    let loaded = loaded.unwrap();
    assert_eq!(loaded.instance_id.unwrap(), "007");
    assert_eq!(text(&loaded.config, "/etc/hostname"), "b\n");
    assert_eq!(loaded.config.users["ops"].ssh_keys, ["first"]);
    assert_eq!(loaded.config.parameters, ["proa.timezone=UTC"]);
}

#[test]
fn obsolete_fleet_settings_are_reported_and_not_set() {
    for name in ["verify_units", "authorized_keys_file", "enable_grpc"] {
        let loaded = load(cloud_config(&format!("coreos: {{fleet: {{{name}: true}}}}"))).unwrap();
        assert_warnings(&loaded, &["it is obsolete"]);
        assert!(loaded.config.parameters.is_empty(), "{name}");
    }
}

#[test]
fn only_an_explicit_partition_lets_overwrite_replace_a_file_system() {
    for (partition, want) in [("", false), (", partition: auto", false), (", partition: 1", true)] {
        let loaded = load(cloud_config(&format!(
            "disk_setup: {{/dev/sdb: {{layout: true}}}}\nmounts: [[sdb, /var/lib/docker]]\n\
             fs_setup: [{{device: sdb, filesystem: xfs, overwrite: true{partition}}}]"
        )))
        .unwrap();
        assert_warnings(&loaded, &["nothing is stored in /var/lib/docker"]);
        assert_eq!(loaded.config.storage.filesystems[0].wipe, want);
        assert!(text(&loaded.config, "/etc/fstab").contains("/dev/sdb1 "));
    }
}
