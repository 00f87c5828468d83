//! Prerequisites of tests: root, namespaces and the built image.
//!
//! Each function returns whether the calling process should run the body of the test, so a test
//! starts with `if !as_root() { return; }`. A missing prerequisite fails the test when `CI` is set.
//! Elsewhere the test is reported as skipped, on the terminal and in the file `PROA_SKIPPED`.

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// Set in the child process that runs a single test with more privileges.
const CHILD: &str = "PROA_TEST_CHILD";
/// New network and mount namespaces.
const UNSHARE: [&str; 3] = ["unshare", "--net", "--mount"];
const SUDO: [&str; 2] = ["sudo", "--non-interactive"];
/// After a child has exited, its output is complete once no line has arrived for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

/// The directory of the image under test.
pub fn image_dir() -> PathBuf {
    env::var_os("PROA_IMAGE_DIR").map_or_else(|| "build/quick".into(), PathBuf::from)
}

/// Requires the built image.
#[must_use]
pub fn has_image() -> bool {
    let dir = image_dir();
    dir.join("proa.img").exists()
        || missing(&format!("an image in {}; run `make quick-image`", dir.display()))
}

/// Requires the image and its installation media.
#[must_use]
pub fn has_media() -> bool {
    has_image() && (image_dir().join("media/proa.iso").exists() || missing("`make quick-media`"))
}

/// Requires the host's root user, for control groups and loop devices. Any other user runs the
/// test again through sudo.
#[must_use]
pub fn as_root() -> bool {
    is_root() || run_again(&[SUDO.to_vec()], "root or sudo without a password prompt")
}

/// Runs the test again as root of new network and mount namespaces, in a user namespace or
/// through sudo if necessary. Loopback is down there.
#[must_use]
pub fn in_namespaces() -> bool {
    let user_namespace = [&UNSHARE[..], &["--user", "--map-root-user"]].concat();
    let launchers = [UNSHARE.to_vec(), user_namespace, [&SUDO[..], &UNSHARE].concat()];
    run_again(&launchers, "root, a user namespace or sudo without a password prompt")
}

/// Like [`in_namespaces`], with loopback up: for tests that mount file systems of their own.
#[must_use]
pub fn may_mount() -> bool {
    let is_inside = in_namespaces();
    if is_inside {
        crate::namespaces::run("ip link set lo up");
    }
    is_inside
}

/// Like [`in_namespaces`], but as the host's root user.
#[must_use]
pub fn as_root_in_namespaces() -> bool {
    let launchers = [UNSHARE.to_vec(), [&SUDO[..], &UNSHARE].concat()];
    run_again(&launchers, "root or sudo without a password prompt, and network namespaces")
}

/// Reports that the current test cannot run without `what`. Always returns `false`.
///
/// # Panics
/// In CI, where every test must run.
#[must_use]
pub fn missing(what: &str) -> bool {
    let test = test_name();
    assert!(env::var_os("CI").is_none_or(|value| value.is_empty()), "{test} requires {what}");
    skip(what);
    false
}

/// Reports that the current test is skipped without `what`, which the setup cannot provide even in CI.
pub fn skip(what: &str) {
    let line = format!("SKIPPED {}: requires {what}\n", test_name());
    // The test harness would capture `eprintln!`, and hide it because the test passes.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = env::var_os("PROA_SKIPPED") {
        File::options().create(true).append(true).open(path).unwrap().write_all(line.as_bytes()).unwrap();
    }
}

/// The test harness names each thread after its test.
fn test_name() -> String {
    std::thread::current().name().expect("called from the test's own thread").to_owned()
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}

/// Runs the current test in a child process, under the first of `launchers` that works on this
/// host, and fails if that does. Returns `true` only in the child.
fn run_again(launchers: &[Vec<&str>], requirement: &str) -> bool {
    if env::var_os(CHILD).is_some() {
        return true;
    }
    let command = |launcher: &[&str]| {
        let mut command = Command::new(launcher[0]);
        command.args(&launcher[1..]).stdin(Stdio::null());
        command
    };
    let works =
        |launcher: &&Vec<&str>| command(launcher).arg("true").output().is_ok_and(|ran| ran.status.success());
    let Some(launcher) = launchers.iter().find(works) else { return missing(requirement) };
    let mut child = command(launcher)
        .arg("env")
        .args(child_environment())
        .arg(env::current_exe().unwrap())
        .args(["--exact", &test_name(), "--include-ignored", "--nocapture"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // Line by line, so that a test that times out has a log.
    let mut has_run = false;
    read_until_exit(&mut child, |line| {
        has_run |= line.contains(" 1 passed;");
        println!("{line}");
    });
    assert!(child.wait().unwrap().success() && has_run, "the test failed in its child process");
    false
}

/// Passes on the lines of a child's output. A process that outlives the child may keep the pipe open.
fn read_until_exit(child: &mut Child, mut on_line: impl FnMut(&str)) {
    let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), mpsc::channel());
    thread::spawn(move || output.split(b'\n').map_while(Result::ok).try_for_each(|line| sender.send(line)));
    loop {
        let has_exited = child.try_wait().unwrap().is_some();
        match lines.recv_timeout(QUIET_PERIOD) {
            Ok(line) => on_line(&String::from_utf8_lossy(&line)),
            Err(RecvTimeoutError::Timeout) if !has_exited => {}
            Err(_) => return,
        }
    }
}

/// Arguments for env(1) that restore what sudo removes.
fn child_environment() -> Vec<OsString> {
    let mut path = env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    let is_kept =
        |name: &str| name.starts_with("PROA_") || ["CI", "RUST_BACKTRACE", "TMPDIR"].contains(&name);
    let kept = env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept));
    let assignment = |(name, value): (OsString, OsString)| [name, value].join("=".as_ref());
    kept.chain([("PATH".into(), path), (CHILD.into(), "1".into())]).map(assignment).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_outlives_the_test_does_not_delay_it() {
        // The background process keeps the output open until the test closes its input.
        let mut command = Command::new("sh");
        command.args(["-c", "exec 3<&0; cat <&3 & echo first; echo last"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (_input, mut lines) = (child.stdin.take(), Vec::new());
        read_until_exit(&mut child, |line| lines.push(line.to_owned()));
        assert!(child.wait().unwrap().success());
        assert_eq!(lines, ["first", "last"]);
    }
}
