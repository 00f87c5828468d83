//! The files and the unit by which a machine stops units whose locks it may have lost. See [`crate::locks`].

use std::{collections::BTreeMap, fs, io, path::PathBuf, process::Stdio, time::Duration};

use proa_fleet_model::unit_name::UnitName;
use proa_fleet_registry::config::Config;
use tokio::{process::Command, time::timeout};

const UNIT: &str = "fleet-fence.service";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The deadlines of this machine's locks.
#[derive(Clone)]
pub struct Fence {
    units: PathBuf,
    drop_ins: PathBuf,
    scope: &'static str,
}

/// The time since boot, including any suspension, in centiseconds.
pub fn uptime_cs() -> io::Result<u64> {
    let text = fs::read_to_string("/proc/uptime")?;
    text.split(' ').next().unwrap_or_default().replace('.', "").parse().map_err(io::Error::other)
}

impl Fence {
    pub fn new(config: &Config) -> Self {
        let (scope, directory) =
            if config.systemd_user { ("--user", "user") } else { ("--system", "system") };
        let drop_ins = crate::host::runtime_directory(config).join("systemd").join(directory);
        Self { units: config.units_directory.clone(), drop_ins, scope }
    }

    fn path(&self, directory: &str, unit: &UnitName) -> PathBuf {
        self.units.join(".fence").join(directory).join(unit.as_str())
    }

    fn drop_in(&self, unit: &UnitName) -> PathBuf {
        self.drop_ins.join(format!("{unit}.d/fleet-fence.conf"))
    }

    /// The time at which a unit is stopped, and the name of its lock.
    fn read(&self, unit: &UnitName) -> Option<(u64, String)> {
        let text = fs::read_to_string(self.path("deadlines", unit)).ok()?;
        let mut fields = text.trim_end_matches('\n').splitn(3, ' ');
        Some((fields.next()?.parse().ok()?, fields.nth(1)?.to_owned()))
    }

    /// Whether a unit holds this lock now.
    pub fn permits(&self, unit: &UnitName, lock: &str) -> bool {
        let is_valid =
            |(stop_at, held): (u64, String)| held == lock && uptime_cs().is_ok_and(|now| now < stop_at);
        self.read(unit).is_some_and(is_valid) && !self.path("expired", unit).exists()
    }

    /// The units that have a deadline, with their locks.
    pub fn armed(&self) -> BTreeMap<UnitName, String> {
        let entries = fs::read_dir(self.units.join(".fence/deadlines")).into_iter().flatten().flatten();
        let units = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<UnitName>().ok());
        units.filter_map(|unit| self.read(&unit).map(|(_, lock)| (unit, lock))).collect()
    }

    /// Lets a unit run until shortly before a lease expires that was renewed at `renewed_cs`.
    pub fn extend(&self, unit: &UnitName, lock: &str, renewed_cs: u64, ttl: Duration) -> io::Result<()> {
        let drop_in = self.drop_in(unit);
        if !drop_in.exists() {
            fs::create_dir_all(drop_in.with_file_name(""))?;
            let expired = self.path("expired", unit).display().to_string().replace('%', "%%");
            fs::write(drop_in, format!("[Unit]\nConditionPathExists=!{expired}\n"))?;
        }
        // With a TTL of 30 s: SIGTERM after 21 s and SIGKILL after 25.5 s. The rest is for a deposed leader of
        // the store, which renews leases for up to two election timeouts.
        let [stop_at, kill_at] = [70, 85].map(|percent| renewed_cs + ttl.as_secs() * percent);
        let temporary = self.units.join(".fence/new");
        fs::write(&temporary, format!("{stop_at} {kill_at} {lock}\n"))?;
        fs::rename(temporary, self.path("deadlines", unit))
    }

    /// Removes a unit's deadline.
    pub fn disarm(&self, unit: &UnitName) -> io::Result<()> {
        fs::remove_file(self.path("deadlines", unit))?;
        let drop_in = self.drop_in(unit);
        let _ = (fs::remove_file(self.path("expired", unit)), fs::remove_file(&drop_in));
        // It stays if it has other drop-ins.
        let _ = fs::remove_dir(drop_in.with_file_name(""));
        Ok(())
    }

    /// Starts the unit that enforces the deadlines, unless it runs. It outlives fleetd, also in a shutdown.
    pub async fn start(&self) -> io::Result<()> {
        if self.succeeds("systemctl", &["--quiet", "is-active", UNIT]).await? {
            return Ok(());
        }
        let directory = self.units.join(".fence");
        fs::create_dir_all(directory.join("deadlines"))?;
        fs::create_dir_all(directory.join("expired"))?;
        fs::write(directory.join("fence.sh"), include_str!("fence.sh"))?;
        let (script, units) =
            (directory.join("fence.sh").display().to_string(), self.units.display().to_string());
        let mut arguments =
            vec!["--quiet", "--collect", "--unit", UNIT, "--description=Fencing of units with locks"];
        let properties =
            ["Restart=always", "DefaultDependencies=no", "OOMScoreAdjust=-900", "CPUWeight=1000"];
        arguments.extend(properties.into_iter().flat_map(|property| ["--property", property]));
        arguments.extend(["/bin/sh", &script, &units, self.scope]);
        // systemd can keep the stopped unit loaded, and then refuses to create it again.
        let is_started = self.succeeds("systemd-run", &arguments).await?
            || self.succeeds("systemctl", &["start", UNIT]).await?;
        is_started.then_some(()).ok_or_else(|| io::Error::other(format!("cannot start {UNIT}")))
    }

    /// Stops that unit.
    pub async fn stop(&self) -> io::Result<()> {
        self.succeeds("systemctl", &["stop", UNIT]).await.map(drop)
    }

    async fn succeeds(&self, program: &str, arguments: &[&str]) -> io::Result<bool> {
        let mut command = Command::new(program);
        command
            .arg(self.scope)
            .args(arguments)
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        Ok(timeout(COMMAND_TIMEOUT, command.status()).await??.success())
    }
}
