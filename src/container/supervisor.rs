//! Supervision of a running container: readiness, health checks and graceful shutdown.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use proa_fleet_model::runtime::arguments::{ID_FILE, PID_FILE};
use proa_fleet_model::runtime::health_check::{self, Health, PORT_TIMEOUT_MS, Probe, Schedule};
use proa_fleet_model::runtime::{process, redact::redact};
use proa_fleet_model::service::container::{MountSource, STATUS_HEALTHY};
use proa_fleet_model::service::container_unit::DEFAULT_STOP_TIMEOUT_MS;
use serde_json::Value;

use crate::output::{self, Relay};
use crate::replica::{self, Replica, set_ready, set_status};
use crate::syscall::{Process, readable, reap_orphans};
use crate::{Error, crun, files, network};

/// The output of a health check that is searched for secrets. It exceeds the logged part by the largest
/// environment variable, so that none is cut in half.
const MAX_OUTPUT_BYTES: usize = 132 << 10;
/// The pause before netd is told again about a change that it has not confirmed.
const NETWORK_RETRY_MS: u64 = 1_000;

/// The event that ends supervision.
enum End {
    Exited,
    StopRequested,
}

/// The reason and the unredacted output of a failed health check.
struct Failure(String, Vec<u8>);

pub struct Supervisor<'a> {
    replica: &'a Replica,
    monitor: &'a Process,
    termination: BorrowedFd<'a>,
    container: Process,
    id: String,
    /// The OCI process of the container.
    process: Value,
    stop_signal: libc::c_int,
    started: Instant,
}

impl<'a> Supervisor<'a> {
    /// Finds the container that podman has started. Returns `None` if it has already exited.
    pub fn attach(
        replica: &'a Replica,
        monitor: &'a Process,
        termination: BorrowedFd<'a>,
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
        let (process, started) = (configuration["process"].take(), Instant::now());
        Ok(Some(Self { replica, monitor, termination, container, id, process, stop_signal, started }))
    }

    /// Returns when the container has exited or has been killed.
    pub fn run(&self, probe: &Probe) {
        match self.watch(probe) {
            Err(End::Exited) => network::detach(&self.replica.unit),
            Err(End::StopRequested) => self.stop(),
        }
    }

    fn stop(&self) {
        network::drain(self.replica);
        reap_orphans(self.monitor.pid);
        self.container.signal(self.stop_signal);
        let timeout_ms = self.replica.instance.container.stop_timeout_ms.unwrap_or(DEFAULT_STOP_TIMEOUT_MS);
        if !self.container.exits_within(Duration::from_millis(timeout_ms)) {
            eprintln!("the container did not stop within {timeout_ms} ms; sending SIGKILL");
            self.container.signal(libc::SIGKILL);
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn sleep(&self, duration_ms: u64) -> Result<(), End> {
        reap_orphans(self.monitor.pid);
        match readable(&[self.container.as_fd(), self.termination], Some(Duration::from_millis(duration_ms)))
        {
            None => Ok(()),
            Some(0) => Err(End::Exited),
            Some(_) => Err(End::StopRequested),
        }
    }

    fn watch(&self, probe: &Probe) -> Result<Infallible, End> {
        match probe {
            Probe::Command(command, schedule) => return self.check_health(command, *schedule),
            Probe::Ports(ports) => self.wait_for_port(ports).and_then(|()| self.report(STATUS_HEALTHY))?,
            Probe::Running => self.report(STATUS_HEALTHY)?,
            Probe::Completed => {}
        }
        loop {
            self.sleep(u64::MAX)?;
        }
    }

    /// Tells netd before systemd, so that a deploy continues only when this replica receives traffic.
    fn report(&self, status: &str) -> Result<(), End> {
        self.sleep(0)?;
        let tell_netd = || network::set_health(self.replica, status);
        if let Err(error) = tell_netd() {
            eprintln!("warning: {}; retrying", proa_base::cli::chain(&error));
            while self.sleep(NETWORK_RETRY_MS).map(|()| tell_netd())?.is_err() {}
        }
        set_status(status);
        if status == STATUS_HEALTHY {
            set_ready();
        }
        Ok(())
    }

    /// Reads the socket table instead of connecting, which servers log or count as an error.
    fn wait_for_port(&self, ports: &[u16]) -> Result<(), End> {
        let has_listener = |table: &&str| {
            File::open(format!("/proc/{}/net/{table}", self.container.pid)).is_ok_and(|file| {
                health_check::is_listening(BufReader::new(file).lines().map_while(Result::ok), ports)
            })
        };
        while !["tcp", "tcp6"].iter().any(has_listener) {
            if self.now_ms() >= PORT_TIMEOUT_MS {
                let seconds = PORT_TIMEOUT_MS / 1000;
                eprintln!(
                    "warning: no published port is open after {seconds} s; treating the container as ready"
                );
                break;
            }
            self.sleep(health_check::startup_delay_ms(self.now_ms()) / 4)?;
        }
        Ok(())
    }

    fn check_health(&self, command: &[String], schedule: Schedule) -> Result<Infallible, End> {
        let process = process::like_main(&self.process, command);
        let mut health = Health::new(schedule);
        loop {
            let (before, started_ms) = (health.status(), self.now_ms());
            let result = self.probe(&process, schedule.timeout_ms);
            self.sleep(0)?;
            match result.unwrap_or_else(|error| Some(Failure(proa_base::cli::chain(&error), Vec::new()))) {
                None => health.pass(),
                Some(failure) if health.fail(started_ms, self.now_ms()) => self.log(&failure),
                Some(_) => {}
            }
            if health.status() != before {
                eprintln!("the container is {}", health.status());
                self.report(health.status())?;
            }
            self.sleep(health.delay_ms(self.now_ms()))?;
        }
    }

    /// Runs the health check once. A stop request cancels it.
    fn probe(&self, process: &Value, timeout_ms: u64) -> Result<Option<Failure>, Error> {
        let failed = || Error::io("run the health check");
        let ((reader, writer), (sender, chunks)) = (output::pipe().map_err(failed())?, mpsc::channel());
        let mut length = 0;
        let collect = move |bytes: &[u8]| {
            if length < MAX_OUTPUT_BYTES && sender.send(bytes.to_vec()).is_ok() {
                length += bytes.len();
            }
        };
        let relay = Relay::start(reader, collect).map_err(failed())?;
        let streams = [Stdio::null(), writer.try_clone().map_err(failed())?.into(), writer.into()];
        let reason = match crun::spawn(&self.id, process, &replica::directory(&self.replica.unit), streams)? {
            None => "cannot start the command".to_owned(),
            Some(check) => {
                let timeout = Some(Duration::from_millis(timeout_ms));
                let has_exited = readable(&[check.as_fd(), self.termination], timeout) == Some(0);
                if !has_exited {
                    check.signal_group(libc::SIGKILL);
                }
                match check.reap().map_err(failed())? {
                    0 => return Ok(None),
                    status if has_exited => format!("exit status {status}"),
                    _ => format!("timed out after {timeout_ms} ms"),
                }
            }
        };
        drop(relay);
        Ok(Some(Failure(reason, chunks.into_iter().flatten().collect())))
    }

    fn log(&self, Failure(reason, output): &Failure) {
        let secrets = self.replica.instance.container.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Secret(name, _) => Some(fs::read(self.replica.secret_path(name.as_str()))),
            MountSource::Volume { .. } | MountSource::Host { .. } | MountSource::Shipped(_) => None,
        });
        match (self.replica.confidential(), secrets.collect::<Result<Vec<_>, _>>()) {
            (Ok(confidential), Ok(secrets)) if !output.is_empty() => {
                let output = redact(&String::from_utf8_lossy(output), &confidential, &secrets);
                eprintln!("health check failed: {reason}: {output}");
            }
            _ => eprintln!("health check failed: {reason}"),
        }
    }
}
