//! A machine whose disk is a copy of another one's: it takes an id of its own.

use crate::{ids::MachineId, random::random};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Where a machine of the image keeps its id; `/etc/machine-id` shows this very file.
const ID_FILE: &str = "/var/lib/proa/machine-id";
/// Where the journal keeps a folder for each machine id.
const JOURNALS: &str = "/var/log/journal";
/// What knows the machine by its id, and the cluster by its key.
pub const DAEMONS: [&str; 4] =
    ["etcd.service", "fleetd.service", "locksmithd.service", "update-engine.service"];

/// Whether this is a machine of the image, and not another computer with this program.
pub fn is_machine() -> bool {
    Path::new(ID_FILE).exists()
}

/// Gives this machine a new id in place of `known`, which another one lives by, and starts anew what knows it.
///
/// `None` on a host that is no machine of the image, or has its id from elsewhere: then nothing is done.
///
/// # Errors
/// The system's, with the old id still in place.
pub fn take_new_id(known: MachineId) -> io::Result<Option<MachineId>> {
    let Some(new) = renew(Path::new(ID_FILE), known)? else { return Ok(None) };
    let run = |program: &str, arguments: &[&str]| {
        // What cannot be told now is read at the next start.
        let _ = Command::new(program).args(arguments).stdin(Stdio::null()).status();
    };
    // The daemons' sandboxes do not allow changing the host name.
    run("systemd-run", &["--quiet", "--wait", "--collect", "hostname", &new.hostname()]);
    // `journalctl` looks below the new id. What was written before the disk was copied stays readable there,
    // and counts for the journal's limit.
    if fs::rename(journal(known), journal(new)).is_ok() {
        run("systemctl", &["restart", "systemd-journald.service"]);
    }
    let of_services = |id| journal(id).with_extension("services");
    if fs::rename(of_services(known), of_services(new)).is_ok() {
        run("systemctl", &["try-restart", "systemd-journald@services.service"]);
    }
    // systemctl queues one unit at a time. As a child of one of them, it would be killed before the rest.
    let restart = ["--quiet", "--collect", "systemctl", "--no-block", "try-restart"];
    run("systemd-run", &[&restart[..], &DAEMONS[..]].concat());
    Ok(Some(new))
}

fn journal(id: MachineId) -> PathBuf {
    Path::new(JOURNALS).join(id.to_string())
}

fn renew(path: &Path, known: MachineId) -> io::Result<Option<MachineId>> {
    match fs::read_to_string(path) {
        Ok(text) if text.trim().parse() == Ok(known) => {}
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => return Ok(None),
    }
    let id = MachineId::from_random(random()?);
    // Not replaced: the file is mounted elsewhere. It is as long as before, and one sector of the disk.
    let mut file = File::options().write(true).open(path)?;
    file.write_all(format!("{id}\n").as_bytes())?;
    file.sync_all()?;
    Ok(Some(id))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_id_that_is_taken_is_replaced() {
        let known: MachineId = "0123456789abcdef0123456789abcdef".parse().unwrap();
        let folder = std::env::temp_dir().join(format!("proa-copied-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let file = folder.join("machine-id");
        assert_eq!(renew(&file, known).unwrap(), None, "no machine of the image");
        fs::write(&file, format!("{known}\n")).unwrap();
        let new = renew(&file, known).unwrap().unwrap();
        assert_ne!(new, known);
        assert_eq!(fs::read_to_string(&file).unwrap(), format!("{new}\n"));
        assert_eq!(renew(&file, known).unwrap(), None, "somebody was faster");
        fs::remove_dir_all(&folder).unwrap();
    }
}
