//! Invalid, foreign and oversized files.

use base64::prelude::*;
use proa_provision_model::MAX_INPUT_BYTES;

use crate::{assert_refused, cloud_config, gzip, ignition, load, sample};

#[test]
fn invalid_cloud_config_is_refused_with_its_position() {
    #[rustfmt::skip]
    let cases = [
        ("hostname: a b",                                      "f:2:1: hostname: expected a host name"),
        ("coreos: yes",                                        "f:2:1: coreos: expected a mapping"),
        ("coreos:\n  update:\n    reboot-strategy: maybe",     "f:4:5: coreos.update.reboot-strategy:"),
        ("coreos: {units: [{name: ../a.service}]}",            "f:2:19: coreos.units[0].name:"),
        ("coreos: {units: [{name: a.service, command: run}]}", "expected one of start"),
        ("users: [{name: -r}]",                                "user or group name"),
        ("users: [{name: a, gecos: 'x:0'}]",                   "without a colon"),
        ("users: [{name: a, sudo: \"A=B\\nALL\"}]",            "expected one line"),
        ("write_files: [{path: /usr/bin/a}]",                  "read-only"),
        ("write_files: [{path: /etc/../usr/a}]",               "without .."),
        ("write_files: [{path: /a/b}, {path: /a}]",            "both a file and a directory"),
        ("write_files: [{path: /a, permissions: 0999}]",       "octal mode"),
        ("runcmd:\n  - echo a: b",                             "f:3:5: runcmd[0]: expected a string; quote"),
        ("bootcmd: [file -s /dev/a | grep xfs || mkfs.xfs /dev/a]", "could format a disk that holds data"),
        ("disk_setup: {/dev/sdb: {layout: [60, 60]}}",         "at most 100"),
        ("mounts: [[//nas/a, /mnt, cifs]]",                    "no CIFS"),
        ("proa: {parameters: [etcd.discovry=x]}",              "did you mean etcd.discovery"),
        ("proa: {parameters: ['etcd.name=a\" b \"']}",         "without quotes"),
        ("a: 1\n---\nb: 2",                                    "one YAML document"),
        ("a: [",                                               "invalid YAML"),
        ("systemd: {units: []}",                               "ct --in-file"),
    ];
    cases.iter().for_each(|(body, want)| assert_refused(load(cloud_config(body)), want));
}

#[test]
fn invalid_ignition_is_refused_with_its_position() {
    #[rustfmt::skip]
    let cases = [
        (r#""luks": [{"name": "a"}]"#,                                      "f:2:22: storage.luks[0].device"),
        (r#""luks": [{"name": "a/b", "device": "/dev/sdb"}]"#,              "expected up to 64 letters"),
        (r#""raid": [{"name": "a"}]"#,                                      "cannot create RAID"),
        (r#""files": [{"path": "a"}]"#,                                     "absolute path"),
        (r#""files": [{"path": "/a", "mode": "0644"}]"#,                    "decimal mode"),
        (r#""files": [{"path": "/a", "contents": "text"}]"#,                "expected a mapping"),
        (r#""files": [{"path": "/a", "contents": {"source": "s3://a/b"}}]"#, "expected an http"),
        (r#""filesystems": [{"device": "/dev/sdb", "format": "zfs"}]"#,     "expected ext4"),
        (r#""files": [] "links": []"#,                                      "f:2:25: invalid JSON"),
    ];
    cases
        .iter()
        .for_each(|(body, want)| assert_refused(load(ignition(&format!("\"storage\": {{{body}}}"))), want));
}

#[test]
fn other_formats_are_named() {
    for (text, want) in [
        ("variant: fcos\nversion: 1.5.0\n%{ if a }", "butane --strict"),
        ("passwd:\n  users: {{.users}}", "ct --in-file"),
        ("hostname: a", "#cloud-config"),
        ("#!/usr/bin/env python3", "sh or bash"),
        ("## template: jinja\n#cloud-config\nhostname: {{ a }}", "f:3:1: Jinja"),
        (r#"{"ignition": {"version": "4.0.0"}}"#, "unsupported version"),
    ] {
        assert_refused(load(text), want);
    }
}

#[test]
fn oversized_and_deeply_nested_files_are_refused() {
    let aliases: String = (1..30).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    let mebibyte = gzip(&[b'#'; 1 << 20]);
    let file = format!("- {{path: /a, encoding: gz+b64, content: {}}}\n", BASE64_STANDARD.encode(&mebibyte));
    let cases: [(Vec<u8>, &str); 8] = [
        (vec![b'#'; MAX_INPUT_BYTES + 1], "larger than 4 MiB"),
        (mebibyte.repeat(300), "after decompression"),
        ((0..9).fold(b"#".to_vec(), |it, _| gzip(&it)), "layers"),
        (cloud_config(&format!("write_files:\n{}", file.repeat(9))).into(), "exceed 4 MiB"),
        (cloud_config(&format!("a0: &a0 x\n{aliases}")).into(), "expanding its aliases"),
        (cloud_config(&"- ".repeat(50_000)).into(), "nested"),
        (ignition(&format!("\"a\": {}{}", "[".repeat(50_000), "]".repeat(50_000))).into(), "nested"),
        (cloud_config(&format!("a: [{}]", "a,".repeat(200_000))).into(), "lines and values"),
    ];
    cases.iter().for_each(|(bytes, want)| assert_refused(load(bytes), want));
}

#[test]
fn truncated_ignition_is_never_accepted() {
    let text = sample("ignition-3.json");
    (1..text.trim_end().len()).for_each(|end| assert_refused(load(&text[..end]), "invalid JSON"));
}
