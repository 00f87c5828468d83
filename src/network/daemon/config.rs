//! netd's settings.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use proa_base::settings::{Program, setting};
use proa_fleet_model::service::route_policy::Cidr;
use proa_network_client::Error;
use proa_network_model::{proxy::Upstream, range::Range, ruleset::policy};
use proa_transport::web::Target;

/// Below the stop timeout of `netd-withdraw.service`.
const MAX_SHUTDOWN_DELAY: Duration = Duration::from_secs(300);

/// netd's own settings. It uses fleetd's for the store, the machine ID and the public IP address.
pub const PROGRAM: Program = Program {
    name: "netd",
    cmdline: "network",
    env: "NETD",
    settings: &[
        setting(
            "range",
            "",
            "address range of the service network; must be the same on all machines (default: the cluster's \
             range, which is 10.56.0.0/14 in a new cluster)",
            |value| if value.is_empty() { Ok(()) } else { value.parse::<Range>().map(drop) },
        ),
        setting(
            "encryption",
            "auto",
            "WireGuard between machines: auto (required with a cluster key, otherwise used if available) or off",
            |value| {
                matches!(value, "auto" | "off").then_some(()).ok_or_else(|| "expected auto or off".into())
            },
        ),
        setting(
            "floating-ip",
            "",
            "unused IPv4 address on the machines' LAN that one machine at a time responds to",
            check_floating_ip,
        ),
        setting(
            "trusted-proxies",
            "",
            "comma-separated networks of load balancers and CDNs whose X-Forwarded-For and X-Forwarded-Proto are trusted",
            |value| parse_networks(value).map(drop),
        ),
        setting(
            "proxy-protocol",
            "",
            "comma-separated networks of load balancers that must send a PROXY header on ports 80 and 443",
            |value| parse_networks(value).map(drop),
        ),
        setting(
            "health-listen",
            "",
            "address of the health check for load balancers, IP:PORT; an empty value disables it",
            |value| {
                let is_valid = value.is_empty()
                    || value.parse().is_ok_and(|it: SocketAddr| ![0, 80, 443].contains(&it.port()));
                is_valid.then_some(()).ok_or_else(|| {
                    "expected IP:PORT with a port that routes do not use, such as 0.0.0.0:2389".into()
                })
            },
        ),
        setting(
            "shutdown-delay",
            "15s",
            "time for which the health check fails before a shutdown continues; at most 5m",
            |value| match proa_base::duration::parse(value).map_err(|error| error.to_string())? {
                delay if delay <= MAX_SHUTDOWN_DELAY => Ok(()),
                _ => Err("expected at most 5m".into()),
            },
        ),
        setting(
            "acme-directory",
            "https://acme-v02.api.letsencrypt.org/directory",
            "URL of the ACME server that issues certificates for routes, or off",
            |value| {
                let is_valid =
                    value == "off" || Target::parse(value).is_ok_and(|target| target.url.encrypted);
                is_valid.then_some(()).ok_or_else(|| "expected an https:// URL or off".into())
            },
        ),
        setting("acme-email", "", "contact address of the ACME account", |value| {
            (value.is_empty() || value.contains('@'))
                .then_some(())
                .ok_or_else(|| "expected an email address".into())
        }),
        setting(
            "acme-ca-file",
            "",
            "CA certificates that verify the ACME server, in place of the system's",
            |_| Ok(()),
        ),
    ],
};

fn parse_networks(value: &str) -> Result<Vec<Cidr>, String> {
    Ok(policy::parse_networks(value)?.into_iter().map(Cidr).collect())
}

fn check_floating_ip(value: &str) -> Result<(), String> {
    let is_unicast = |it: Ipv4Addr| (1..224).contains(&it.octets()[0]) && !it.is_loopback();
    let is_valid = value.is_empty() || value.parse().is_ok_and(is_unicast);
    is_valid.then_some(()).ok_or_else(|| "expected an IPv4 address without a prefix length".into())
}

/// The settings for ACME.
#[derive(Clone, Debug)]
pub struct Acme {
    /// The directory's URL; empty if ACME is off.
    pub directory: String,
    /// The contact address, which may be empty.
    pub email: String,
    /// The trusted CAs, unless they are the system's.
    pub ca_file: Option<PathBuf>,
}

/// The settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// The addresses of the service network, unless they are the cluster's.
    pub range: Option<Range>,
    /// Whether WireGuard is enabled.
    pub encryption: bool,
    /// The cluster's address on the LAN.
    pub floating_ip: Option<Ipv4Addr>,
    /// The proxies in front of the routes.
    pub upstream: Upstream,
    /// The address of the health check for load balancers.
    pub health_listen: Option<SocketAddr>,
    /// The time that load balancers get to notice a shutdown.
    pub shutdown_delay: Duration,
    /// The source of certificates.
    pub acme: Acme,
    /// fleetd's settings.
    pub fleet: proa_fleet_registry::config::Config,
}

impl Config {
    /// Reads the settings from `args`, the environment, the kernel command line and fleetd's file.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn load(args: &[String]) -> Result<Self, Error> {
        let settings = PROGRAM.settle_here(args, &[])?;
        Ok(Self {
            range: settings.get("range").parse().ok(),
            encryption: settings.get("encryption") != "off",
            floating_ip: settings.get("floating-ip").parse().ok(),
            upstream: Upstream {
                trusted_proxies: parse_networks(settings.get("trusted-proxies")).map_err(Error::Refused)?,
                proxy_protocol: parse_networks(settings.get("proxy-protocol")).map_err(Error::Refused)?,
            },
            health_listen: settings.get("health-listen").parse().ok(),
            shutdown_delay: settings.duration("shutdown-delay"),
            acme: Acme {
                directory: Some(settings.get("acme-directory"))
                    .filter(|url| *url != "off")
                    .unwrap_or_default()
                    .to_owned(),
                email: settings.get("acme-email").to_owned(),
                ca_file: Some(settings.get("acme-ca-file"))
                    .filter(|path| !path.is_empty())
                    .map(PathBuf::from),
            },
            fleet: proa_fleet_registry::config::Config::load(&[]).map_err(Box::new)?,
        })
    }

    /// Fails if the machine has got its first cluster key or a new ID, which need a new store connection.
    pub(crate) fn check_current(&self) -> Result<(), Error> {
        match proa_fleet_registry::config::Config::load(&[]) {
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
