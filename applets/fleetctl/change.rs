//! Commands that change what is wanted of units, and wait until it is so.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use proa_base::text::printable;
use proa_fleet_model::{
    api::Unit, lookup::Files, registry::DesiredState, requirements::Requirements,
    service::unit_usage::warnings, unit_file::UnitFile, unit_name::UnitName,
};

use super::{
    Error,
    progress_bar::ProgressBar,
    remote::Remote,
    units,
    wait::{self, Waiter},
};

/// Between two looks at a unit that is waited for.
pub const LOOK: Duration = Duration::from_millis(250);
/// The store syncs concurrent deletions to disk together.
const CONCURRENT_DELETIONS: usize = 16;

/// Whether and how long to wait.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Whether to wait at all.
    pub blocks: bool,
    /// Looks before giving up; 0 means no limit.
    pub attempts: u64,
}

/// A unit to bring somewhere, and the file to give the cluster for it first.
struct Step {
    name: UnitName,
    file: Option<UnitFile>,
    is_new: bool,
    is_global: bool,
}

/// The cluster's units, as far as a command line refers to them.
struct Referenced {
    /// The named units and their templates, with their files.
    named: BTreeMap<UnitName, Unit>,
    /// All units, if there is a pattern.
    all: Vec<Unit>,
}

impl Referenced {
    /// Invalid words are left for the caller to report.
    async fn fetch(remote: &Remote, words: &[String]) -> Result<Self, Error> {
        if words.is_empty() {
            return Err(Error::NoUnits);
        }
        let (patterns, names): (Vec<_>, Vec<_>) = words.iter().partition(|word| units::is_pattern(word));
        let names = names.into_iter().flat_map(|word| units::name(word));
        let names: BTreeSet<UnitName> =
            names.flat_map(|name| name.template().into_iter().chain([name])).collect();
        let names = Vec::from_iter(names);
        let reports = remote.lookup(&names, Files::Whole).await?;
        let named =
            names.into_iter().zip(reports).filter_map(|(name, report)| Some((name, report.unit?))).collect();
        Ok(Self { named, all: if patterns.is_empty() { Vec::new() } else { remote.units().await? } })
    }

    fn matching(&self, pattern: &str) -> Result<Vec<(UnitName, &Unit)>, Error> {
        let names = BTreeSet::from_iter(units::matching(pattern, &self.all)?);
        Ok(self
            .all
            .iter()
            .filter_map(|unit| Some((names.get(&unit.name.parse().ok()?)?.clone(), unit)))
            .collect())
    }
}

fn outcome(errors: Vec<Error>) -> Result<(), Vec<Error>> {
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// `submit`, `load` and `start`: all words are understood before anything is changed.
pub async fn bring(
    remote: &Remote,
    words: &[String],
    replace: bool,
    desired: DesiredState,
    waiting: Waiting,
) -> Result<(), Vec<Error>> {
    let cluster = Referenced::fetch(remote, words).await.map_err(|error| vec![error])?;
    let mut steps = Vec::new();
    let mut errors = Vec::new();
    for word in words {
        match understand(&cluster, word, replace, desired) {
            Ok(found) => steps.extend(found),
            Err(error) => errors.push(error),
        }
    }
    outcome(errors)?;
    let steps = without_repetitions(steps);
    let requests: Vec<Unit> = steps.iter().filter_map(|step| request(step, desired)).collect();
    let results = remote.put_all(&requests).await.map_err(|error| vec![error.into()])?;
    let failures = requests
        .into_iter()
        .zip(results)
        .filter_map(|(unit, result)| Some(Error::OfUnit { unit: unit.name, source: result.err()? }));
    outcome(failures.collect())?;
    let verb = match desired {
        DesiredState::Launched => "start",
        DesiredState::Loaded => "load",
        DesiredState::Inactive => "submit",
    };
    let waiters =
        steps.into_iter().map(|step| Waiter::changed(step.name, step.is_global, (verb, desired), waiting));
    outcome(wait::all(remote, waiters.collect(), waiting).await)
}

/// One step for each unit. Of several, the last one with a file counts.
fn without_repetitions(steps: Vec<Step>) -> Vec<Step> {
    let (mut unique, mut positions) = (Vec::new(), BTreeMap::new());
    for step in steps {
        let position = *positions.entry(step.name.clone()).or_insert(unique.len());
        if position == unique.len() {
            unique.push(step);
        } else if step.file.is_some() {
            unique[position] = step;
        }
    }
    unique
}

/// What one word stands for, and which files it brings along.
fn understand(
    cluster: &Referenced,
    word: &str,
    replace: bool,
    desired: DesiredState,
) -> Result<Vec<Step>, Error> {
    if units::is_pattern(word) {
        let matching = cluster
            .matching(word)?
            .into_iter()
            .filter(|(name, _)| desired == DesiredState::Inactive || !name.is_template());
        let steps: Vec<Step> = matching
            .map(|(name, unit)| Step { name, file: None, is_new: false, is_global: unit.is_global() })
            .collect();
        return if steps.is_empty() { Err(Error::NoMatch(word.to_owned())) } else { Ok(steps) };
    }
    let name = units::name(word)?;
    let existing = cluster.named.get(&name);
    let found = units::on_disk(word, &name)?;
    let is_new = existing.is_none();
    let has_own = found.as_ref().is_some_and(|found| !found.is_template);
    let mut file = found.map(|found| found.file);
    if !has_own
        && (is_new || replace)
        && let Some(template) = name.template()
        && let Some(known) = cluster.named.get(&template).and_then(file_of)
    {
        // An instance is made of the template that the others were made of.
        if file.as_ref().is_some_and(|file| file.hash() != known.hash()) {
            eprintln!(
                "WARNING: Unit {template} in registry differs from the local file, and {name} is \
                 created from the registry's version. To update it, run fleetctl submit \
                 --replace {template}."
            );
        }
        file = Some(known);
    }
    let old = existing.and_then(file_of);
    let current = file.as_ref().or(old.as_ref());
    let Some(current) = current else {
        return Err(Error::Unknown {
            unit: name.to_string(),
            hint: ", and there is no local file with that name",
        });
    };
    if desired != DesiredState::Inactive {
        warnings(&name, current).iter().for_each(|warning| eprintln!("WARNING: {}", printable(warning)));
    }
    let is_global = is_global(&name, current);
    let differs = file.as_ref().is_some_and(|file| old.as_ref().is_none_or(|old| old.hash() != file.hash()));
    if differs && !is_new && !replace {
        eprintln!(
            "WARNING: Unit {name} in registry differs from local unit file {word}. Add --replace to override."
        );
    }
    // `submit` starts nothing and stops nothing, `load` starts nothing: so they replace no file of what runs.
    let state = existing.and_then(|unit| unit.desired_state.parse::<DesiredState>().ok());
    let is_above = state.filter(|state| *state > desired);
    if differs
        && replace
        && let Some(state) = is_above
    {
        let command = if state == DesiredState::Launched { "start" } else { "load" };
        eprintln!(
            "WARNING: Unit {name} is {state} and keeps its current unit file. To update it, run \
             fleetctl {command} --replace."
        );
    }
    let file = file.filter(|_| differs && (is_new || replace) && is_above.is_none());
    Ok(vec![Step { name, file, is_new, is_global }])
}

fn file_of(unit: &Unit) -> Option<UnitFile> {
    UnitFile::from_options(&unit.options).ok()
}

fn is_global(name: &UnitName, file: &UnitFile) -> bool {
    Requirements::of(name, file).is_ok_and(|asks| asks.global)
}

fn request(step: &Step, desired: DesiredState) -> Option<Unit> {
    // `submit` never changes what is wanted of a unit that exists.
    let wanted = (desired != DesiredState::Inactive || step.is_new).then_some(desired);
    (step.file.is_some() || wanted.is_some()).then(|| Unit {
        name: step.name.to_string(),
        options: step.file.as_ref().map(UnitFile::as_written).unwrap_or_default(),
        desired_state: wanted.map(|state| state.to_string()).unwrap_or_default(),
        ..Unit::default()
    })
}

/// `restart`.
pub async fn restart(remote: &Remote, words: &[String], waiting: Waiting) -> Result<(), Vec<Error>> {
    let found = existing(remote, words).await.map_err(|error| vec![error])?;
    let mut errors = found.unknown();
    // One after the other: a service of several units stays up.
    for (name, unit) in found.units {
        match remote.restart(name.as_str()).await {
            Ok(()) => {
                let waiter =
                    Waiter::changed(name, unit.is_global(), ("restart", DesiredState::Launched), waiting);
                errors.extend(wait::all(remote, vec![waiter], waiting).await);
            }
            Err(source) => errors.push(Error::OfUnit { unit: unit.name, source }),
        }
    }
    outcome(errors)
}

/// `stop` and `unload`.
pub async fn lower(
    remote: &Remote,
    words: &[String],
    desired: DesiredState,
    waiting: Waiting,
) -> Result<(), Vec<Error>> {
    let found = existing(remote, words).await.map_err(|error| vec![error])?;
    let verb = if desired == DesiredState::Loaded { "stop" } else { "unload" };
    let (mut errors, mut requests, mut waiters) = (found.unknown(), Vec::new(), Vec::new());
    for (name, unit) in found.units {
        // To stop is to go down to `loaded`: for a unit on no machine it would be up.
        if desired == DesiredState::Loaded && unit.desired_state == DesiredState::Inactive.as_str() {
            errors.push(Error::CannotStop { unit: unit.name });
            continue;
        }
        let is_global = unit.is_global();
        // One that waits for a machine would wait on, to be loaded there.
        let is_waiting = unit.machine_id.is_empty() && !is_global;
        let desired = if is_waiting { DesiredState::Inactive } else { desired };
        requests.push(Unit { name: unit.name, desired_state: desired.to_string(), ..Unit::default() });
        waiters.push(Waiter::changed(name, is_global, (verb, desired), waiting));
    }
    let results = remote.put_all(&requests).await.map_err(|error| vec![error.into()])?;
    let mut changed = Vec::new();
    for ((unit, waiter), result) in requests.into_iter().zip(waiters).zip(results) {
        match result {
            Ok(()) => changed.push(waiter),
            Err(source) => errors.push(Error::OfUnit { unit: unit.name, source }),
        }
    }
    errors.extend(wait::all(remote, changed, waiting).await);
    outcome(errors)
}

/// `destroy`. A unit that is gone already is as good as destroyed.
pub async fn destroy(remote: &Remote, words: &[String], waiting: Waiting) -> Result<(), Vec<Error>> {
    let found = existing(remote, words).await.map_err(|error| vec![error])?;
    for name in found.missing {
        eprintln!("Unit {name} is not in the cluster");
    }
    let (mut errors, mut waiters) = (Vec::new(), Vec::new());
    let mut bar = ProgressBar::new("Destroying", found.units.len());
    let deletions =
        found.units.into_iter().map(|(name, _)| async { (remote.delete(name.as_str()).await, name) });
    let mut deletions = stream::iter(deletions).buffered(CONCURRENT_DELETIONS);
    while let Some((result, name)) = deletions.next().await {
        match result {
            Ok(_) => waiters.push(Waiter::destroyed(name, waiting)),
            Err(source) => errors.push(Error::OfUnit { unit: name.to_string(), source }),
        }
        bar.show(waiters.len() + errors.len());
    }
    bar.erase();
    errors.extend(wait::all(remote, waiters, waiting).await);
    outcome(errors)
}

/// Units that the cluster has, and names that it does not have.
struct Found {
    units: Vec<(UnitName, Unit)>,
    missing: Vec<UnitName>,
}

impl Found {
    fn unknown(&self) -> Vec<Error> {
        self.missing.iter().map(|name| Error::Unknown { unit: name.to_string(), hint: "" }).collect()
    }
}

async fn existing(remote: &Remote, words: &[String]) -> Result<Found, Error> {
    let cluster = Referenced::fetch(remote, words).await?;
    let mut found = Found { units: Vec::new(), missing: Vec::new() };
    for word in words {
        if units::is_pattern(word) {
            let matching = cluster.matching(word)?;
            if matching.is_empty() {
                return Err(Error::NoMatch(word.clone()));
            }
            found.units.extend(matching.into_iter().map(|(name, unit)| (name, unit.clone())));
        } else {
            let name = units::name(word)?;
            match cluster.named.get(&name) {
                Some(unit) => found.units.push((name, unit.clone())),
                None => found.missing.push(name),
            }
        }
    }
    let mut seen = BTreeSet::new();
    found.units.retain(|(name, _)| seen.insert(name.clone()));
    Ok(found)
}
