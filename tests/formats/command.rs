//! `proactl config validate`, and a check of whole directories of files.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_compose::{Node, Position, parse_untyped};
use proa_provision_model::{Config, Loader, Remote};

use crate::{PROGRAMS, load, sample};

/// The exit status, standard output and standard error.
fn validate(name: &str, content: &str, flags: &[&str]) -> (i32, String, String) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(name), content).unwrap();
    let mut command = Command::new(proa_test_support::paths::built_binary());
    command
        .arg0("proactl")
        .env_clear()
        .current_dir(&directory)
        .args(["config", "validate", name])
        .args(flags);
    let output = command.output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    (output.status.code().unwrap(), stdout, stderr)
}

#[test]
fn validate_needs_no_machine_and_no_context() {
    let file = sample("ignition-2.json");
    let (status, stdout, stderr) = validate("a.ign", &file, &[]);
    assert_eq!(
        (status, stdout.as_str()),
        (0, "a.ign is valid: 1 user, 4 files, 1 unit, 1 file system\nIt erases /dev/sdb.\n")
    );
    assert!(stderr.starts_with("warning: a.ign:7:7: storage.filesystems[1] has no effect"), "{stderr}");
    let printed: Config = serde_json::from_str(&validate("a.ign", &file, &["--json"]).1).unwrap();
    assert_eq!(printed, load(&file).unwrap().config);
    assert_eq!(validate("a.ign", &file, &["--strict"]).0, 1);
    assert_eq!(validate("network-config", "version: 2", &[]).0, 0);
    assert_eq!(validate("a", "instance-id: a", &["--type", "meta-data"]).0, 0);
    assert!(validate("a", "#include http://s.invalid/a", &[]).2.contains("was not downloaded"));
    for bad in ["", "variant: fcos", "#cloud-config\nproa: {parameters: [ip=nonsense]}"] {
        let (status, stdout, stderr) = validate("a", bad, &[]);
        assert_eq!((status, stdout.as_str(), stderr.lines().count()), (1, "", 1), "{stderr}");
    }
}

#[test]
fn unauthenticated_ports_need_the_parameter() {
    let key = format!("key: {}, ", proa_key::ClusterKey::from_random([1; 16]).reveal());
    let (lan, https) = ("'etcd.discovery=lan://a?size=3'", "'etcd.listen-client-urls=https://0.0.0.0:2379'");
    let drop_in = "write_files: [{path: /etc/systemd/system/etcd.service.d/a.conf, \
                   content: \"[Service]\\nEnvironment=ETCD_TRUSTED_CA_FILE=/a\"}]";
    #[rustfmt::skip]
    let rows = [
        ("a key",             key.as_str(), lan.to_owned(),                                     "",      [0, 0]),
        ("no key",            "",           lan.to_owned(),                                     "",      [0, 1]),
        ("an open cluster",   "",           format!("{lan}, proa.open"),                        "",      [0, 0]),
        ("auto-tls",          &key,         format!("{https}, etcd.auto-tls=true"),             "",      [1, 1]),
        ("allowed auto-tls",  &key,         format!("{https}, etcd.auto-tls=true, proa.open"),  "",      [0, 0]),
        ("a CA in a drop-in", &key,         format!("{https}, etcd.cert-file=/c"),              drop_in, [0, 0]),
    ];
    for (name, key, parameters, more, want) in rows {
        let file = format!("#cloud-config\nproa: {{{key}parameters: [{parameters}]}}\n{more}");
        let results = [&[][..], &["--strict"]].map(|flags| validate("a", &file, flags));
        assert_eq!(results.each_ref().map(|it| it.0), want, "{name}: {results:?}");
        assert!(results.iter().all(|it| it.2.contains("parameter proa.open") == (want[1] == 1)), "{name}");
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match path.is_dir() {
        true => fs::read_dir(path).unwrap().flat_map(|it| files(&it.unwrap().path())).collect(),
        false => vec![path.to_owned()],
    }
}

/// The warnings about a file, without its includes.
fn warnings(bytes: &[u8]) -> Result<Vec<String>, String> {
    let mut offline = |_: &Remote| Ok(None);
    let mut loader = Loader::new(&PROGRAMS, &mut offline);
    loader.user_data("f", bytes).map_err(|error| error.to_string())?;
    Ok(loader.finish().warnings.iter().map(ToString::to_string).collect())
}

/// The positions of the keys that no warning covers.
fn unreported<'a>(node: &'a Node, warnings: &[String]) -> Vec<&'a Position> {
    let is_open = |it: &&Node| {
        !warnings.iter().any(|line| line.starts_with(&format!("f:{}:{}: ", it.at.line, it.at.column)))
    };
    let values = || node.entries().map(|(_, it)| it).filter(is_open);
    let below = values().chain(node.items().iter().filter(is_open)).flat_map(|it| unreported(it, warnings));
    values().filter(|it| !it.is_zero()).map(|it| &it.at).chain(below).collect()
}

/// Misspells each key of each accepted file, which must be noticed. Returns the number of keys.
fn check_directory(directory: &Path) -> usize {
    let mut keys = 0;
    for path in files(directory) {
        let bytes = fs::read(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
        let result = warnings(&bytes);
        println!(
            "{}: {}",
            path.display(),
            result.as_ref().map_or_else(|it| format!("refused: {it}"), |_| "accepted".into())
        );
        let text = proa_base::text::decode_any(&bytes).replace("\r\n", "\n");
        let Ok(before) = result else { continue };
        let Ok((roots, _)) = parse_untyped(&Position::default(), &text) else {
            println!("  its keys are not checked, because it is not plain YAML");
            continue;
        };
        for at in roots.iter().flat_map(|root| unreported(root, &before)) {
            let mut lines: Vec<Vec<char>> =
                text.split_inclusive('\n').map(|it| it.chars().collect()).collect();
            lines[at.line - 1].insert(at.column, 'q');
            let after = warnings(lines.concat().iter().collect::<String>().as_bytes());
            assert_ne!(after.as_ref(), Ok(&before), "{}:{}:{}", path.display(), at.line, at.column);
            keys += 1;
        }
    }
    keys
}

#[test]
fn no_misspelled_key_of_the_samples_goes_unnoticed() {
    assert!(check_directory(Path::new("tests/formats/samples")) > 100);
}

#[test]
#[ignore = "needs a directory of provisioning files in PROA_PROVISIONING_FILES"]
fn no_misspelled_key_of_a_collection_goes_unnoticed() {
    let Some(directory) = std::env::var_os("PROA_PROVISIONING_FILES") else {
        return proa_test_support::prerequisites::skip("a directory in PROA_PROVISIONING_FILES");
    };
    let keys = check_directory(Path::new(&directory));
    println!("{keys} keys checked");
    assert!(keys > 0);
}
