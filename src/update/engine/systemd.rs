//! What systemd says about the units that a good boot has, and asking it to reboot.

use std::{path::Path, time::Duration};

use proa_update_model::baseline::Running;
use tokio::net::UnixStream;
use zbus::{Connection, OwnedObjectPath, OwnedVariant, connection::Builder};

const SERVICE: &str = "org.freedesktop.systemd1";
const PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const JOB_POLL_INTERVAL: Duration = Duration::from_millis(250);
const STATUS_TEXT: (&str, &str) = ("org.freedesktop.systemd1.Service", "StatusText");
const ACTIVE_SINCE: (&str, &str) = ("org.freedesktop.systemd1.Unit", "ActiveEnterTimestampMonotonic");

/// One row of `ListUnitsByNames`. Source: org.freedesktop.systemd1(5).
type Row = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// A connection to the message bus at `socket`.
///
/// # Errors
/// D-Bus's.
pub async fn connect(socket: &Path) -> zbus::Result<Connection> {
    connect_for(socket, Duration::ZERO).await
}

/// A connection for calls that may take `work` longer than others.
pub(crate) async fn connect_for(socket: &Path, work: Duration) -> zbus::Result<Connection> {
    let connecting = async {
        let stream = UnixStream::connect(socket).await?.into_std()?;
        Builder::unix_stream(stream).method_timeout(CALL_TIMEOUT + work).build().await
    };
    match tokio::time::timeout(CALL_TIMEOUT, connecting).await {
        Ok(connected) => connected,
        Err(_) => Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into()),
    }
}

/// Name and state (`active`, `failed`, `not-found`, ...) of these units.
///
/// # Errors
/// D-Bus's.
pub async fn states(bus: &Connection, units: &[String]) -> zbus::Result<Vec<(String, String)>> {
    let state =
        |row: Row| if matches!(&*row.2, "not-found" | "masked") { (row.0, row.2) } else { (row.0, row.3) };
    Ok(rows(bus, units).await?.into_iter().map(state).collect())
}

async fn rows(bus: &Connection, units: &[String]) -> zbus::Result<Vec<Row>> {
    let reply = bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "ListUnitsByNames", &(units,)).await?;
    reply.body().deserialize()
}

/// What a service says of itself; empty where it says nothing.
///
/// # Errors
/// D-Bus's; also when there is no such service.
pub async fn status_text(bus: &Connection, unit: &str) -> zbus::Result<String> {
    let reply = bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "GetUnit", &(unit,)).await?;
    let path: OwnedObjectPath = reply.body().deserialize()?;
    String::try_from(property(bus, &path, STATUS_TEXT).await?)
}

async fn property(
    bus: &Connection,
    path: &OwnedObjectPath,
    name: (&str, &str),
) -> zbus::Result<OwnedVariant> {
    let properties = Some("org.freedesktop.DBus.Properties");
    bus.call_method(Some(SERVICE), path, properties, "Get", &name).await?.body().deserialize()
}

/// The services whose main process runs. `now` is the time since the kernel's start.
///
/// # Errors
/// D-Bus's.
pub async fn running_services(bus: &Connection, now: Duration) -> zbus::Result<Vec<Running>> {
    let filter = (vec!["running"], vec!["*.service"]);
    let reply = bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "ListUnitsByPatterns", &filter).await?;
    let mut services = Vec::new();
    for row in reply.body().deserialize::<Vec<Row>>()? {
        let since = Duration::from_micros(property(bus, &row.6, ACTIVE_SINCE).await?.try_into()?);
        let status = property(bus, &row.6, STATUS_TEXT).await?.try_into()?;
        services.push(Running { unit: row.0, uptime: now.saturating_sub(since), status });
    }
    Ok(services)
}

/// Runs a one-shot service that has a timeout and remains active after its exit, and returns whether it has succeeded.
///
/// # Errors
/// D-Bus's.
pub async fn run(bus: &Connection, unit: &str) -> zbus::Result<bool> {
    bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "RestartUnit", &(unit, "replace")).await?;
    loop {
        match &rows(bus, &[unit.to_owned()]).await?[..] {
            // The eighth field is the ID of its job.
            [row] if row.7 != 0 => tokio::time::sleep(JOB_POLL_INTERVAL).await,
            rows => return Ok(rows.iter().any(|row| row.3 == "active")),
        }
    }
}

/// Has systemd stop every unit in its own way and order, and restart the machine then.
///
/// That is a job like any other, and the one that `systemctl reboot` makes. The manager's method
/// `Reboot` kills what runs instead. Source: org.freedesktop.systemd1(5), systemd.special(7).
///
/// # Errors
/// D-Bus's.
pub async fn reboot(bus: &Connection) -> zbus::Result<()> {
    let job = ("reboot.target", "replace-irreversibly");
    bus.call_method(Some(SERVICE), PATH, Some(MANAGER), "StartUnit", &job).await.map(drop)
}
