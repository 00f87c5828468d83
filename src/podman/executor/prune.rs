//! Frees disk space before a pull by removing unused images that can be pulled again.

use std::{
    ffi::CString,
    io::Read as _,
    mem,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use proa_podman_model::{cleanup, room};

use crate::podman;

/// Time limit for all registry queries of one cleanup, which delays a pull.
const QUERIES_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for one query, so that one unreachable registry leaves time for the others.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Removes replaceable images if `/var` is short of space. Returns whether it removed any.
pub fn make_room() -> bool {
    let Some((size, free)) = space("/var") else { return false };
    if !room::is_short(size, free) {
        return false;
    }
    let deadline = Instant::now() + QUERIES_TIMEOUT;
    let containers = podman::records("overlay-containers", "containers.json");
    let (mut removed, mut kept) = (0, 0);
    for image in podman::records("overlay-images", "images.json") {
        if cleanup::is_in_use(&containers, image["id"].as_str().unwrap_or_default()) {
            continue;
        }
        let references = cleanup::references_to_verify(&image);
        let is_replaceable = references.is_some_and(|all| all.iter().all(|one| is_served(one, deadline)));
        if is_replaceable && podman::remove_image(&image) {
            removed += 1;
        } else {
            kept += 1;
        }
    }
    if removed + kept > 0 {
        eprintln!(
            "docker: /var has {} MiB free: removed {removed} unused images, kept {kept} that no registry serves",
            free >> 20
        );
    }
    removed > 0
}

/// Whether a registry confirms before `deadline` that it serves `reference`.
fn is_served(reference: &str, deadline: Instant) -> bool {
    let deadline = deadline.min(Instant::now() + QUERY_TIMEOUT);
    let mut query = podman::podman();
    query.args(["manifest", "inspect", "--", reference]).stdout(Stdio::null()).stderr(Stdio::piped());
    let Ok(mut child) = query.stdin(Stdio::null()).spawn() else { return false };
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
    }
    // Without effect if it has exited.
    let _ = child.kill();
    let mut stderr = String::new();
    let is_read = child.stderr.take().is_some_and(|mut pipe| pipe.read_to_string(&mut stderr).is_ok());
    child.wait().is_ok_and(|status| is_read && cleanup::was_found(status.success(), &stderr))
}

/// The size of a file system and what is free in it, in bytes.
fn space(path: &str) -> Option<(u64, u64)> {
    let path = CString::new(path).ok()?;
    // SAFETY: all zeros is a valid statvfs.
    let mut answer: libc::statvfs = unsafe { mem::zeroed() };
    // SAFETY: a C string and a place for the answer, both alive during the call.
    (unsafe { libc::statvfs(path.as_ptr(), &raw mut answer) } == 0)
        .then_some((answer.f_blocks * answer.f_frsize, answer.f_bavail * answer.f_frsize))
}
