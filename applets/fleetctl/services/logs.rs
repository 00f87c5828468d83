//! `fleetctl logs` and `events`: the journals of current and earlier replicas, from all machines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use futures_util::{StreamExt, stream::FuturesUnordered};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_backup_model::time::{parse_absolute, parse_duration_s};
use proa_base::{text::printable, utc};
use proa_fleet_model::journal::{Entry, MAX_LINES};
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::observation::Health;
use proa_fleet_model::service::records::Phase;
use proa_fleet_model::service::status::ServiceStatus;
use proa_fleet_model::unit_name::UnitName;
use proa_machine_client::observe::gather;
use tokio::{sync::mpsc, task::JoinHandle};

use super::{Error, Remote, Selection, journal::take_lines, lists, message, project, remote};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// systemd's entries count towards journalctl's limit, so `--tail` asks for this many more.
const EXTRA_LINES: u32 = 100;
/// The services in one query, which keeps its URL short.
const SERVICES_PER_QUERY: usize = 30;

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
    #[argh(option, short = 'n', default = "MAX_LINES", from_str_fn(tail))]
    tail: u32,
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

fn tail(text: &str) -> Result<u32, String> {
    let lines = if text == "all" { Some(MAX_LINES) } else { text.parse().ok() };
    lines.filter(|it| *it <= MAX_LINES).ok_or_else(|| format!("expected all, or a number up to {MAX_LINES}"))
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
    tail: u32,
}

pub async fn logs(remote: &Remote, selection: &Selection, args: &Logs) -> Result<u8, Error> {
    let Logs { since, until, tail, .. } = *args;
    let reader = Reader {
        remote,
        project: project::name(selection)?,
        names: &args.names,
        wants_events: false,
        since,
        until,
        tail,
    };
    if reader.project.is_none() && args.names.is_empty() {
        return Err(message("specify a service or a stack, or run this in a Compose project's directory"));
    }
    let print = |entry: &Entry| {
        let prefix = if args.no_log_prefix { String::new() } else { format!("{} | ", entry.unit.stem()) };
        let time = if args.timestamps { timestamp(entry.time_unix_us) + " " } else { String::new() };
        println!(
            "{prefix}{time}{}",
            proa_base::text::printable_lines(&super::image::without_colors(&entry.message))
        );
    };
    reader.run(args.follow && until.is_none(), print, |_| {}).await
}

pub async fn events(remote: &Remote, selection: &Selection, args: &Events) -> Result<u8, Error> {
    let (Events { since, until, .. }, project) = (args, project::name(selection)?);
    let tail = if since.is_some() || until.is_some() { MAX_LINES } else { 0 };
    let reader = Reader {
        remote,
        project,
        names: &args.names,
        wants_events: true,
        since: *since,
        until: *until,
        tail,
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

/// Passes each entry of a response to `sink`, until that returns `false`.
async fn read_entries<F: Future<Output = bool>>(
    mut body: Incoming,
    mut sink: impl FnMut(Entry) -> F,
) -> Result<(), hyper::Error> {
    let mut pending = Vec::new();
    while let Some(frame) = body.frame().await {
        pending.extend_from_slice(&frame?.into_data().unwrap_or_default());
        for entry in take_lines(&mut pending).split(|byte| *byte == b'\n').filter_map(Entry::parse) {
            if !sink(entry).await {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn forward(body: Incoming, sender: mpsc::Sender<Entry>) -> Result<(), hyper::Error> {
    read_entries(body, |entry| async { sender.send(entry).await.is_ok() }).await
}

impl Reader<'_> {
    async fn services(&self) -> Result<Vec<ServiceStatus>, Error> {
        let names =
            Vec::from_iter(self.names.iter().map(|it| it.split('@').next().unwrap_or_default().to_owned()));
        project::services(self.remote, self.project.as_ref(), &names).await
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
        !is_other_replica && entry.is_event == self.wants_events && !is_routine(entry)
    }

    async fn run(
        &self,
        follows: bool,
        print: impl Fn(&Entry),
        mut observe: impl FnMut(&[ServiceStatus]),
    ) -> Result<u8, Error> {
        let services = self.services().await?;
        if let Some(project) = self.project.as_ref().filter(|_| services.is_empty() && !follows) {
            return Err(message(format!("the project {project} is not deployed; run fleetctl up")));
        }
        observe(&services);
        let started_unix_us = now_unix_us();
        let (mut entries, is_complete) = self.history(&services).await?;
        // Each replica continues after its last entry. Machines' clocks differ, so those of others say nothing.
        let mut positions =
            BTreeMap::from_iter(entries.iter().map(|it| (it.unit.clone(), it.time_unix_us + 1)));
        for replica in services.iter().flat_map(|it| &it.replicas).filter(|_| self.tail < MAX_LINES) {
            positions.entry(replica.unit.clone()).or_insert(started_unix_us);
        }
        entries.retain(|it| self.selects(it));
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        let is_recent = |entry: &&Entry| {
            let count = counts
                .entry(
                    services
                        .iter()
                        .map(|it| it.name.as_str())
                        .find(|it| *it == entry.unit.prefix())
                        .unwrap_or_default(),
                )
                .or_default();
            *count += 1;
            *count <= self.tail
        };
        Vec::from_iter(entries.iter().rev().filter(is_recent)).into_iter().rev().for_each(&print);
        drop(entries);
        if follows {
            self.follow(services, positions, print, observe).await
        } else {
            Ok((!is_complete).into())
        }
    }

    /// The entries of all machines, oldest first, and whether all have responded.
    async fn history(&self, services: &[ServiceStatus]) -> Result<(Vec<Entry>, bool), Error> {
        let bounds = [("since", self.since), ("until", self.until)]
            .map(|(name, it)| it.map(|it| format!("&{name}-us={it}")));
        let query = format!(
            "output=json&lines={}{}",
            MAX_LINES.min(self.tail + EXTRA_LINES),
            String::from_iter(bounds.into_iter().flatten())
        );
        let read = async |machine: &str| {
            let mut entries = Vec::new();
            for group in services.chunks(if self.tail < MAX_LINES { 1 } else { SERVICES_PER_QUERY }) {
                let names = Vec::from_iter(group.iter().map(|it| it.name.as_str())).join(",");
                let path = format!("/fleet/v1/machines/{machine}/journal?services={names}&{query}");
                let body = match self.remote.download(&path).await {
                    Err(remote::Error::Refused { status: StatusCode::GONE, .. }) => continue,
                    response => response?.into_body(),
                };
                let collect = |entry| {
                    entries.push(entry);
                    std::future::ready(true)
                };
                read_entries(body, collect).await.map_err(message)?;
            }
            Ok::<_, Error>(entries)
        };
        let down = BTreeSet::from_iter(services.iter().flat_map(ServiceStatus::down_machines));
        let (mut machines, mut all, mut is_complete) =
            (self.remote.machines().await?, Vec::new(), down.is_empty());
        machines.retain(|it| !down.contains(it.id.as_str()));
        for (machine, result) in
            machines.iter().zip(gather(machines.iter().map(|it| read(&it.id)).collect()).await)
        {
            match result {
                Ok(entries) => all.extend(entries),
                Err(error) => {
                    eprintln!(
                        "WARNING: cannot read the journal of machine {:.8}: {}",
                        machine.id,
                        printable(&error.to_string())
                    );
                    is_complete = false;
                }
            }
        }
        for id in down {
            eprintln!("WARNING: cannot read the journal of machine {id:.8}, which is down");
        }
        all.sort_by_key(|it| it.time_unix_us);
        Ok((all, is_complete))
    }

    /// Starts to follow the journal of a replica, from `position` if some of it was read.
    async fn open(
        &self,
        unit: UnitName,
        position: Option<u64>,
    ) -> (UnitName, Result<Incoming, remote::Error>) {
        let since = position.or(self.since).unwrap_or(0);
        let path = format!("journal?output=json&follow=1&lines={MAX_LINES}&since-us={since}");
        let response = self.remote.text(unit.as_str(), &path).await;
        (unit, response.map(http::Response::into_body))
    }

    async fn follow(
        &self,
        mut services: Vec<ServiceStatus>,
        mut positions: BTreeMap<UnitName, u64>,
        print: impl Fn(&Entry),
        mut observe: impl FnMut(&[ServiceStatus]),
    ) -> Result<u8, Error> {
        let ((sender, mut entries), mut streams) =
            (mpsc::channel::<Entry>(256), BTreeMap::<UnitName, JoinHandle<_>>::new());
        let (mut removed, mut warned) = (Vec::new(), BTreeSet::new());
        // A request to a machine that has just died hangs. It must delay neither other replicas nor the services.
        let (mut requests, mut requested) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let replicas = Vec::from_iter(services.iter().flat_map(|it| &it.replicas));
            // A removed replica has had one more interval for its last lines.
            removed.iter().filter_map(|unit| streams.remove(unit)).for_each(|stream| stream.abort());
            removed =
                streams.keys().filter(|unit| replicas.iter().all(|it| it.unit != **unit)).cloned().collect();
            let started =
                replicas.iter().filter(|it| it.phase >= Phase::Running || it.health != Health::Pending);
            for unit in started.map(|it| &it.unit) {
                if streams.get(unit).is_none_or(JoinHandle::is_finished) && requested.insert(unit.clone()) {
                    requests.push(self.open(unit.clone(), positions.get(unit).copied()));
                }
            }
            let receive = async {
                loop {
                    tokio::select! {
                        Some(entry) = entries.recv() => {
                            positions.insert(entry.unit.clone(), entry.time_unix_us + 1);
                            if self.selects(&entry) {
                                print(&entry);
                            }
                        }
                        Some((unit, result)) = requests.next() => {
                            requested.remove(&unit);
                            match result {
                                Ok(body) => drop(streams.insert(unit, tokio::spawn(forward(body, sender.clone())))),
                                Err(error) if warned.insert(unit.clone()) => {
                                    eprintln!("WARNING: {unit}: {}; retrying", printable(&error.to_string()));
                                }
                                Err(_) => {}
                            }
                        }
                    }
                }
            };
            let _ = tokio::time::timeout(POLL_INTERVAL, receive).await;
            match self.services().await {
                Ok(current) => services = current,
                Err(
                    error @ Error::Remote(remote::Error::Refused {
                        status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
                        ..
                    }),
                ) => return Err(error),
                Err(_) => continue,
            }
            observe(&services);
        }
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
