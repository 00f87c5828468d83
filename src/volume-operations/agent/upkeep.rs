//! The slow work beside the agent: sizes, abandoned staging directories and the expiry of the trash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proa_machine_host::Host;
use proa_machine_host::system::lock;
use proa_volume_executor::{job, report, trash};
use proa_volume_model::disk::Disk;
use tokio::time::sleep;

use super::execute;

const INTERVAL: Duration = Duration::from_secs(3);
/// A volume is measured again after this many times the duration of its measurement, but at least 10 s.
const IDLE_FACTOR: u32 = 300;
const MIN_SIZE_INTERVAL: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Default)]
struct Size {
    bytes: Option<u64>,
    due: Option<Instant>,
}

/// The sizes by source and generation.
static SIZES: Mutex<BTreeMap<(String, u64), Size>> = Mutex::new(BTreeMap::new());

/// Adds the known sizes to a report, and requests the others.
pub fn add_sizes(disk: &mut Disk) {
    let mut sizes = lock(&SIZES);
    sizes.retain(|(source, generation), _| {
        disk.copies.get(source).is_some_and(|it| !it.empty && it.identity.generation == *generation)
    });
    for (source, copy) in &mut disk.copies {
        copy.size_bytes = if copy.empty {
            Some(0)
        } else {
            sizes.entry((source.clone(), copy.identity.generation)).or_default().bytes
        };
    }
}

fn measure() {
    let all = lock(&SIZES).clone();
    for (key, old) in all.into_iter().filter(|(_, it)| it.due <= Some(Instant::now())) {
        let (start, new) = (Instant::now(), report::measure(&key.0));
        // Each change of the report is a write to the store.
        let bytes = old.bytes.filter(|old| new.is_some_and(|new| old.abs_diff(new) <= old / 50)).or(new);
        lock(&SIZES).insert(
            key,
            Size { bytes, due: Some(start + MIN_SIZE_INTERVAL.max(IDLE_FACTOR * start.elapsed())) },
        );
    }
}

/// Runs the loop.
pub async fn run(host: Arc<Host>) {
    let retention = host.work.trash_retention;
    let (interval, mut aged) = (EXPIRY_INTERVAL.min(retention), Instant::now());
    loop {
        sleep(proa_base::tick::until_next(INTERVAL)).await;
        let is_due = aged.elapsed() >= interval;
        aged = if is_due { Instant::now() } else { aged };
        let work = move || {
            measure();
            for (entry, result) in
                if is_due { trash::expire(interval.as_secs(), retention.as_secs())? } else { Vec::new() }
            {
                let outcome = result.map_or_else(|error| proa_base::cli::chain(&error), |()| "purged".into());
                tracing::info!("{} has expired in the trash: {outcome}", entry.source);
            }
            job::sweep().and(trash::measure())
        };
        if let Err(error) = execute(work).await {
            tracing::debug!("cannot clean up volume data: {error}");
        }
    }
}
