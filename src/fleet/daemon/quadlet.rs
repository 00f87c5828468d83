//! podman's generator, which makes the services of Quadlet's `.container` files.

use std::{fs, io, path::PathBuf, process::Stdio, time::Duration};

use proa_fleet_model::{quadlet, unit_file::UnitFile, unit_name::UnitName};
use tokio::{process::Command, time::timeout};

/// The generator reads one small file; it takes some 10 ms.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Why there is no service for a `.container` file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No podman.
    #[error(".container units require podman, but {} is missing on this machine", .0.display())]
    Missing(PathBuf),
    /// The generator was not asked.
    #[error("cannot run podman's generator: {0}")]
    Run(#[from] io::Error),
    /// It said no.
    #[error("podman rejected the file: {0}; see podman-systemd.unit(5)")]
    Refused(String),
}

/// The generator, and where it is given what it reads.
pub struct Generator {
    /// The program.
    pub program: PathBuf,
    /// A folder of its own, which is there only while the generator runs.
    pub folder: PathBuf,
    /// Whether the services are for a user's systemd.
    pub is_user: bool,
}

impl Generator {
    /// podman's generator, for the systemd instance in `config`.
    pub fn of(config: &proa_fleet_registry::config::Config) -> Self {
        Self {
            program: "/usr/libexec/podman/quadlet".into(),
            folder: config.units_directory.join(".quadlet"),
            is_user: config.systemd_user,
        }
    }

    /// The file for systemd that a text with `[Container]` stands for.
    ///
    /// # Errors
    /// [`Error`], and nothing is left behind.
    pub async fn generate(&self, name: &UnitName, file: &UnitFile) -> Result<String, Error> {
        // Whoever was killed here left a file, which would be read as well.
        let _ = fs::remove_dir_all(&self.folder);
        let made = self.run(name, file).await;
        let _ = fs::remove_dir_all(&self.folder);
        made
    }

    async fn run(&self, name: &UnitName, file: &UnitFile) -> Result<String, Error> {
        fs::create_dir_all(&self.folder)?;
        // The generator takes whole paths only, and prints them without symbolic links.
        let folder = self.folder.canonicalize()?;
        fs::write(folder.join(format!("{}.container", name.stem())), quadlet::source(file))?;
        let mut command = Command::new(&self.program);
        command.args(["-dryrun", "-no-kmsg-log"]).args(self.is_user.then_some("-user"));
        command.env("QUADLET_UNIT_DIRS", &folder).stdin(Stdio::null()).kill_on_drop(true);
        let ended = timeout(TIMEOUT, command.output()).await.map_err(io::Error::from)?;
        let output = ended.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::Missing(self.program.clone()),
            _ => Error::Run(error),
        })?;
        let folder = folder.to_string_lossy();
        let made = if output.status.success() {
            quadlet::service(file.hash(), &String::from_utf8_lossy(&output.stdout), &folder)
        } else {
            Err(quadlet::refusal(&String::from_utf8_lossy(&output.stderr), &folder))
        };
        made.map_err(Error::Refused)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_machine_without_podman_says_so_and_keeps_nothing() {
        let root = tempfile::tempdir().unwrap();
        let program = root.path().join("quadlet");
        let generator = Generator { program, folder: root.path().join("in"), is_user: false };
        let file = UnitFile::parse("[Container]\nImage=a\n").unwrap();
        let error = generator.generate(&"a.service".parse().unwrap(), &file).await.unwrap_err();
        assert!(error.to_string().starts_with(".container units require podman, but "), "{error}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
}
