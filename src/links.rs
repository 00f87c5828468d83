//! The names of the commands on a computer that is no Proa machine.

use proa_applets::APPLETS;
use std::{env, fs, os::unix::fs::symlink, path::Path, process::ExitCode};

/// What such a computer has programs of its own for, which our links would hide.
const ITS_OWN: [&str; 3] = ["docker", "dockerd", "init"];

/// Makes a link for each command beside this program, and says which names it has made.
pub fn beside() -> ExitCode {
    match env::current_exe() {
        Ok(program) => make(&program),
        Err(error) => {
            eprintln!("proa: {error}");
            ExitCode::FAILURE
        }
    }
}

fn make(program: &Path) -> ExitCode {
    let target = program.file_name().unwrap_or_default();
    let mut made = Vec::new();
    for name in APPLETS.iter().map(|applet| applet.name).filter(|name| !ITS_OWN.contains(name)) {
        let link = program.with_file_name(name);
        if fs::read_link(&link).is_ok_and(|old| old == target) {
            made.push(name);
            continue;
        }
        if link.symlink_metadata().is_ok() {
            eprintln!("proa: {} is another program; not replacing it", link.display());
            continue;
        }
        if let Err(error) = symlink(target, &link) {
            eprintln!("proa: cannot create the link {}: {error}", link.display());
            return ExitCode::FAILURE;
        }
        made.push(name);
    }
    println!("{}", made.join(" "));
    ExitCode::SUCCESS
}
