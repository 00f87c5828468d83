//! Reads the resource usage of fleet's units from their cgroups.

use std::fs;
use std::path::{Path, PathBuf};

use proa_fleet_model::runtime::process::container_of_cgroup;
use proa_fleet_model::usage::Usage;

const SLICE: &str = "/sys/fs/cgroup/system.slice";

/// The usage of each running unit that has a file in `units_directory`.
pub fn read(units_directory: &Path) -> Vec<Usage> {
    // The instances of a template share a slice.
    let slices = children(SLICE.as_ref()).filter(|it| name(it).ends_with(".slice"));
    let cgroups = slices.chain([SLICE.into()]).flat_map(|it| children(&it));
    let units = cgroups.filter(|it| units_directory.join(name(it)).is_file());
    units.map(|it| measure(&it)).filter(|it| it.processes > 0).collect()
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or_default()
}

fn children(cgroup: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir())).map(|it| it.path())
}

/// The file's text; empty if its process or cgroup has just ended.
fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn field(text: &str, name: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}

fn processes(cgroup: &Path) -> Vec<String> {
    let own = text(cgroup.join("cgroup.procs"));
    own.lines().map(str::to_owned).chain(children(cgroup).flat_map(|it| processes(&it))).collect()
}

fn measure(unit: &Path) -> Usage {
    let container = children(unit).find(|it| container_of_cgroup(name(it)).is_some());
    let cgroup = container.as_deref().unwrap_or(unit);
    let (processes, number) = (processes(cgroup), |file| text(cgroup.join(file)).trim().parse::<u64>().ok());
    let memory_bytes = match number("memory.current") {
        Some(bytes) => bytes.saturating_sub(field(&text(cgroup.join("memory.stat")), "inactive_file ")),
        // The memory controller is disabled.
        None => processes.iter().map(|pid| field(&text(format!("/proc/{pid}/status")), "VmRSS:") << 10).sum(),
    };
    let devices = processes.first().map(|pid| text(format!("/proc/{pid}/net/dev"))).unwrap_or_default();
    // proc_pid_net(5): eight columns for reception, and then those for transmission.
    let traffic = |column: usize| {
        let rows =
            devices.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
        rows.filter_map(|(_, row)| row.split_whitespace().nth(column)?.parse::<u64>().ok()).sum()
    };
    Usage {
        unit: name(unit).to_owned(),
        time_unix_us: std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64,
        cpu_us: field(&text(cgroup.join("cpu.stat")), "usage_usec "),
        memory_bytes,
        memory_limit_bytes: number("memory.max"),
        processes: processes.len() as u64,
        received_bytes: traffic(0),
        sent_bytes: traffic(8),
    }
}
