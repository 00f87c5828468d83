//! `proa cluster`: boots a cluster in QEMU, by a program of its own that no image has.

use std::{
    env, io,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

/// The word behind `proa`.
pub const NAME: &str = "cluster";

/// Becomes the program beside this one that does it.
pub fn start(args: impl Iterator<Item = String>) -> ExitCode {
    let program = env::current_exe().unwrap_or_default().with_file_name("proa-qemu");
    let error = Command::new(&program).arg0("proa").arg(NAME).args(args).exec();
    match error.kind() {
        io::ErrorKind::NotFound => eprintln!(
            "proa: {NAME} requires {}, which is missing; install the package built by `make package`",
            program.display()
        ),
        _ => eprintln!("proa: {}: {error}", program.display()),
    }
    ExitCode::FAILURE
}
