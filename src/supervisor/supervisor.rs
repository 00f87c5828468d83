//! Supervision of a running container: hooks, checks and graceful shutdown.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::thread;
use std::time::{Duration, Instant};

use proa_fleet_model::runtime::arguments::{ID_FILE, PID_FILE};
use proa_fleet_model::runtime::health_check::{self, Health, PORT_TIMEOUT_MS, Probe, Schedule};
use proa_fleet_model::runtime::hooks::{POST_START_TIMEOUT_MS, pre_stop_timeout_ms};
use proa_fleet_model::service::container::{Hook, STATUS_HEALTHY};
use proa_fleet_model::service::container_unit::{DEFAULT_STOP_TIMEOUT_MS, stop_limit_ms};
use proa_fleet_model::{runtime::process, runtime::readiness::Check};
use proa_system::process::{Process, readable};

use crate::commands::{Container, Verdict};
use crate::replica::{self, Replica, Status, set_ready};
use crate::{Error, crun, files, hooks, network, network_owner::NetworkOwner, readiness::Monitor};

/// The pause before netd is told again about a change that it has not confirmed.
const NETWORK_RETRY_MS: u64 = 1_000;
/// The wait after a failed hook. If the container's exit has killed it, that exit is visible only after the hook's.
const EXIT_DELAY_MS: u64 = 200;

/// The event that ends supervision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Exited,
    StopRequested,
    PostStartFailed,
    /// The container whose network it shares has exited.
    NetworkLost,
}

/// The checks and hooks of a container.
pub struct Lifecycle {
    pub probe: Probe,
    pub readiness: Option<Check>,
    pub post_start: Vec<Hook>,
    pub pre_stop: Vec<Hook>,
    pub network_owner: Option<NetworkOwner>,
}

pub struct Supervisor<'a> {
    replica: &'a Replica,
    termination: BorrowedFd<'a>,
    network_owner: Option<BorrowedFd<'a>>,
    container: Container<'a>,
    status: Status,
    stop_signal: libc::c_int,
    started: Instant,
}

impl<'a> Supervisor<'a> {
    /// Finds the container that podman has started. Returns `None` if it has already exited.
    pub fn attach(
        replica: &'a Replica,
        monitor: &Process,
        termination: BorrowedFd<'a>,
        network_owner: Option<BorrowedFd<'a>>,
    ) -> Result<Option<Self>, Error> {
        let directory = replica::directory(&replica.unit);
        let container = match Process::open(files::read_pid(&directory.join(PID_FILE))?) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => return Ok(None),
            result => result.map_err(Error::io("watch the container"))?,
        };
        let found =
            files::read_trimmed(directory.join(ID_FILE)).and_then(|id| Ok((crun::configuration(&id)?, id)));
        if container.exits_within(Duration::ZERO) {
            return Ok(None);
        }
        let (mut configuration, id) = found?;
        // podman has merged `--stop-signal` with the image's setting.
        let signal = configuration["annotations"]["org.opencontainers.image.stopSignal"].as_str();
        let stop_signal = signal.and_then(|number| number.parse().ok()).unwrap_or(libc::SIGTERM);
        let container = Container::new(replica, id, container, configuration["process"].take(), monitor);
        let (status, started) = (Status::starting(), Instant::now());
        Ok(Some(Self { replica, termination, network_owner, container, status, stop_signal, started }))
    }

    /// Returns when the container has exited or has been killed.
    pub fn run(&self, lifecycle: &Lifecycle) -> Result<End, Error> {
        let monitor =
            lifecycle.readiness.as_ref().map(|check| Monitor::new(&self.container, &self.status, check));
        let end = thread::scope(|scope| {
            // Closing the writer ends the thread.
            let (cancel, _writer) = io::pipe()?;
            thread::Builder::new().spawn_scoped(scope, move || self.watch_freezer(cancel.as_fd()))?;
            self.run_until_stop(lifecycle, monitor)
        });
        let end = end.map_err(Error::io("start the supervisor's threads"))?;
        match end {
            End::Exited => network::detach(&self.replica.unit),
            End::StopRequested | End::PostStartFailed | End::NetworkLost => self.stop(),
        }
        Ok(end)
    }

    /// Limits the delay that a freeze adds to a stop. The other threads may be unable to: if the freeze
    /// begins while crun starts a check or a hook, crun blocks until the thaw.
    fn watch_freezer(&self, cancel: BorrowedFd) {
        let mut watched = vec![cancel, self.termination];
        watched.extend(self.network_owner);
        if readable(&watched, None).is_some_and(|index| index > 0) {
            self.begin_stop();
            let mut unlimited = Duration::MAX;
            self.container.freezer.poll(&[cancel], &mut unlimited);
        }
    }

    fn begin_stop(&self) {
        let limit_ms = stop_limit_ms(&self.replica.instance.container);
        self.container.freezer.begin_stop(Duration::from_millis(limit_ms));
    }

    /// Runs the hooks and the checks. The readiness check continues during `pre_stop`, which may be a switchover.
    fn run_until_stop(&self, lifecycle: &Lifecycle, mut monitor: Option<Monitor>) -> io::Result<End> {
        if monitor.is_some() {
            self.status.set_readiness(false);
        }
        let started = self.post_start(&lifecycle.post_start);
        let end = thread::scope(|scope| {
            // Closing the writer ends the thread.
            let (cancel, _writer) = io::pipe()?;
            if let Some(monitor) = monitor.as_mut().filter(|_| started.is_ok()) {
                thread::Builder::new().spawn_scoped(scope, move || monitor.run(cancel.as_fd()))?;
            }
            let Err(end) = started.and_then(|()| self.watch(&lifecycle.probe));
            if end != End::Exited {
                self.pre_stop(&lifecycle.pre_stop);
            }
            io::Result::Ok(end)
        })?;
        if let Some(monitor) =
            monitor.as_mut().filter(|_| end != End::Exited && !lifecycle.pre_stop.is_empty())
        {
            monitor.recheck();
        }
        Ok(end)
    }

    fn post_start(&self, hooks: &[Hook]) -> Result<(), End> {
        hooks::run(&self.container, "post_start", hooks, POST_START_TIMEOUT_MS, self.termination).or_else(
            |failure| {
                eprintln!("{failure}");
                self.sleep(EXIT_DELAY_MS).and(Err(End::PostStartFailed))
            },
        )
    }

    /// A failure must not prevent the stop: nobody could repeat it during a reboot.
    fn pre_stop(&self, hooks: &[Hook]) {
        let (container, settings) = (&self.container, &self.replica.instance.container);
        self.begin_stop();
        container.freezer.wait_for_thaw(&[container.init.as_fd()]);
        let timeout_ms = pre_stop_timeout_ms(settings);
        if let Err(failure) = hooks::run(container, "pre_stop", hooks, timeout_ms, container.init.as_fd()) {
            eprintln!("warning: {failure}; continuing with the stop");
        }
    }

    fn stop(&self) {
        let Container { init, freezer, .. } = &self.container;
        network::drain(self.replica);
        self.container.reap_orphans();
        init.signal(self.stop_signal);
        let timeout_ms = self.replica.instance.container.stop_timeout_ms.unwrap_or(DEFAULT_STOP_TIMEOUT_MS);
        if freezer.poll(&[init.as_fd()], &mut Duration::from_millis(timeout_ms)).readable.is_none() {
            eprintln!("the container did not stop within {timeout_ms} ms; sending SIGKILL");
            init.signal(libc::SIGKILL);
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn sleep(&self, duration_ms: u64) -> Result<(), End> {
        self.container.reap_orphans();
        let mut watched = vec![self.container.init.as_fd(), self.termination];
        watched.extend(self.network_owner);
        match readable(&watched, Some(Duration::from_millis(duration_ms))) {
            None => Ok(()),
            Some(0) => Err(End::Exited),
            Some(1) => Err(End::StopRequested),
            Some(_) => Err(End::NetworkLost),
        }
    }

    fn watch(&self, probe: &Probe) -> Result<Infallible, End> {
        match probe {
            Probe::Command(command, schedule) => return self.check_health(command, *schedule),
            Probe::RequiredPorts(ports) => {
                if !self.wait_for_port(ports, PORT_TIMEOUT_MS)? {
                    eprintln!(
                        "waiting for the container to listen on one of the ports {ports:?}; if it never does, or takes \
                         minutes, add a health check or healthcheck: {{disable: true}}"
                    );
                    self.wait_for_port(ports, u64::MAX)?;
                }
                self.report(STATUS_HEALTHY)?;
            }
            Probe::Ports(ports) => {
                if !self.wait_for_port(ports, PORT_TIMEOUT_MS)? {
                    let seconds = PORT_TIMEOUT_MS / 1000;
                    eprintln!(
                        "warning: no published port is open after {seconds} s; treating the container as ready"
                    );
                }
                self.report(STATUS_HEALTHY)?;
            }
            Probe::Running => self.report(STATUS_HEALTHY)?,
            Probe::Completed => {}
        }
        loop {
            self.sleep(u64::MAX)?;
        }
    }

    /// Tells netd before systemd, so that a deploy continues only when this replica receives traffic.
    fn report(&self, status: &'static str) -> Result<(), End> {
        self.sleep(0)?;
        let tell_netd = || network::set_health(self.replica, status);
        if let Err(error) = tell_netd() {
            eprintln!("warning: {}; retrying", proa_base::cli::chain(&error));
            while self.sleep(NETWORK_RETRY_MS).map(|()| tell_netd())?.is_err() {}
        }
        self.status.set_health(status);
        if status == STATUS_HEALTHY {
            set_ready();
        }
        Ok(())
    }

    /// Whether a port opens in time. Reads the socket table instead of connecting, which servers log or count as an error.
    fn wait_for_port(&self, ports: &[u16], deadline_ms: u64) -> Result<bool, End> {
        let has_listener = |table: &&str| {
            File::open(format!("/proc/{}/net/{table}", self.container.init.pid)).is_ok_and(|file| {
                health_check::is_listening(BufReader::new(file).lines().map_while(Result::ok), ports)
            })
        };
        while !["tcp", "tcp6"].iter().any(has_listener) {
            if self.now_ms() >= deadline_ms {
                return Ok(false);
            }
            self.sleep(health_check::startup_delay_ms(self.now_ms()) / 4)?;
        }
        Ok(true)
    }

    fn check_health(&self, command: &[String], schedule: Schedule) -> Result<Infallible, End> {
        let process = process::like_main(&self.container.process, command);
        let mut health = Health::new(schedule);
        loop {
            let (before, started_ms) = (health.status(), self.now_ms());
            let verdict = self.container.probe(&process, schedule.timeout_ms, self.termination);
            self.sleep(0)?;
            match verdict {
                Verdict::Passed => health.pass(),
                Verdict::Failed(failure) if health.fail(started_ms, self.now_ms()) => {
                    eprintln!("health check failed: {}", self.container.explain(&failure));
                }
                Verdict::Failed(_) | Verdict::Inconclusive => {}
            }
            if health.status() != before {
                eprintln!("the container is {}", health.status());
                self.report(health.status())?;
            }
            self.sleep(health.delay_ms(self.now_ms()))?;
        }
    }
}
