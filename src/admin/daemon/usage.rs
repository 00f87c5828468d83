//! CPU, memory and disk usage, and its recent history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proa_fleet_model::{service::records::replica_key, usage::Usage as ContainerUsage};
use proa_machine_api::status::{SAMPLE_INTERVAL_S, Usage};
use proa_machine_host::system::{lock, meminfo_bytes, read};

use crate::daemon::Daemon;

/// Fifteen minutes.
const MAX_SAMPLES: usize = 90;

#[derive(Default)]
pub struct Sampler {
    pub history: VecDeque<[u8; 3]>,
    /// The idle and total CPU ticks at the last sample.
    ticks: (u64, u64),
    /// [`proa_machine_api::status::Status::services`].
    pub services: BTreeMap<String, [u64; 2]>,
    containers: Vec<ContainerUsage>,
    pub traffic: crate::traffic::Meter,
}

impl Sampler {
    pub fn usage(&self) -> Usage {
        let memory = read("/proc/meminfo");
        let bytes = |name| meminfo_bytes(&memory, name).unwrap_or(0);
        let disk = proa_base::disk::usage("/var".as_ref()).map(|it| (it.available_bytes, it.size_bytes));
        let (available_bytes, disk_bytes) = disk.unwrap_or_default();
        Usage {
            cpu_percent: self.history.back().map_or(0, |sample| sample[0]),
            memory_percent: used_percent(bytes("MemAvailable:"), bytes("MemTotal:")),
            disk_percent: used_percent(available_bytes, disk_bytes),
            memory_bytes: bytes("MemTotal:"),
            disk_bytes,
        }
    }

    fn sample_services(&mut self, containers: Vec<ContainerUsage>) {
        self.services.clear();
        for now in &containers {
            let Some((service, _)) = now.unit.parse().ok().and_then(|unit| replica_key(&unit)) else {
                continue;
            };
            let before = self.containers.iter().find(|it| it.unit == now.unit);
            let [cpu_millis, memory_bytes] = self.services.entry(service.into()).or_default();
            *cpu_millis += before.and_then(|it| now.cpu_millis_since(it)).unwrap_or(0);
            *memory_bytes += now.memory_bytes;
        }
        self.containers = containers;
    }

    fn sample(&mut self) {
        // proc_stat(5): user, nice, system, idle, iowait, irq, softirq and steal.
        let ticks: Vec<u64> =
            read("/proc/stat").split_whitespace().skip(1).take(8).filter_map(|it| it.parse().ok()).collect();
        let (idle, total): (u64, u64) = (ticks.iter().skip(3).take(2).sum(), ticks.iter().sum());
        let cpu = used_percent(idle.saturating_sub(self.ticks.0), total.saturating_sub(self.ticks.1));
        let usage = self.usage();
        self.ticks = (idle, total);
        self.history.push_back([cpu, usage.memory_percent, usage.disk_percent]);
        if self.history.len() > MAX_SAMPLES {
            self.history.pop_front();
        }
    }
}

fn used_percent(free: u64, total: u64) -> u8 {
    (total.saturating_sub(free) * 100 / total.max(1)) as u8
}

/// The usage of fleet's units on this machine.
pub async fn containers(daemon: &Daemon) -> Vec<ContainerUsage> {
    let Ok(directory) = daemon.fleet().map(|it| it.config.units_directory.clone()) else { return Vec::new() };
    proa_machine_host::system::blocking(move || Ok(proa_fleet_registry::usage::read(&directory)))
        .await
        .unwrap_or_default()
}

pub async fn sample_traffic(daemon: &Daemon) {
    // Readings must be added in their order, or the earlier one would look like a restart of the proxy.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = TURN.lock().await;
    if let Some(reading) = crate::traffic::read().await {
        lock(&daemon.sampler).traffic.add(reading);
    }
}

pub async fn sample(daemon: Arc<Daemon>) {
    loop {
        lock(&daemon.sampler).sample();
        let containers = containers(&daemon).await;
        lock(&daemon.sampler).sample_services(containers);
        lock(&daemon.sampler).traffic.begin_interval();
        sample_traffic(&daemon).await;
        tokio::time::sleep(Duration::from_secs(SAMPLE_INTERVAL_S)).await;
    }
}
