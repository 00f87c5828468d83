//! Requests for disk encryption.

use crate::{assert_refused, assert_warnings, cloud_config, ignition, load, text};

fn luks(volumes: &str) -> String {
    ignition(&format!(r#""storage": {{"luks": [{volumes}]}}"#))
}

#[test]
fn ignition_selects_the_tpm_and_tang() {
    let root = |clevis| {
        luks(&format!(
            r#"{{"name": "root", "device": "/dev/disk/by-partlabel/root", "wipeVolume": true, "clevis": {clevis}}}"#
        ))
    };
    let thumbprint = "a".repeat(43);
    let pinned = format!(
        r#"{{"tang": [{{"url": "http://a", "thumbprint": "{thumbprint}"}}, {{"url": "http://b"}}]}}"#
    );
    for (clevis, want) in [
        ("{}", "proa.encrypt=true".to_owned()),
        (r#"{"tpm2": true, "threshold": 1}"#, "proa.encrypt=true".into()),
        (r#"{"tpm2": true, "tang": [{"url": "http://a"}]}"#, "proa.encrypt=true proa.tang=http://a".into()),
        (&pinned, format!("proa.encrypt=tang proa.tang=http://a#{thumbprint},http://b")),
    ] {
        let loaded = load(root(clevis)).unwrap();
        assert_warnings(&loaded, &[]);
        assert_eq!((loaded.config.parameters.join(" "), loaded.config.storage.luks.len()), (want, 0));
    }
    assert_refused(load(root(r#"{"tpm2": true, "threshold": 2}"#)), "any one way of unlocking");
    assert_refused(load(root(r#"{"custom": {"pin": "sss"}}"#)), "custom pins");
    assert_refused(load(root(r#"{"tang": [{"url": "http://a b"}]}"#)), "expected http://HOST:PORT");
}

#[test]
fn an_encrypted_data_disk_encrypts_var_too() {
    let volume = r#"{"name": "data", "device": "/dev/sdb", "keyFile": {"source": "data:,a"}}"#;
    let loaded = load(luks(volume)).unwrap();
    assert_warnings(&loaded, &["keyFile has no effect"]);
    assert_eq!(loaded.config.parameters, ["proa.encrypt=true"]);
    assert_eq!(loaded.config.storage.luks[0].paths()[0], "/dev/mapper/data");
    assert_refused(
        load(luks(&format!(r#"{volume}, {{"name": "data", "device": "/dev/sdc"}}"#))),
        "already defined",
    );
}

#[test]
fn no_other_part_of_a_file_weakens_a_volume() {
    let tang = r#"{"name": "a", "device": "/dev/sdb", "clevis": {"tang": [{"url": "http://a"}]}}"#;
    let mixed =
        luks(&format!(r#"{tang}, {{"name": "b", "device": "/dev/sdc", "clevis": {{"tpm2": true}}}}"#));
    assert_eq!(load(mixed).unwrap().config.parameters[0], "proa.encrypt=tang");
    let disabled = format!(
        r#""storage": {{"luks": [{tang}]}}, "kernelArguments": {{"shouldExist": ["proa.encrypt=false"]}}"#
    );
    assert_refused(load(ignition(&disabled)), "conflicts with storage.luks");
    let raw = format!(
        r#""storage": {{"luks": [{tang}], "filesystems": [{{"device": "/dev/sdb", "format": "xfs"}}]}}"#
    );
    assert_refused(load(ignition(&raw)), "use /dev/mapper/a");
}

#[test]
fn file_systems_and_their_mounts_move_into_volumes() {
    let body = "fs_setup:
- {device: /dev/sdb1, partition: none, filesystem: xfs, overwrite: true}
- {device: /dev/sdb10, filesystem: swap}
mounts: [[/dev/sdb10, none, swap], [/dev/sdb11, /srv/c], [LABEL=d, /srv/d]]
write_files: [{path: /etc/systemd/system/srv-a.mount, content: \"[Mount]\\nWhat = /dev/sdb1\\n\"}]";
    let mut config = load(cloud_config(body)).unwrap().config;
    config.encrypt_data_disks();
    let volumes =
        Vec::from_iter(config.storage.luks.iter().map(|it| (it.name.as_str(), it.device.as_str(), it.wipe)));
    assert_eq!(volumes, [("data1", "/dev/sdb1", true), ("data2", "/dev/sdb10", false)]);
    assert_eq!(config.storage.filesystems[1].device, "/dev/mapper/data2");
    assert_eq!(text(&config, "/etc/systemd/system/srv-a.mount"), "[Mount]\nWhat = /dev/mapper/data1\n");
    let fstab = text(&config, "/etc/fstab");
    assert_eq!(
        Vec::from_iter(fstab.lines().filter_map(|it| it.split(' ').next())),
        ["/dev/mapper/data2", "/dev/sdb11", "LABEL=d"]
    );
    let once = config.clone();
    config.encrypt_data_disks();
    assert_eq!(config, once);
}
