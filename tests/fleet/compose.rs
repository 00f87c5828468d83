//! `fleetctl config` and `fleetctl verify` with Compose files.

use std::{env, fs, os::unix::fs::symlink, path::Path, process::Output};

use proa_test_support::compose::{json, projects, run_in};
use proa_test_support::{etcd::proa, place::said, prerequisites::skip};
use serde_json::Value;

fn fleetctl(directory: &Path, arguments: &str) -> Output {
    run_in(directory, &proa(), &format!("fleetctl {arguments}"))
}

/// Each `model.json` is the output of Docker Compose 5.5.1, with `/project` for the directory.
#[test]
fn config_prints_the_recorded_model_as_json_and_as_yaml() {
    let scratch = tempfile::tempdir().unwrap();
    for entry in fs::read_dir("tests/stacks").unwrap() {
        let project = fs::canonicalize(entry.unwrap().path()).unwrap();
        let recorded = fs::read_to_string(project.join("model.json")).unwrap();
        let want: Value =
            serde_json::from_str(&recorded.replace("/project", project.to_str().unwrap())).unwrap();
        assert_eq!(json(&fleetctl(&project, "config -p t --json")).unwrap(), want);
        fs::write(scratch.path().join("resolved.yaml"), fleetctl(&project, "config -p t .").stdout).unwrap();
        assert_eq!(json(&fleetctl(scratch.path(), "config -f resolved.yaml --json")).unwrap(), want);
        let verified = fleetctl(&project, "verify");
        assert!(verified.status.success(), "{}", said(&verified));
    }
}

#[test]
fn verify_prints_each_warning_and_refusal_on_its_own_line() {
    let project = tempfile::tempdir().unwrap();
    let site = project.path().join("site");
    fs::create_dir(&site).unwrap();
    symlink("../a.yml", site.join("outside")).unwrap();
    symlink(".", site.join("loop")).unwrap();
    let text =
        "services:\n  web:\n    volumes: ['./site:/site:ro']\n    build: {ssh: [default]}\n    gpus: all\n";
    fs::write(project.path().join("a.yml"), text).unwrap();
    let output = fleetctl(project.path(), "verify a.yml");
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8(output.stderr).unwrap();
    let want = [
        "loop is not shipped",
        "outside is not shipped",
        "a.yml:4: services.web.build",
        "a.yml:5: services.web.gpus",
    ];
    assert_eq!(errors.lines().count(), want.len(), "{errors}");
    assert!(errors.lines().zip(want).all(|(line, want)| line.contains(want)), "{errors}");
}

#[test]
fn a_dash_reads_standard_input() {
    for arguments in ["config -", "config -f -", "verify - -p t"] {
        let output = said(&fleetctl(Path::new("."), arguments));
        assert!(output.contains("<stdin>:1: the Compose file is empty"), "{arguments}: {output}");
    }
}

#[test]
#[ignore = "needs docker-compose; run by make stacks"]
fn config_agrees_with_docker_compose() {
    let path = env::var_os("PATH").unwrap();
    let Some(reference) = env::split_paths(&path).map(|it| it.join("docker-compose")).find(|it| it.exists())
    else {
        skip("docker-compose in PATH");
        return;
    };
    let (mut valid, mut equal, mut wrongly_accepted) = (0, 0, Vec::new());
    for project in projects() {
        let want = json(&run_in(&project, &reference, "-p t --profile * config --format json"));
        valid += usize::from(want.is_ok());
        match (want, json(&fleetctl(&project, "config -p t --profile * --json"))) {
            (Ok(want), Ok(got)) if want == got => equal += 1,
            (Ok(want), got) => {
                println!("{}: expected {want}\ngot {}", project.display(), got.unwrap_or_else(Value::from))
            }
            (Err(_), Err(cause)) => print!("{}: invalid: {cause}", project.display()),
            (Err(cause), Ok(_)) => wrongly_accepted.push((project, cause)),
        }
    }
    println!("{equal} of {valid} valid projects have the same model");
    assert!(valid > 0 && equal * 100 >= valid * 95);
    assert_eq!(wrongly_accepted, []);
}
