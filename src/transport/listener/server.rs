//! The accept loop, and each connection's way through handshake and admission.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use proa_key::Role;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::Listener;
use super::limits::{Admission, Client, Full, Id, Limits, Stage, Table, Tier};
use crate::reject::{Reason, reject};
use crate::tls::Stream;
use crate::tls::server::{Caller, ServerTls};
use crate::{Socket, lock};

/// From the accept to the end of the handshake. A Raspberry Pi at full load needs one second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection over a limit waits for capacity. Shorter than the 5 s of our commands,
/// so that they print the reason.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);
const QUEUE_POLL: Duration = Duration::from_millis(200);
/// Pause after a failed accept, as when file descriptors run out, so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Connections accepted before their tasks get a turn: until then no limit counts them.
const ACCEPT_BATCH: u64 = 16;
/// How long a stopping server accepts connections that were already under way: one round trip.
const LAST_CALL: Duration = Duration::from_millis(50);
/// At most one warning in this time: a flood must not fill the journal.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// The soft limit of file descriptors that a daemon asks for; the units set the same.
const WANTED_DESCRIPTORS: libc::rlim_t = 65_536;

/// The file descriptors of this process, after raising the soft limit as Go programs do.
static DESCRIPTORS: LazyLock<usize> = LazyLock::new(|| {
    let mut limit = libc::rlimit { rlim_cur: WANTED_DESCRIPTORS, rlim_max: 0 };
    // SAFETY: each call gets a pointer to a valid `rlimit`.
    unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit);
        let raised = libc::rlimit { rlim_cur: limit.rlim_max.min(WANTED_DESCRIPTORS), ..limit };
        if raised.rlim_cur > limit.rlim_cur && libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) == 0 {
            limit = raised;
        }
    }
    usize::try_from(limit.rlim_cur).unwrap_or(usize::MAX)
});

/// Accepts the connections of one listener and runs a task for each.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    /// Every connection holds a receiver, so the channel closes with the last of them.
    stopping: watch::Sender<bool>,
    next: AtomicU64,
}

#[derive(Debug)]
struct Shared {
    name: &'static str,
    state: Mutex<State>,
    warned: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct State {
    table: Table,
    /// `None` until the task is spawned. Eviction aborts the task, which costs a running
    /// connection nothing.
    tasks: BTreeMap<Id, Option<AbortHandle>>,
}

impl Server {
    /// A server that is called `name` in the log.
    pub fn new(name: &'static str, limits: Limits) -> Self {
        let fitted = limits.fit(*DESCRIPTORS);
        if fitted != limits {
            tracing::info!(
                "{name}: the limit of {} open files allows {} connections",
                *DESCRIPTORS,
                fitted.shared
            );
        }
        let state = Mutex::new(State { table: Table::new(fitted), tasks: BTreeMap::new() });
        let shared = Arc::new(Shared { name, state, warned: Mutex::default() });
        Self { shared, stopping: watch::Sender::new(false), next: AtomicU64::new(0) }
    }

    /// Serves until `stop` completes, then shuts down gracefully: it accepts those who are already
    /// connecting, and returns when the last connection is closed. The caller bounds that wait.
    pub async fn serve<F>(
        self,
        mut listener: Listener,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Socket, Ticket) -> F,
    ) where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        tokio::select! {
            never = self.accept(&listener, &handler) => match never {},
            () = stop => {}
        }
        self.stopping.send_replace(true);
        // The kernel resets the queue of a closed port, and a client that had sent a write
        // would not know its outcome. An inherited queue waits for the next process.
        if !listener.is_inherited() {
            listener.refuse_newcomers();
            let _ = timeout(LAST_CALL, self.accept(&listener, &handler)).await;
        }
        drop(listener);
        self.stopping.closed().await;
    }

    /// Accepts until the future is dropped. Connections outlive it. The handler must pass each
    /// socket through its [`Ticket`] before it waits for anything else.
    pub async fn accept<F>(&self, listener: &Listener, handler: impl Fn(Socket, Ticket) -> F) -> Infallible
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        listener.keep_connections_alive();
        loop {
            if self.next.load(Ordering::Relaxed).is_multiple_of(ACCEPT_BATCH) {
                tokio::task::yield_now().await;
            }
            match listener.accept().await {
                Ok((socket, peer)) => self.spawn(peer, |ticket| handler(socket, ticket)),
                Err(error) => {
                    self.shared.warn(format_args!("cannot accept a connection: {error}"));
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn spawn<F>(&self, peer: SocketAddr, handler: impl FnOnce(Ticket) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let id = Id(self.next.fetch_add(1, Ordering::Relaxed));
        lock(&self.shared.state).tasks.insert(id, None);
        let slot = Slot { shared: Arc::clone(&self.shared), id, stopping: self.stopping.subscribe() };
        let slot = Arc::new(slot);
        // Boxed, or the task would hold the handler's large future twice.
        let served = Box::pin(handler(Ticket { slot: Arc::clone(&slot), peer }));
        let task = tokio::spawn(async move {
            if let Err(error) = served.await {
                tracing::debug!("{}: connection from {peer} closed: {error}", slot.shared.name);
            }
        });
        let is_known =
            lock(&self.shared.state).tasks.get_mut(&id).map(|known| *known = Some(task.abort_handle()));
        if is_known.is_none() {
            // It has finished or was evicted already.
            task.abort();
        }
    }
}

impl Shared {
    fn evict(&self, id: Id) {
        let task = lock(&self.state).tasks.remove(&id);
        task.flatten().inspect(AbortHandle::abort);
    }

    fn warn(&self, text: std::fmt::Arguments<'_>) {
        let mut warned = lock(&self.warned);
        if warned.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!("{}: {text}", self.name);
        }
    }
}

/// A connection's entry in the table, removed when its task ends.
#[derive(Debug)]
struct Slot {
    shared: Arc<Shared>,
    id: Id,
    stopping: watch::Receiver<bool>,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        state.table.remove(self.id);
        state.tasks.remove(&self.id);
    }
}

/// A connection's handle to its [`Server`].
#[derive(Debug)]
pub struct Ticket {
    slot: Arc<Slot>,
    peer: SocketAddr,
}

impl Ticket {
    /// The client's address; loopback with port 0 on a unix socket.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The client at this connection's source address.
    pub fn by_address(&self, tier: Tier) -> Client {
        Client::Address(tier, self.peer.ip().to_canonical())
    }

    /// Authenticates the client if there is `tls`, and admits it under its role and name.
    ///
    /// # Errors
    /// The handshake failed or timed out, or a limit is reached. The client was told why.
    pub async fn authenticate(&self, socket: Socket, tls: Option<&ServerTls>) -> io::Result<Caller> {
        let mut caller = match tls {
            None => Caller::unasked(Stream::Plain(socket), None),
            // Boxed: the handshake's state would stay allocated for as long as the connection.
            Some(tls) => Box::pin(self.handshake(socket, |socket| tls.accept(socket))).await?,
        };
        let client = self.client(&caller);
        self.admit(&client, &mut caller.stream).await?;
        Ok(caller)
    }

    fn client(&self, caller: &Caller) -> Client {
        let Some(guest) = &caller.guest else {
            let named = caller.name.as_ref().map(|name| Client::Identity(Tier::Unranked, name.0.clone()));
            return named.unwrap_or_else(|| self.by_address(Tier::Unranked));
        };
        let tier = if guest.role.is_root() { Tier::Privileged } else { Tier::Restricted };
        match (&caller.stream, guest.role) {
            // A cluster that still accepts machines without a key takes everybody for one.
            (Stream::Plain(_), Role::Machine | Role::Operator) => self.by_address(Tier::Unranked),
            // These certificates are shared by all programs of a machine.
            (Stream::Plain(_), _) | (Stream::Tls(_), Role::Machine | Role::Program) => self.by_address(tier),
            (
                Stream::Tls(_),
                Role::Operator | Role::Viewer | Role::Deployer | Role::ProjectViewer | Role::App,
            ) => Client::Identity(tier, guest.name.clone().unwrap_or_default()),
        }
    }

    /// Waits for the client's first byte and runs `handshake`, under the handshake timeout. The
    /// connection is evicted if its address has too many others at the same stage.
    ///
    /// # Errors
    /// The error of `handshake`, or the timeout.
    pub async fn handshake<T, F>(&self, socket: Socket, handshake: impl FnOnce(Socket) -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let both = async {
            // A new socket is not known to be readable yet, so ask the kernel.
            if !socket.has_input() {
                self.set_pending(Stage::Silent);
                socket.peek().await?;
            }
            self.set_pending(Stage::Handshaking);
            handshake(socket).await
        };
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the handshake timed out");
        timeout(HANDSHAKE_TIMEOUT, both).await.map_err(late)?
    }

    fn set_pending(&self, stage: Stage) {
        let Slot { shared, id, .. } = &*self.slot;
        let address = self.peer.ip().to_canonical();
        let evicted = lock(&shared.state).table.set_pending(*id, address, stage, Instant::now());
        if let Some(evicted) = evicted {
            shared.warn(format_args!(
                "too many pending connections; closing the oldest of the busiest address"
            ));
            shared.evict(evicted);
        }
    }

    /// Counts the connection against the limits of `client`, waiting briefly for capacity.
    ///
    /// # Errors
    /// A limit is reached. A client that speaks HTTP on `stream` was told so.
    pub async fn admit(&self, client: &Client, stream: &mut Stream<Socket>) -> io::Result<()> {
        let Err(full) = self.queue(client).await else { return Ok(()) };
        self.slot.shared.warn(format_args!("refused a connection from {}: {full}", self.peer));
        reject(stream, Reason::Overloaded, &full.to_string()).await;
        Err(io::Error::other(full))
    }

    async fn queue(&self, client: &Client) -> Result<(), Full> {
        let Slot { shared, id, .. } = &*self.slot;
        let (begun, mut is_queued) = (Instant::now(), false);
        loop {
            let admission = lock(&shared.state).table.admit(*id, client, Instant::now());
            match admission {
                Admission::Admitted => return Ok(()),
                Admission::Replaces(evicted, owner) => {
                    shared.warn(format_args!("too many connections; closing one of {owner}"));
                    shared.evict(evicted);
                    return Ok(());
                }
                Admission::Full(full) if begun.elapsed() >= QUEUE_TIMEOUT => return Err(full),
                Admission::Full(_) if is_queued => {}
                Admission::Full(_) => {
                    is_queued = true;
                    self.set_pending(Stage::Queued);
                }
            }
            sleep(QUEUE_POLL).await;
        }
    }

    /// Completes when the server begins its graceful shutdown.
    pub async fn stopping(&self) {
        let mut stopping = self.slot.stopping.clone();
        let is_dropped = stopping.wait_for(|stopping| *stopping).await.is_err();
        if is_dropped {
            std::future::pending().await
        }
    }
}
