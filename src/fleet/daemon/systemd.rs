//! systemd's manager over D-Bus: what it says of units, and the few calls that change them.
//!
//! The far end is asked, never remembered: signals only say that looking again
//! is worth while ([`Systemd::changed`]), and every answer comes from a call.

use std::{
    collections::BTreeSet,
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures_util::StreamExt;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{net::UnixStream, sync::Notify, task::JoinHandle};
use zbus::{Connection, DBusError as _, MatchRule, MessageStream, connection::Builder, message::Type};

use crate::private;

const SERVICE: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const UNIT_PATH: &str = "/org/freedesktop/systemd1/unit/";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";

/// No call of the manager takes this long on a machine that still works; a
/// daemon-reload with hundreds of units under emulation takes about 3 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// Both sockets are local: whoever listens answers at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the manager is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bus {
    /// A message bus, by the path of its socket.
    Shared(PathBuf),
    /// The manager's own socket: no bus in between.
    Private(PathBuf),
}

impl Bus {
    /// The bus to use at this moment: the system bus when its socket exists,
    /// else systemd's private socket.
    pub fn of_system() -> Self {
        let shared = PathBuf::from("/run/dbus/system_bus_socket");
        if shared.exists() { Self::Shared(shared) } else { Self::Private("/run/systemd/private".into()) }
    }

    /// The private socket of the user's manager, below `$XDG_RUNTIME_DIR`.
    pub fn of_user() -> Self {
        let dir =
            std::env::var_os("XDG_RUNTIME_DIR").map_or_else(|| PathBuf::from("/run/user/0"), PathBuf::from);
        Self::Private(dir.join("systemd/private"))
    }
}

impl fmt::Display for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared(path) | Self::Private(path) => write!(f, "{}", path.display()),
        }
    }
}

/// What systemd says of one unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitStatus {
    /// `hello.service`.
    pub name: String,
    /// `loaded`, `not-found`, `error`, `masked`, ...
    pub load: String,
    /// `active`, `inactive`, `failed`, `activating`, ...
    pub active: String,
    /// `running`, `dead`, `exited`, ...
    pub sub: String,
    /// The type of the job that is queued for it; empty when there is none.
    pub job: String,
}

/// Why a call to systemd did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is nobody to ask. It will be tried again.
    #[error("systemd is not responding at {bus}: {source}")]
    Unavailable {
        /// The socket that was tried.
        bus: Bus,
        /// What the socket or the D-Bus connection said.
        #[source]
        source: Box<zbus::Error>,
    },
    /// systemd answered, and the answer is no.
    #[error("systemd rejected {call} {subject}: {text}")]
    Refused {
        /// The method.
        call: &'static str,
        /// The unit or the file it was about.
        subject: String,
        /// systemd's own words.
        text: String,
    },
}

/// One row of `ListUnitsByNames`.
///
/// Source: org.freedesktop.systemd1(5): name, description, load, active, sub,
/// followed unit, object path, job id, job type, job path.
type Row = (
    String,
    String,
    String,
    String,
    String,
    String,
    zbus::OwnedObjectPath,
    u32,
    String,
    zbus::OwnedObjectPath,
);

/// The operations that the agent needs from systemd.
pub trait ServiceManager: Send + Sync {
    /// The longest time for which a change goes unnoticed if its signal is lost.
    const POLL_INTERVAL: Duration;

    /// Notified when a signal said that some unit changed, and when the connection was lost.
    fn changed(&self) -> Arc<Notify>;

    /// What systemd says of `names`, in any order. A unit that it does not know
    /// is reported with the load state `not-found`. No names still ask whether it is there.
    fn list(&mut self, names: &[&str]) -> impl Future<Output = Result<Vec<UnitStatus>, Error>> + Send;

    /// Makes the unit file at `path` known under its name until the next boot.
    fn link(&mut self, path: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Makes what the unit's `[Install]` section asks for, until the next boot.
    fn enable(&mut self, path: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Takes back what [`Self::link`] and [`Self::enable`] made.
    fn disable(&mut self, name: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Has systemd read all unit files anew.
    fn reload(&mut self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Queues a start. Whether it succeeds is read back with [`Self::list`].
    fn start(&mut self, name: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Queues a stop. Whether the unit has stopped is read back with [`Self::list`].
    fn stop(&mut self, name: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Ends at once whatever a unit has left behind.
    /// It is refused when there is nothing.
    fn kill(&mut self, name: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// Forgets that a unit failed, so that systemd can let go of it.
    fn reset_failed(&mut self, name: &str) -> impl Future<Output = Result<(), Error>> + Send;

    /// The object paths of the units that have announced a change since the last call.
    fn take_signaled(&self) -> BTreeSet<String>;

    /// A service's `NRestarts` and `StatusText`.
    fn restarts_and_status(
        &mut self,
        name: &str,
    ) -> impl Future<Output = Result<(u32, String), Error>> + Send;
}

/// The manager, connected at the first call and again after a loss.
pub struct Systemd {
    choose: Box<dyn Fn() -> Bus + Send + Sync>,
    live: Option<Live>,
    changed: Arc<Notify>,
}

/// One connection and the task that hears its signals.
struct Live {
    bus: Bus,
    connection: Connection,
    listener: JoinHandle<()>,
    /// The object paths of the units that have sent a signal.
    signaled: Arc<Mutex<BTreeSet<String>>>,
}

impl Drop for Live {
    fn drop(&mut self) {
        // The listener holds the connection open as well.
        self.listener.abort();
    }
}

impl Systemd {
    /// The manager at the bus that `choose` names; it is asked again for each connection.
    pub fn new(choose: impl Fn() -> Bus + Send + Sync + 'static) -> Self {
        Self { choose: Box::new(choose), live: None, changed: Arc::new(Notify::new()) }
    }

    /// A property of a service; `None` if systemd does not have it.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub async fn service_property<T: TryFrom<zbus::OwnedVariant>>(
        &mut self,
        name: &str,
        property: &str,
    ) -> Result<Option<T>, Error> {
        let (path, body) = (unit_path(name), ("org.freedesktop.systemd1.Service", property));
        match self.call_object((&path, "org.freedesktop.DBus.Properties"), "Get", name, &body).await {
            Err(Error::Refused { .. }) => Ok(None),
            // The connection is intact, so the reply had another type. An optional detail must not stop the agent.
            Err(Error::Unavailable { .. }) if self.live.is_some() => Ok(None),
            result => Ok(T::try_from(result?).ok()),
        }
    }

    async fn call<A, B>(&mut self, method: &'static str, subject: &str, body: &B) -> Result<A, Error>
    where
        A: DeserializeOwned + zbus::Type,
        B: Serialize + zbus::DynamicType + Sync,
    {
        self.call_object((MANAGER_PATH, MANAGER), method, subject, body).await
    }

    async fn call_object<A, B>(
        &mut self,
        (path, interface): (&str, &str),
        method: &'static str,
        subject: &str,
        body: &B,
    ) -> Result<A, Error>
    where
        A: DeserializeOwned + zbus::Type,
        B: Serialize + zbus::DynamicType + Sync,
    {
        let (bus, connection) = self.connected().await?;
        let sent = connection.call_method(destination(&bus), path, Some(interface), method, body).await;
        let lost = |source: zbus::Error| Error::Unavailable { bus: bus.clone(), source: Box::new(source) };
        match sent {
            Ok(reply) => reply.body().deserialize().map_err(lost),
            Err(error) if let Some(text) = refusal(&error) => {
                Err(Error::Refused { call: method, subject: subject.to_owned(), text })
            }
            Err(error) => {
                self.live = None;
                Err(lost(error))
            }
        }
    }

    async fn connected(&mut self) -> Result<(Bus, Connection), Error> {
        if let Some(live) = &self.live {
            return Ok((live.bus.clone(), live.connection.clone()));
        }
        let bus = (self.choose)();
        let connecting = connect(bus.clone(), Arc::clone(&self.changed));
        let connected = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(connected) => connected,
            Err(_) => Err(timed_out()),
        };
        let live = connected.map_err(|source| Error::Unavailable { bus, source: Box::new(source) })?;
        let answer = (live.bus.clone(), live.connection.clone());
        self.live = Some(live);
        Ok(answer)
    }
}

impl ServiceManager for Systemd {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);

    fn changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    async fn list(&mut self, names: &[&str]) -> Result<Vec<UnitStatus>, Error> {
        let rows: Vec<Row> = self.call("ListUnitsByNames", "", &(names,)).await?;
        let status =
            |row: Row| UnitStatus { name: row.0, load: row.2, active: row.3, sub: row.4, job: row.8 };
        Ok(rows.into_iter().map(status).collect())
    }

    async fn link(&mut self, path: &str) -> Result<(), Error> {
        let _: Changes = self.call("LinkUnitFiles", path, &([path].as_slice(), true, true)).await?;
        Ok(())
    }

    async fn enable(&mut self, path: &str) -> Result<(), Error> {
        let _: (bool, Changes) = self.call("EnableUnitFiles", path, &([path].as_slice(), true, true)).await?;
        Ok(())
    }

    async fn disable(&mut self, name: &str) -> Result<(), Error> {
        let _: Changes = self.call("DisableUnitFiles", name, &([name].as_slice(), true)).await?;
        Ok(())
    }

    async fn reload(&mut self) -> Result<(), Error> {
        self.call("Reload", "", &()).await
    }

    async fn start(&mut self, name: &str) -> Result<(), Error> {
        let _: zbus::OwnedObjectPath = self.call("StartUnit", name, &(name, "replace")).await?;
        Ok(())
    }

    async fn stop(&mut self, name: &str) -> Result<(), Error> {
        let _: zbus::OwnedObjectPath = self.call("StopUnit", name, &(name, "replace")).await?;
        Ok(())
    }

    async fn kill(&mut self, name: &str) -> Result<(), Error> {
        self.call("KillUnit", name, &(name, "all", libc::SIGKILL)).await
    }

    async fn reset_failed(&mut self, name: &str) -> Result<(), Error> {
        self.call("ResetFailedUnit", name, &(name,)).await
    }

    fn take_signaled(&self) -> BTreeSet<String> {
        let take =
            |live: &Live| std::mem::take(&mut *live.signaled.lock().unwrap_or_else(PoisonError::into_inner));
        self.live.as_ref().map(take).unwrap_or_default()
    }

    async fn restarts_and_status(&mut self, name: &str) -> Result<(u32, String), Error> {
        let restarts = self.service_property(name, "NRestarts").await?.unwrap_or(0);
        Ok((restarts, self.service_property(name, "StatusText").await?.unwrap_or_default()))
    }
}

/// What `LinkUnitFiles` and its kin report: kind, link, target of each change.
type Changes = Vec<(String, String, String)>;

/// The object path of a unit. Source: sd_bus_path_encode(3).
pub fn unit_path(name: &str) -> String {
    let escaped = name.bytes().enumerate().map(|(index, byte)| {
        let is_plain = byte.is_ascii_alphabetic() || (index > 0 && byte.is_ascii_digit());
        if is_plain { char::from(byte).to_string() } else { format!("_{byte:02x}") }
    });
    format!("{UNIT_PATH}{}", escaped.collect::<String>())
}

fn timed_out() -> zbus::Error {
    std::io::Error::from(std::io::ErrorKind::TimedOut).into()
}

/// The manager's reason for refusing a call. An error of the bus itself means that the manager is away.
fn refusal(error: &zbus::Error) -> Option<String> {
    use zbus::fdo::Error::{Disconnected, NameHasNoOwner, NoReply, ServiceUnknown, TimedOut, Timeout};
    match error {
        zbus::Error::MethodError(name, text, _) => Some(text.clone().unwrap_or_else(|| name.to_string())),
        zbus::Error::FDO(standard) => match **standard {
            NoReply(_) | Disconnected(_) | ServiceUnknown(_) | NameHasNoOwner(_) | TimedOut(_)
            | Timeout(_) => None,
            _ => Some(standard.description().unwrap_or_default().to_owned()),
        },
        _ => None,
    }
}

/// A private connection has one far end and no names.
fn destination(bus: &Bus) -> Option<&'static str> {
    match bus {
        Bus::Shared(_) => Some(SERVICE),
        Bus::Private(_) => None,
    }
}

async fn connect(bus: Bus, changed: Arc<Notify>) -> zbus::Result<Live> {
    let builder = match &bus {
        Bus::Shared(path) => Builder::unix_stream(UnixStream::connect(path).await?.into_std()?),
        Bus::Private(path) => private::connect(path).await?,
    };
    let connection = builder.method_timeout(CALL_TIMEOUT).build().await?;
    let rule = MatchRule::builder().msg_type(Type::Signal).path_namespace(MANAGER_PATH).build()?;
    let mut signals = MessageStream::for_match_rule(rule, &connection, None).await?;
    let signaled = Arc::new(Mutex::new(BTreeSet::new()));
    let paths = Arc::clone(&signaled);
    let listener = tokio::spawn(async move {
        while let Some(Ok(signal)) = signals.next().await {
            // Asking for an idle unit makes systemd load it and drop it again:
            // these two are echoes of our own question.
            let header = signal.header();
            let member = header.member().map(|member| member.as_str());
            if !matches!(member, Some("UnitNew" | "UnitRemoved")) {
                let unit = header.path().map(ToString::to_string).filter(|path| path.starts_with(UNIT_PATH));
                paths.lock().unwrap_or_else(PoisonError::into_inner).extend(unit);
                changed.notify_one();
            }
        }
        // Lost: looking again is what finds out and connects anew.
        changed.notify_one();
    });
    // From here on the listener ends with the connection, whoever gives up.
    let live = Live { bus, connection, listener, signaled };
    // Without it the manager sends no signals. Signals are hints, so nothing
    // depends on the answer.
    let to = destination(&live.bus);
    let _ = live.connection.call_method(to, MANAGER_PATH, Some(MANAGER), "Subscribe", &()).await;
    Ok(live)
}

#[cfg(test)]
#[path = "systemd_test.rs"]
mod tests;
