//! Plans against a small root directory.

#![allow(clippy::unwrap_used)]

use std::fs;

use proa_config::change::UserData;
use proa_provision_model::SecretBytes;

use super::*;
use crate::source::Includes;

const FILE: &str = r#"{"ignition": {"version": "3.4.0"},
  "passwd": {"users": [{"name": "anna", "groups": ["sudo", "new"]}, {"name": "bob", "uid": 1000}]},
  "storage": {"files": [{"path": "/etc/hosts", "append": [{"source": "data:,two%0A"}]},
                        {"path": "/home/anna/a", "user": {"name": "anna"}, "contents": {"source": "data:,a"}},
                        {"path": "/data/kept", "contents": {"source": "data:,new"}}]},
  "systemd": {"units": [{"name": "a@.service", "contents": "[Install]\nWantedBy=b@%i.target"},
                        {"name": "a@1.service", "enabled": true}]}}"#;

fn config(text: &str) -> Config {
    let file = UserData { name: "test".into(), content: SecretBytes(text.into()) };
    crate::live::load(&file, &[], Includes::Skip).unwrap().config
}

fn root() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let files = [("/etc/group", "sudo:x:150:core\n"), ("/etc/hosts", "one\n#two\n"), ("/data/kept", "old")];
    write_files(root.path(), &files.map(|(path, text)| (path.into(), Some(File::new(text, 0o644)))).into())
        .unwrap();
    std::os::unix::fs::symlink("var/home", root.path().join("home")).unwrap();
    root
}

/// Writes the first `count` changes, without the owners that only root could set.
fn apply(root: &Path, count: usize) -> usize {
    let mut changes: Files = files(&config(FILE), root).unwrap().files.into_iter().take(count).collect();
    changes.values_mut().flatten().for_each(|file| file.owner = None);
    write_files(root, &changes).unwrap();
    changes.len()
}

#[test]
fn an_interrupted_plan_leads_to_the_same_files() {
    for count in 0..=apply(root().path(), usize::MAX) {
        let root = root();
        apply(root.path(), count);
        apply(root.path(), usize::MAX);
        for (path, want) in [
            ("etc/passwd", "bob:x:1000:1000::/home/bob:/bin/bash\nanna:x:1001:1001::/home/anna:/bin/bash\n"),
            ("etc/group", "sudo:x:150:core,anna\nbob:x:1000:\nanna:x:1001:\nnew:x:700:anna\n"),
            ("etc/hosts", "one\n#two\ntwo\n"),
            ("var/home/anna/a", "a"),
            ("data/kept", "old"),
        ] {
            assert_eq!(fs::read_to_string(root.path().join(path)).unwrap(), want, "after {count} changes");
        }
        assert!(root.path().join("etc/systemd/system/b@1.target.wants/a@1.service").is_symlink());
    }
}

#[test]
fn a_file_that_cannot_be_written_fails_the_plan() {
    for (storage, want) in [
        (r#""files": [{"path": "/a", "user": {"name": "nemo"}}]"#, "the user nemo does not exist"),
        (r#""files": [{"path": "/etc/hosts/a"}]"#, "/etc/hosts is not a directory"),
        (r#""links": [{"path": "/data", "target": "/a", "overwrite": true}]"#, "not empty"),
        (r#""links": [{"path": "/a", "target": "/b", "hard": true}]"#, "/b does not exist"),
    ] {
        let config = config(&format!(r#"{{"ignition": {{"version": "3.4.0"}}, "storage": {{{storage}}}}}"#));
        let error = files(&config, root().path()).err().unwrap();
        assert!(error.contains(want), "{error}");
    }
}
