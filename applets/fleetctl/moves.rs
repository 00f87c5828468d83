//! `move` and `rebalance`: partial drains of one machine after another.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use hyper::Method;
use proa_base::{percent::component, text::printable};
use proa_fleet_model::{moves::Move, registry::CordonRecord, unit_name::UnitName};
use tokio::time::sleep;

use super::{Error, change::LOOK, remote::Remote, units};

const PATH: &str = "/fleet/v1/moves";
/// The time for one machine's units to start elsewhere, including image pulls.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Move plain units to other machines, together with the units that follow them.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "move")]
pub struct MoveUnits {
    /// unit names
    #[argh(positional)]
    units: Vec<String>,
}

/// Even out the number of units and stateless replicas on the machines, without interrupting any.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "rebalance")]
pub struct Rebalance {
    /// only list the units that would move
    #[argh(switch)]
    dry_run: bool,
}

pub async fn move_units(remote: &Remote, args: &MoveUnits) -> Result<(), Error> {
    if args.units.is_empty() {
        return Err(Error::NoUnits);
    }
    let names: Vec<UnitName> = args.units.iter().map(|word| units::name(word)).collect::<Result<_, _>>()?;
    let (moved, mut moves) = (resume(remote).await?, Vec::new());
    for name in names.iter().filter(|name| !moved.contains(*name)) {
        moves.push(remote.json(Method::GET, &format!("{PATH}/{}", component(name.as_str())), None).await?);
    }
    execute(remote, moves).await
}

pub async fn rebalance(remote: &Remote, args: &Rebalance) -> Result<(), Error> {
    if !args.dry_run {
        resume(remote).await?;
    }
    let mut moves: Vec<Move> = remote.json(Method::GET, PATH, None).await?;
    if args.dry_run {
        let unfinished = remote.cordons().await?.into_iter().filter(|it| !it.record.evict.is_empty());
        moves.extend(unfinished.filter_map(|it| {
            Some(Move { from: it.machine_id.parse().ok()?, units: Vec::from_iter(it.record.evict) })
        }));
    }
    if moves.is_empty() {
        println!("No movable unit would improve the balance");
    }
    if !args.dry_run {
        return execute(remote, moves).await;
    }
    for Move { from, units } in moves {
        units.iter().for_each(|unit| println!("Would move {unit} off {}", from.short()));
    }
    Ok(())
}

/// Finishes the work of an interrupted command, and returns its units.
async fn resume(remote: &Remote) -> Result<BTreeSet<UnitName>, Error> {
    let mut moved = BTreeSet::new();
    for cordon in remote.cordons().await?.into_iter().filter(|it| !it.record.evict.is_empty()) {
        finish(remote, &cordon.machine_id, &cordon.record).await?;
        moved.extend(cordon.record.evict);
    }
    Ok(moved)
}

async fn execute(remote: &Remote, moves: Vec<Move>) -> Result<(), Error> {
    let mut evictions = BTreeMap::<String, BTreeSet<UnitName>>::new();
    moves.into_iter().for_each(|it| evictions.entry(it.from.to_string()).or_default().extend(it.units));
    for (machine, evict) in evictions {
        if remote.cordon(&machine).await?.is_some() {
            return Err(Error::NotMoved { machine, reason: "it was cordoned in the meantime".to_owned() });
        }
        let (by, reason) = ("fleetctl".to_owned(), "moving units".to_owned());
        let record = CordonRecord { evict, by, reason, ..CordonRecord::default() };
        remote.put_cordon(&machine, &record).await?;
        finish(remote, &machine, &record).await?;
    }
    Ok(())
}

/// For this long, a destination may still report the unit's failed stop from an earlier move.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// Waits for a partial drain and lifts its cordon, which cancels the handovers that have not succeeded.
async fn finish(remote: &Remote, machine: &str, record: &CordonRecord) -> Result<(), Error> {
    let failed =
        |reason: &str| Error::NotMoved { machine: machine.to_owned(), reason: printable(reason).into() };
    eprintln!(
        "Moving units off {machine:.8}, which is cordoned meanwhile; if interrupted, run the command again"
    );
    let started = Instant::now();
    let remaining = loop {
        let cordon = remote.cordon(machine).await?.filter(|it| it.record == *record);
        let remaining = cordon.ok_or_else(|| failed("another command changed its cordon"))?.remaining;
        let waited = started.elapsed();
        if remaining.iter().all(|unit| !unit.reason.is_empty() && waited > REPORT_DELAY) || waited > TIMEOUT {
            break remaining;
        }
        sleep(LOOK).await;
    };
    remote.delete_cordon(machine).await?;
    for unit in record.evict.iter().filter(|unit| remaining.iter().all(|it| it.name != unit.as_str())) {
        println!("Moved {unit} off {machine:.8}");
    }
    let Some(unit) = remaining.first() else { return Ok(()) };
    let reason =
        if unit.reason.is_empty() { "timed out waiting for it to start elsewhere" } else { &unit.reason };
    Err(failed(&format!("{} stays: {reason}", unit.name)))
}
