//! `fleetctl journal` for all replicas of a service or a stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_base::text::{printable, printable_lines};
use proa_fleet_model::{
    service::{observation::Health, records::Phase, status::ServiceStatus},
    unit_name::UnitName,
};
use tokio::{task::JoinHandle, time::sleep};

use super::{Error, Remote, statuses};
use crate::fleetctl::{args::Journal, show::journal_query, units};

/// The time between two checks for new and removed replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The lines of a replica that has appeared since the last check.
const NEW_REPLICA_LINES: u32 = 1000;
/// A longer line is printed in pieces. journald splits at 48 KiB, which JSON may expand.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Runs `fleetctl journal`.
pub async fn dispatch(remote: &Remote, selection: &super::Selection, args: &Journal) -> Result<(), Error> {
    let with = |unit: String| Journal { unit, output: args.output.clone(), ..*args };
    let word = super::project::expand(remote, selection, &args.unit).await?;
    if is_service(remote, &word).await {
        return run(remote, &with(word)).await;
    }
    crate::fleetctl::show::journal(remote, &with(super::replica_unit(remote, &word).await.unwrap_or(word)))
        .await
}

/// Whether a word names a service or a stack. A plain unit of the same name takes precedence.
async fn is_service(remote: &Remote, word: &str) -> bool {
    // A unit's full name needs no lookup, so its journal stays available while the store is down.
    let Some(unit) = units::name(word).ok().filter(|unit| unit.as_str() != word) else { return false };
    statuses(remote, Some(word)).await.is_ok_and(|services| !services.is_empty())
        && remote.unit(unit.as_str()).await.is_ok_and(|unit| unit.is_none())
}

/// The replicas whose machines have them already.
fn with_journal(services: Vec<ServiceStatus>) -> BTreeSet<UnitName> {
    let all = services.into_iter().flat_map(|service| service.replicas);
    all.filter(|it| it.phase >= Phase::Running || it.health != Health::Pending).map(|it| it.unit).collect()
}

/// Prints each replica's recent lines in turn or, with `--follow`, all lines as they arrive.
async fn run(remote: &Remote, args: &Journal) -> Result<(), Error> {
    if args.follow {
        return follow(remote, args).await;
    }
    let mut result = Ok(());
    for unit in with_journal(statuses(remote, Some(&args.unit)).await?) {
        match remote.text(unit.as_str(), &journal_query(args, args.lines())?).await {
            Ok(response) => print_lines(prefix(args, &unit), response.into_body()).await,
            Err(source) => result = Err(Error::OfUnit { unit: unit.to_string(), source }),
        }
    }
    result
}

async fn follow(remote: &Remote, args: &Journal) -> Result<(), Error> {
    let first = with_journal(statuses(remote, Some(&args.unit)).await?);
    let (mut current, mut warned) = (first.clone(), BTreeSet::new());
    let mut streams: BTreeMap<UnitName, JoinHandle<()>> = BTreeMap::new();
    loop {
        for unit in &current {
            let lines = match streams.get(unit) {
                Some(stream) if !stream.is_finished() => continue,
                Some(_) => 0,
                None if first.contains(unit) => args.lines(),
                None => NEW_REPLICA_LINES,
            };
            match remote.text(unit.as_str(), &journal_query(args, lines)?).await {
                Ok(response) => {
                    streams.insert(
                        unit.clone(),
                        tokio::spawn(print_lines(prefix(args, unit), response.into_body())),
                    );
                }
                Err(error) if warned.insert(unit.clone()) => {
                    eprintln!("WARNING: {unit}: {}; retrying", printable(&error.to_string()));
                }
                Err(_) => {}
            }
        }
        sleep(POLL_INTERVAL).await;
        let Ok(services) = statuses(remote, Some(&args.unit)).await else { continue };
        let exists = |unit: &UnitName| services.iter().flat_map(|it| &it.replicas).any(|it| it.unit == *unit);
        // A removed replica gets one more interval for its last lines.
        let removed: Vec<UnitName> =
            streams.keys().filter(|it| !exists(it) && !current.contains(*it)).cloned().collect();
        removed.iter().filter_map(|unit| streams.remove(unit)).for_each(|stream| stream.abort());
        current = with_journal(services);
    }
}

/// JSON entries name their unit themselves, and must stay valid.
fn prefix(args: &Journal, unit: &UnitName) -> String {
    if args.output.starts_with("json") { String::new() } else { format!("{} | ", unit.stem()) }
}

async fn print_lines(prefix: String, mut body: Incoming) {
    let mut pending = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        pending.extend_from_slice(frame.data_ref().map_or(&[][..], |bytes| bytes));
        printable_lines(&String::from_utf8_lossy(&take_lines(&mut pending)))
            .lines()
            .for_each(|line| println!("{prefix}{line}"));
    }
}

/// Removes the complete lines from a buffer, and also an unfinished one that is too long.
pub fn take_lines(pending: &mut Vec<u8>) -> Vec<u8> {
    let complete = pending.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
    let end = if pending.len() - complete > MAX_LINE_BYTES { pending.len() } else { complete };
    pending.drain(..end).collect()
}
