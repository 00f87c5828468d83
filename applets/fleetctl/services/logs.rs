//! `fleetctl logs` and `events`: the journals of current and earlier replicas, from all machines.

mod follow;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use argh::{ArgsInfo, FromArgs};
use proa_backup_model::time::{parse_absolute, parse_duration_s};
use proa_base::known::{Gap, Partial};
use proa_base::{text::printable, utc};
use proa_fleet_model::journal::{Absent, Entry, MAX_LINES, Query};
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::status::ServiceStatus;
use proa_fleet_model::unit_name::UnitName;

use super::history::{self, Gaps};
use super::{Error, Remote, Selection, lists, message, project, remote};

/// Print the output of services, including that of their earlier replicas.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "logs")]
pub struct Logs {
    /// keep printing new lines
    #[argh(switch, short = 'f')]
    follow: bool,
    /// only lines from this time on, such as 30m or 2027-01-31T12:00:00Z
    #[argh(option, from_str_fn(time))]
    since: Option<u64>,
    /// only lines up to this time
    #[argh(option, from_str_fn(time))]
    until: Option<u64>,
    /// number of recent lines of each service, or all (default all)
    #[argh(option, short = 'n', default = "Tail(None)", from_str_fn(tail))]
    tail: Tail,
    /// only lines that contain this text, in any case
    #[argh(option, arg_name = "text", default = "String::new()")]
    grep: String,
    /// print the time of each line, in UTC
    #[argh(switch, short = 't')]
    timestamps: bool,
    /// omit the replica's name
    #[argh(switch)]
    no_log_prefix: bool,
    /// accepted for compatibility with Docker Compose; colors are always removed
    #[argh(switch, long = "no-color")]
    _no_color: bool,
    /// services, stacks or replicas (default: the Compose project)
    #[argh(positional)]
    names: Vec<String>,
}

/// Print the starts, exits and failures of replicas, and the changes of services, as they happen.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "events")]
pub struct Events {
    /// also print the replicas' events from this time on, such as 2h or 2027-01-31T12:00:00Z
    #[argh(option, from_str_fn(time))]
    since: Option<u64>,
    /// print the events up to this time and exit; 0s is now
    #[argh(option, from_str_fn(time))]
    until: Option<u64>,
    /// print one JSON object for each event
    #[argh(switch)]
    json: bool,
    /// services or stacks (default: the Compose project, or all)
    #[argh(positional)]
    names: Vec<String>,
}

fn now_unix_us() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

/// An age, or a time in RFC 3339 whose missing parts are zero, in microseconds since 1970.
pub fn time(text: &str) -> Result<u64, String> {
    if let Some(age_s) = parse_duration_s(text.trim_end_matches(" ago")) {
        return Ok(now_unix_us().saturating_sub(age_s.saturating_mul(1_000_000)));
    }
    let (date, clock) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let (clock, zone) = clock.split_at(clock.find(['+', '-', 'Z', ' ']).unwrap_or(clock.len()));
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let unix_s = parse_absolute(&format!("{date}T{clock}{seconds}{zone}"));
    unix_s
        .map(|it| it * 1_000_000)
        .ok_or_else(|| "expected an age such as 30m, or a time such as 2027-01-31T12:00:00Z".into())
}

/// The value of `--tail`; `None` for all lines.
#[derive(Clone, Copy, Debug)]
struct Tail(Option<u32>);

fn tail(text: &str) -> Result<Tail, String> {
    match text.parse() {
        _ if text == "all" => Ok(Tail(None)),
        Ok(count @ ..=MAX_LINES) => Ok(Tail(Some(count))),
        Ok(_) | Err(_) => Err(format!("expected all, or a number up to {MAX_LINES}")),
    }
}

fn timestamp(unix_us: u64) -> String {
    format!("{:.19}.{:06}Z", utc::utc(unix_us / 1_000_000).replace(' ', "T"), unix_us % 1_000_000)
}

/// Whether an entry of systemd only announces or repeats another one.
fn is_routine(entry: &Entry) -> bool {
    let phrases = ["Starting ", "Stopping ", ": Deactivated successfully", ": Consumed "];
    let is_pull = entry.message.contains(" - Image pull for ") && !entry.message.starts_with("Failed");
    entry.is_event && (is_pull || phrases.iter().any(|it| entry.message.contains(it)))
}

/// The entries that a command prints.
struct Reader<'a> {
    remote: &'a Remote,
    project: Option<Name>,
    names: &'a [String],
    /// Whether it wants systemd's entries instead of the replicas' own.
    wants_events: bool,
    since: Option<u64>,
    until: Option<u64>,
    tail: Option<u32>,
    search: &'a str,
}

pub async fn logs(remote: &Remote, selection: &Selection, args: &Logs) -> Result<u8, Error> {
    let Logs { since, until, tail: Tail(tail), .. } = *args;
    let reader = Reader {
        remote,
        project: project::name(selection)?,
        names: &args.names,
        wants_events: false,
        since,
        until,
        tail,
        search: &args.grep,
    };
    if reader.project.is_none() && args.names.is_empty() {
        return Err(message("specify a service or a stack, or run this in a Compose project's directory"));
    }
    let print = |entry: &Entry| {
        let prefix = if args.no_log_prefix { String::new() } else { format!("{} | ", entry.unit.stem()) };
        let time = if args.timestamps { timestamp(entry.time_unix_us) + " " } else { String::new() };
        println!("{prefix}{time}{}", proa_base::text::printable_lines(&entry.message));
    };
    reader.run(args.follow && until.is_none(), print, |_| {}).await
}

pub async fn events(remote: &Remote, selection: &Selection, args: &Events) -> Result<u8, Error> {
    let (Events { since, until, .. }, project) = (args, project::name(selection)?);
    let tail = (since.is_none() && until.is_none()).then_some(0);
    let reader = Reader {
        remote,
        project,
        names: &args.names,
        wants_events: true,
        since: *since,
        until: *until,
        tail,
        search: "",
    };
    let print = |time_unix_us, service: &str, unit: Option<&UnitName>, text: &str| {
        match args.json {
        true => println!("{}", printable(&serde_json::json!({"time": timestamp(time_unix_us), "service": service, "unit": unit, "message": text}).to_string())),
        false => println!("{} {}: {}", timestamp(time_unix_us), unit.map_or(service, UnitName::stem), printable(text)),
    }
    };
    let mut known: Option<BTreeMap<Name, String>> = None;
    let compare = |services: &[ServiceStatus]| {
        let describe = |it: &ServiceStatus| {
            let state = lists::explained_state(it);
            format!("{state}, version {}, {}/{} replicas", it.version, it.ready, it.desired)
        };
        let current = BTreeMap::from_iter(services.iter().map(|it| (it.name.clone(), describe(it))));
        if let Some(before) = &known {
            let changed = current
                .iter()
                .filter(|(name, it)| before.get(name) != Some(it))
                .map(|(name, it)| (name, it.as_str()));
            let removed = before.keys().filter(|it| !current.contains_key(it)).map(|name| (name, "removed"));
            changed.chain(removed).for_each(|(name, text)| print(now_unix_us(), name.as_str(), None, text));
        }
        known = Some(current);
    };
    let entry = |it: &Entry| {
        print(
            it.time_unix_us,
            it.unit.prefix(),
            Some(&it.unit),
            it.message.trim_start_matches(&format!("{}: ", it.unit)),
        )
    };
    reader.run(until.is_none(), entry, compare).await
}

impl Reader<'_> {
    /// The names without the numbers of replicas.
    fn words(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(|it| it.split('@').next().unwrap_or_default())
    }

    fn selects(&self, entry: &Entry) -> bool {
        let own = self.project.as_ref().and_then(|it| entry.unit.stem().strip_prefix(&format!("{it}-")));
        let stems = [Some(entry.unit.stem()), own].into_iter().flatten();
        let replicas =
            || self.names.iter().map(|it| it.trim_end_matches(".service")).filter(|it| it.contains('@'));
        let named = |part: fn(&str) -> Option<&str>| {
            replicas().any(|name| stems.clone().any(|it| part(it) == part(name)))
        };
        let is_other_replica = named(|it| it.split('@').next()) && !named(|it| Some(it));
        let is_found = self.search.is_empty()
            || Query { search: self.search.to_lowercase(), ..Query::default() }.matches(entry);
        is_found && !is_other_replica && entry.is_event == self.wants_events && !is_routine(entry)
    }

    /// The services that the names select: those in the cluster, and the names of those that were removed.
    async fn resolve(&self) -> Result<(Vec<ServiceStatus>, Absent), Error> {
        let mut absent: Absent = match self.remote.json(http::Method::GET, "/fleet/v1/absent", None).await {
            // Version 0.2 keeps no such records.
            Err(remote::Error::Refused { status: http::StatusCode::NOT_FOUND, .. }) => Absent::default(),
            result => result?,
        };
        let is_named = |word: &str, name: &Name, stack: &Name| {
            let is_short = self.project.as_ref() == Some(stack) && name.as_str() == format!("{stack}-{word}");
            is_short || [name.as_str(), stack.as_str()].contains(&word)
        };
        absent.services.retain(|name, stack| match self.names {
            [] => self.project.as_ref().is_none_or(|it| it == stack),
            _ => self.words().any(|word| is_named(word, name, stack)),
        });
        let mut current = Vec::new();
        for word in self.words() {
            let is_removed = absent.services.iter().any(|(name, stack)| is_named(word, name, stack));
            if !is_removed || !project::find(self.remote, self.project.as_ref(), word).await?.is_empty() {
                current.push(word.to_owned());
            }
        }
        let is_only_removed = current.is_empty() && !self.names.is_empty();
        let services = if is_only_removed {
            Vec::new()
        } else {
            project::services(self.remote, self.project.as_ref(), &current).await?
        };
        Ok((services, absent))
    }

    async fn run(
        &self,
        follows: bool,
        print: impl Fn(&Entry),
        mut observe: impl FnMut(&[ServiceStatus]),
    ) -> Result<u8, Error> {
        if self.until.is_some_and(|until| self.since > Some(until)) {
            return Err(message("--since is later than --until"));
        }
        let Partial { value: (services, absent), gaps } = self.remote.or_stale(|| self.resolve()).await?;
        if let Some(project) =
            self.project.as_ref().filter(|_| services.is_empty() && absent.services.is_empty() && !follows)
        {
            return Err(message(format!("the project {project} is not deployed; run fleetctl up")));
        }
        observe(&services);
        let (started_unix_us, mut gaps) =
            (now_unix_us(), Gaps { failed: gaps.into_iter().collect(), ..Gaps::default() });
        let needed = BTreeSet::from_iter(services.iter().flat_map(ServiceStatus::down_machines));
        let down =
            BTreeSet::from_iter(absent.machines.iter().map(String::as_str).chain(needed.iter().copied()));
        for id in &down {
            let all = if needed.contains(id) { &mut gaps.failed } else { &mut gaps.possible };
            all.insert(Gap::new(format!("the journal of machine {id:.8}"), "it is down"));
        }
        let machines = Vec::from_iter(
            self.remote
                .machines()
                .await?
                .into_iter()
                .map(|it| it.id)
                .filter(|it| !down.contains(it.as_str())),
        );
        let is_filtered = self.wants_events || self.names.iter().any(|it| it.contains('@'));
        let query = Query {
            services: services.iter().map(|it| it.name.clone()).chain(absent.services.into_keys()).collect(),
            wants_events: self.wants_events,
            // The machines do not know which lines this command omits.
            tail: self.tail.filter(|it| *it == 0 || !is_filtered),
            since_unix_us: self.since,
            until_unix_us: self.until,
            search: self.search.to_lowercase(),
        };
        let (mut positions, mut recent) = (BTreeMap::new(), BTreeMap::<String, VecDeque<Entry>>::new());
        let take = |entry: Entry| {
            // Each replica continues after its last entry. Machines' clocks differ, so those of others say nothing.
            positions.extend(follows.then(|| (entry.unit.clone(), follow::position(&entry))));
            match self.tail {
                _ if !self.selects(&entry) => {}
                None => print(&entry),
                Some(count) => {
                    let own = recent.entry(entry.unit.prefix().to_owned()).or_default();
                    own.push_back(entry);
                    own.drain(..own.len().saturating_sub(count as usize));
                }
            }
        };
        history::read(self.remote, &machines, &query, &mut gaps, take).await;
        let mut recent = Vec::from_iter(recent.into_values().flatten());
        recent.sort_by_key(|it| it.time_unix_us);
        recent.iter().for_each(&print);
        gaps.failed.iter().chain(&gaps.possible).for_each(|it| eprintln!("WARNING: {it}"));
        if !follows {
            return Ok((!gaps.failed.is_empty()).into());
        }
        for replica in services.iter().flat_map(|it| &it.replicas).filter(|_| self.tail.is_some()) {
            positions.entry(replica.unit.clone()).or_insert((started_unix_us, 0));
        }
        self.follow(services, positions, print, observe).await
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_missing_parts_of_a_time_are_zero() {
        const MIDNIGHT: u64 = 1_798_761_600;
        #[rustfmt::skip]
        let cases = [
            ("2027-01-01",                Some(0)),
            ("2027-01-01 00:01",          Some(60)),
            ("2027-01-01T00:00:07Z",      Some(7)),
            ("2027-01-01T02:00+01:00",    Some(3600)),
            ("2027-02-30",                None),
            ("yesterday",                 None),
        ];
        for (text, want) in cases {
            assert_eq!(super::time(text).ok(), want.map(|it| (MIDNIGHT + it) * 1_000_000), "{text}");
        }
    }
}
