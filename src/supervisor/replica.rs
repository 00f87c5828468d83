//! A replica's input files and runtime directory.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use proa_fleet_model::runtime::arguments::ID_FILE;
use proa_fleet_model::runtime::readiness::status_text;
use proa_fleet_model::service::container::{
    CONFIDENTIAL_FILE, Confidential, Instance, OWN_SECRETS_EXTENSION, SECRETS_DIRECTORY, STATUS_STARTING,
};
use proa_fleet_model::service::container_unit;
use proa_fleet_model::unit_file::{MAX_UNIT_FILE_BYTES, UnitFile};
use proa_fleet_model::unit_name::UnitName;

use crate::{Error, files};

/// The tmpfs directory for locks and for each unit's derived files. Only root can enter it.
pub const RUNTIME_DIRECTORY: &str = "/run/fleet-container";

pub struct Replica {
    pub unit: UnitName,
    pub instance: Instance,
    secrets: PathBuf,
}

impl Replica {
    pub fn load(unit_file: &Path) -> Result<Self, Error> {
        let instance = container_unit::instance(&read_unit(unit_file)?)
            .map_err(|error| Error::invalid(unit_file, format!("expected the unit of a replica: {error}")))?;
        let (unit, own) = (unit_name(unit_file)?, unit_file.with_extension(OWN_SECRETS_EXTENSION));
        let secrets = if own.is_dir() { own } else { Path::new(SECRETS_DIRECTORY).join(unit.as_str()) };
        proa_podman_executor::podman::use_logins_of(instance.stack.as_str());
        Ok(Self { unit, instance, secrets })
    }

    pub fn secret_path(&self, name: &str) -> PathBuf {
        self.secrets.join(name)
    }

    /// Reads the confidential configuration. It can be megabytes, so it is not kept in memory.
    pub fn confidential(&self) -> Result<Confidential, Error> {
        let path = self.secret_path(CONFIDENTIAL_FILE);
        let Some(bytes) = files::read_optional(&path)? else { return Ok(Confidential::default()) };
        // serde's message could quote a value.
        serde_json::from_slice(&bytes)
            .map_err(|error| Error::invalid(path, format!("invalid JSON at column {}", error.column())))
    }
}

pub fn read_unit(path: &Path) -> Result<UnitFile, Error> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(MAX_UNIT_FILE_BYTES as u64 + 1).read_to_string(&mut text))
        .map_err(Error::file("read", path))?;
    UnitFile::parse_stored(&text).map_err(|error| Error::invalid(path, error))
}

pub fn unit_name(path: &Path) -> Result<UnitName, Error> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.parse::<UnitName>().map_err(|error| Error::invalid(path, error))
}

/// A unit's runtime directory. It exists for as long as anything may need cleanup.
pub fn directory(unit: &UnitName) -> PathBuf {
    Path::new(RUNTIME_DIRECTORY).join(unit.as_str())
}

/// The units that have a container on this machine.
pub fn running_units() -> Vec<UnitName> {
    let paths = fs::read_dir(RUNTIME_DIRECTORY).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.join(ID_FILE).exists()).filter_map(|path| unit_name(&path).ok()).collect()
}

/// Takes a lock that all replicas of this machine share.
pub fn lock(name: &str) -> Result<File, Error> {
    files::create_private_directory(Path::new(RUNTIME_DIRECTORY))?;
    let path = Path::new(RUNTIME_DIRECTORY).join(format!("{name}.lock"));
    File::create(&path).and_then(|file| file.lock().map(|()| file)).map_err(Error::file("lock", &path))
}

/// Sets the unit's status text. Without systemd there is nobody to tell.
pub fn set_status(text: &str) {
    let _ = proa_base::notify::notify(&format!("STATUS={text}"));
}

/// The status text of a running container: its health, and the result of its readiness check if it has one.
pub struct Status(Mutex<(&'static str, Option<bool>)>);

impl Status {
    pub fn starting() -> Self {
        Self(Mutex::new((STATUS_STARTING, None)))
    }

    pub fn set_health(&self, health: &'static str) {
        self.update(|status| status.0 = health);
    }

    pub fn set_readiness(&self, is_ready: bool) {
        self.update(|status| status.1 = Some(is_ready));
    }

    fn update(&self, change: impl FnOnce(&mut (&'static str, Option<bool>))) {
        let mut status = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut status);
        set_status(&status_text(status.0, status.1));
    }
}

/// Makes the unit active.
pub fn set_ready() {
    let _ = proa_base::notify::notify("READY=1");
}
