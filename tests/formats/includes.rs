//! Includes, merging, downloads and MIME messages.

use proa_provision_model::{Content, Kind, Loaded};
use serde_json::{Value, json};

use crate::{assert_refused, assert_warnings, gzip, ignition, load, load_with, text};

/// The test vector for "abc" in FIPS 180-2.
const ABC: &str = "sha256-ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn load_parent(version: &str, config: Value, child: &str) -> Result<Loaded, String> {
    let file = |path| json!({"path": path, "contents": {"source": "data:,parent"}});
    let parent = json!({
        "ignition": {"version": version, "config": config},
        "storage": {"files": [file("/a"), file("/b")]},
    });
    load_with(&[("child", child)], |it| it.user_data("f", parent.to_string().as_bytes()))
}

#[test]
fn ignition_merges_fields_appends_entries_or_replaces_everything() {
    let source = json!({"source": "http://s.invalid/child"});
    let child = ignition(
        r#""x": 1, "storage": {"files": [{"path": "/a", "mode": 384}], "links": [{"path": "/b", "target": "a"}]}"#,
    );
    let merged =
        load_parent("3.0.0", json!({"merge": [source], "replace": {"source": null}}), &child).unwrap();
    assert_warnings(&merged, &["http://s.invalid/child:2:1: x has no effect"]);
    assert_eq!((text(&merged.config, "/a"), merged.config.files["/a"].mode), ("parent".into(), Some(0o600)));
    assert_eq!(merged.config.files["/b"].kind, Kind::Symlink("a".into()));

    let child = r#"{"ignition": {"version": "2.2.0"}, "storage": {"files": [
        {"filesystem": "root", "path": "/a", "append": true, "contents": {"source": "data:,+child"}}]}}"#;
    assert_eq!(
        text(&load_parent("2.2.0", json!({"append": [source]}), child).unwrap().config, "/a"),
        "parent+child"
    );
    let replaced = load_parent("2.2.0", json!({"replace": source}), child).unwrap();
    assert_warnings(&replaced, &["storage has no effect"]);
    assert_eq!((replaced.config.files.len(), text(&replaced.config, "/a")), (1, "+child".into()));
    for url in ["http://s.invalid/child", "data:,{}"] {
        let config = json!({"merge": [{"source": url, "verification": {"hash": ABC}}]});
        assert_refused(load_parent("3.1.0", config, child), "hash mismatch");
    }
}

#[test]
fn downloads_keep_their_proxy_headers_and_hash() {
    for (host, is_proxied) in
        [("a.invalid", true), ("x.lan.invalid:8443", false), ("plan.invalid", true), ("10.1.2.3", false)]
    {
        let file = json!({
            "ignition": {"version": "3.1.0", "proxy": {"httpProxy": "http://p.invalid", "noProxy": ["lan.invalid", "10.0.0.0/8"]}},
            "storage": {"files": [{"path": "/a", "contents": {
                "source": format!("https://me:secret@{host}/a?token"), "compression": "gzip",
                "verification": {"hash": ABC}, "httpHeaders": [{"name": "X-A", "value": "1"}],
            }}]},
        });
        let config = load(file.to_string()).unwrap().config;
        let [Content::Remote(remote)] = config.files["/a"].parts() else { panic!("{config:?}") };
        assert_eq!((remote.name(), remote.proxy.is_some()), (format!("https://{host}/a"), is_proxied));
        assert_eq!(remote.headers, [("X-A".into(), "1".into())]);
        assert_eq!(remote.decode(gzip(b"abc"), 100).unwrap(), b"abc");
        assert!(remote.decode(gzip(b"abd"), 100).unwrap_err().contains("hash mismatch"));
    }
}

#[test]
fn loops_and_floods_of_includes_are_refused() {
    let flood = "#include http://s.invalid/empty\n".repeat(101);
    let served = [
        ("a", "#include\nhttp://s.invalid/b"),
        ("b", "#include\nhttp://s.invalid/a"),
        (
            "c",
            r#"{"ignition": {"version": "3.0.0", "config": {"replace": {"source": "http://s.invalid/c"}}}}"#,
        ),
        ("flood", &flood),
        ("empty", ""),
    ];
    for (name, want) in [
        ("a", "/b:2:1: the includes form a loop"),
        ("c", "loop"),
        ("flood", "more than 100"),
        ("x", "not found"),
    ] {
        assert_refused(
            load_with(&served, |it| {
                it.user_data("f", format!("#include http://s.invalid/{name}").as_bytes())
            }),
            want,
        );
    }
}

#[test]
fn all_parts_of_a_mime_message_apply() {
    let message = "MIME-Version: 1.0\nContent-Type: multipart/mixed;\n boundary=\"==b==\"\n\n\
        --==b==\nContent-Type: text/cloud-config\nContent-Transfer-Encoding: base64\n\naG9zdG5hbWU6IGE=\n\
        --==b==\nContent-Type: text/x-shellscript\nContent-Transfer-Encoding: quoted-printable\n\na=3D=\n%41\n\
        --==b==\n\n#cloud-config\nx: 1\n";
    assert_refused(load(message), "truncated");
    let loaded = load(format!("{message}--==b==--\n")).unwrap();
    assert_warnings(&loaded, &["f[part 3]:2:1: x has no effect"]);
    assert_eq!(text(&loaded.config, "/etc/hostname"), "a\n");
    assert_eq!(text(&loaded.config, "/var/lib/proa/scripts/1"), "#!/bin/sh\na=%41\n");
}
