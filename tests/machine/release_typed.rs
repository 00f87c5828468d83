//! A release that is made and published by the commands of the manual, in this checkout.
//!
//! That takes minutes. The test has a network and a folder `build` of its own, so it leaves
//! neither keys nor an image of another version behind.

#[allow(dead_code, reason = "each test uses its part")]
use std::{
    env, fs,
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
};

use proa_test_support::etcd::wait_for;
use proa_test_support::namespaces;
use proa_test_support::page;
use proa_test_support::prerequisites::has_image;
use proa_test_support::process::Process;

#[test]
#[ignore = "long: make prove"]
fn a_release_is_made_and_published() {
    if !has_image() {
        return;
    }
    namespaces::alone(|| {
        let folder = tempfile::tempdir().unwrap();
        let [build, home] = ["build", "home"].map(|name| folder.path().join(name));
        for path in [&build, &home, Path::new("build")] {
            fs::create_dir_all(path).unwrap();
        }
        type_in(&home, &format!("ip link set lo up\nmount --bind {} build", build.display()));
        let _machine = Process::start(folder.path(), "machine", &[]);
        wait_for("the machine's store", || TcpStream::connect("127.0.0.1:2379").ok());

        let script = page::script("docs/updates.md", "make release", &[("MACHINE", "127.0.0.1")]);
        // The server, which it leaves running, ends with the shell.
        let script = format!("trap 'kill $!' EXIT\n{script}proa omahactl release list --no-legend");
        let printed = type_in(&home, &script);
        assert!(printed.contains("channel stable now points to 0.2.1\n"), "{printed}");
        let listed = printed.lines().next_back().unwrap();
        assert!(listed.starts_with("0.2.1\tgood\tstable\t") && listed.contains("\tfull "), "{printed}");
        assert!(home.join("releases/proa-0.2.1.payload").exists(), "{printed}");
    });
}

/// Runs a script in the shell of somebody whose home is this folder; what it printed.
fn type_in(home: &Path, script: &str) -> String {
    let mut bash = Command::new("bash");
    // Not what cargo tells its tests, nor the keys of whoever runs them.
    let kept = ["PATH", "RUSTUP_TOOLCHAIN", "PROA_CACHE", "PROA_COMMIT"];
    bash.args(["-euc", script])
        .env_clear()
        .envs(env::vars_os().filter(|(name, _)| kept.iter().any(|kept| name == kept)));
    // What was downloaded and built is where it was.
    for (variable, name) in
        [("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup"), ("XDG_CACHE_HOME", ".cache")]
    {
        let folder = env::var_os(variable).unwrap_or_else(|| env::home_dir().unwrap().join(name).into());
        bash.env(variable, folder);
    }
    // Nobody in this network can be asked for the packages of today.
    let output = bash.env("HOME", home).env("PROA_PACKAGES", "last").stdin(Stdio::null()).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, error) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{script}\n{out}{error}");
    out
}
