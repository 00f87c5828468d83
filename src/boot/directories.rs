//! The top-level directories whose data is stored in `/var`.
//!
//! They are shared bind mounts, because systemd refuses to mount below a symbolic link.

use crate::{
    console,
    mounts::{self, MountError, in_new_root, told},
    sys,
};
use std::{fs, os::unix::fs::symlink, path::Path};

/// Each has its data in `/var/NAME`.
const NAMES: [&str; 4] = ["home", "opt", "root", "srv"];

/// Holds a file for each bind mount. The fstab generator removes those that a mount unit replaces.
const MARKERS: &str = "/run/proa/bound";

/// Bind-mounts each directory in the new root, and reports those that fail.
pub fn bind() {
    // With shared propagation, a disk mounted below /var/srv also appears below /srv, and vice versa.
    let var = in_new_root("var");
    let shared = told(sys::mount(Path::new(""), &var, "", libc::MS_SHARED, ""), "share the mount", &var);
    for error in [shared].into_iter().chain(NAMES.map(bind_one)).filter_map(Result::err) {
        console::say_for_the_log(console::chain(&error));
    }
}

fn bind_one(name: &str) -> Result<(), MountError> {
    let relative = format!("var/{name}");
    let (source, target) = (in_new_root(&relative), in_new_root(name));
    let is_empty = fs::read_dir(&target).is_ok_and(|mut entries| entries.next().is_none());
    // The operator has replaced the directory, and a mount would hide those files.
    if target.is_symlink() || !is_empty {
        return Ok(());
    }
    // An absolute link cannot be followed from outside the new root.
    if source.is_symlink() {
        return told(fs::remove_dir(&target).and_then(|()| symlink(relative, &target)), "link", &target);
    }
    let bound =
        fs::create_dir_all(&source).and_then(|()| sys::mount(&source, &target, "", libc::MS_BIND, ""));
    told(bound, "bind-mount", &source)?;
    mounts::write(&Path::new(MARKERS).join(name), "")
}
