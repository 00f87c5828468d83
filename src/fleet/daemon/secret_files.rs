//! The decrypted secrets in tmpfs.
//!
//! Only root can enter the top directory. The files below it are readable by all, so that a container that
//! mounts one can run as any user.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

use proa_fleet_model::service::login::{self, Auths, Files};
use proa_fleet_model::{service::records::SecretId, unit_name::UnitName};
use proa_fleet_registry::secrets::delivery::Delivery;
use serde_json::json;

/// The cluster's registry logins, beside the secrets directory. Source: containers-auth.json(5).
const LOGINS_FILE: &str = "registry-auth.json";
/// No unit name starts with `~`.
const TEMPORARY: &str = "~new";

pub struct SecretFiles {
    directory: PathBuf,
    written: BTreeMap<UnitName, BTreeMap<String, SecretId>>,
    logins: Option<Vec<SecretId>>,
}

impl SecretFiles {
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, written: BTreeMap::new(), logins: None }
    }

    /// Brings one unit's files up to date. The error is for users.
    pub fn write(&mut self, unit: &UnitName, delivery: &Delivery) -> Result<(), String> {
        let Some(secrets) = delivery.units.get(unit) else { return Ok(()) };
        let secrets = secrets.as_ref()?;
        if self.written.get(unit) != Some(secrets) {
            let directory = self.directory.join(unit.as_str());
            self.write_directory(&directory, secrets, delivery)
                .map_err(|error| format!("cannot write the secrets to {}: {error}", directory.display()))?;
            self.written.insert(unit.clone(), secrets.clone());
        }
        Ok(())
    }

    fn write_directory(
        &self,
        directory: &Path,
        secrets: &BTreeMap<String, SecretId>,
        delivery: &Delivery,
    ) -> io::Result<()> {
        self.create()?;
        DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
        for (name, id) in secrets {
            self.replace(&directory.join(name), &delivery.values[id].0, 0o444)?;
        }
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if !secrets.contains_key(&*entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn create(&self) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        fs::set_permissions(&self.directory, Permissions::from_mode(0o700))
    }

    fn replace(&self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        let temporary = self.directory.join(TEMPORARY);
        fs::write(&temporary, bytes)?;
        fs::set_permissions(&temporary, Permissions::from_mode(mode))?;
        fs::rename(temporary, path)
    }

    /// Updates all files, and deletes those of the units that have left. Errors are retried by the next call.
    pub fn sync(&mut self, delivery: &Delivery, is_present: impl Fn(&UnitName) -> bool) {
        for unit in delivery.units.keys() {
            // The error is reported when the unit is started.
            let _ = self.write(unit, delivery);
        }
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let unit = entry.file_name().to_string_lossy().parse().ok();
            if let Some(unit) = unit.filter(|unit| !delivery.units.contains_key(unit) && !is_present(unit)) {
                self.written.remove(&unit);
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        if self.logins.as_ref() != Some(&delivery.logins) {
            match self.write_logins(delivery) {
                Ok(()) => self.logins = Some(delivery.logins.clone()),
                Err(error) => tracing::warn!("cannot write the registry logins: {error}"),
            }
        }
    }

    fn write_logins(&self, delivery: &Delivery) -> io::Result<()> {
        let Files { hosts, scoped } = Files::of(delivery.logins.iter().map(|id| &delivery.values[id].0[..]));
        let write = |path: &Path, auths: &Auths| {
            self.create()?;
            self.replace(path, json!({ "auths": auths }).to_string().as_bytes(), 0o600)
        };
        let [path, directory] = [LOGINS_FILE, login::DIRECTORY].map(|it| self.directory.with_file_name(it));
        match hosts.is_empty() {
            true if path.exists() => fs::remove_file(path)?,
            true => {}
            false => write(&path, &hosts)?,
        }
        for (scope, auths) in &scoped {
            let own = directory.join(scope).join("containers");
            DirBuilder::new().recursive(true).mode(0o700).create(&own)?;
            write(&own.join("auth.json"), auths)?;
        }
        let mut all = fs::read_dir(directory).into_iter().flatten().flatten();
        all.try_for_each(|it| match scoped.contains_key(&*it.file_name().to_string_lossy()) {
            true => Ok(()),
            false => fs::remove_dir_all(it.path()),
        })
    }
}
