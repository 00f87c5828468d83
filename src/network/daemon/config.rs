//! netd's settings.

use proa_base::settings::{Program, setting};
use proa_network_model::range::Range;

use crate::Error;

/// netd's own settings. It uses fleetd's for the store, the machine ID and the public IP address.
pub const PROGRAM: Program = Program {
    name: "netd",
    cmdline: "network",
    env: "NETD",
    settings: &[
        setting(
            "range",
            "10.212.0.0/14",
            "address range of the service network; must be the same on all machines",
            |value| value.parse::<Range>().map(drop),
        ),
        setting(
            "encryption",
            "auto",
            "WireGuard between machines: auto (required with a cluster key, otherwise used if available) or off",
            |value| {
                matches!(value, "auto" | "off").then_some(()).ok_or_else(|| "expected auto or off".into())
            },
        ),
    ],
};

/// The settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// The addresses of the service network.
    pub range: Range,
    /// Whether WireGuard is enabled.
    pub encryption: bool,
    /// fleetd's settings.
    pub fleet: proa_fleet_daemon::config::Config,
}

impl Config {
    /// Reads the settings from `args`, the environment, the kernel command line and fleetd's file.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn load(args: &[String]) -> Result<Self, Error> {
        let settings = PROGRAM.settle_here(args, &[])?;
        Ok(Self {
            range: settings.parsed("range"),
            encryption: settings.get("encryption") != "off",
            fleet: proa_fleet_daemon::config::Config::load(&[]).map_err(Box::new)?,
        })
    }

    /// Fails if the machine has got its first cluster key or a new ID, which need a new store connection.
    pub(crate) fn check_current(&self) -> Result<(), Error> {
        match proa_fleet_daemon::config::Config::load(&[]) {
            Ok(new)
                if new.machine_id != self.fleet.machine_id
                    || new.pass.is_some() != self.fleet.pass.is_some() =>
            {
                Err(Error::Refused(
                    "restarting because the machine's ID or cluster key has changed".to_owned(),
                ))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }
}
