//! The log of some services on this machine, from `journalctl`.
//!
//! It matches exact values only. journalctl expands a pattern by listing the values of a field, and that silently ends
//! at a file which a power cut has damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use proa_fleet_model::journal::{Entry, Line, NAMESPACE, Query};
use proa_fleet_model::{service::name::Name, unit_name::UnitName};
use proa_transport::http::Body;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::mpsc;

/// The match for systemd's entry about a unit that starts. Source: sd-messages.h.
const STARTING: &str = "MESSAGE_ID=7d4958e842da4a758f6c1cdc7b36dcc5";
const CHUNK_BYTES: usize = 64 << 10;
/// The lines that a search for a tail skips before it starts again without the services that have enough.
const MAX_SKIPPED: usize = 300;

/// A running `journalctl`.
struct Reader(Child, BufReader<ChildStdout>);

impl Reader {
    fn start(namespace: &str, arguments: impl IntoIterator<Item = String>) -> io::Result<Self> {
        let mut command = Command::new("journalctl");
        command.args(["--quiet", "--all", &format!("--namespace={namespace}")]).args(arguments);
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let output = BufReader::with_capacity(CHUNK_BYTES, child.stdout.take().expect("it is piped"));
        Ok(Self(child, output))
    }

    /// The next line, or `None` after a successful exit.
    async fn line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        if self.1.read_until(b'\n', &mut line).await? > 0 {
            return Ok(Some(line));
        }
        let status = self.0.wait().await?;
        status
            .success()
            .then_some(None)
            .ok_or_else(|| io::Error::other(format!("journalctl failed: {status}")))
    }

    async fn entry(&mut self) -> io::Result<Option<Entry>> {
        while let Some(line) = self.line().await? {
            if let Some(entry) = Entry::parse(&line) {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

fn time(flag: &str, unix_us: u64) -> String {
    format!("--{flag}=@{}.{:06}", unix_us / 1_000_000, unix_us % 1_000_000)
}

fn is_wanted(query: &Query, unit: &UnitName) -> bool {
    unit.instance().is_some() && query.services.iter().any(|it| it.as_str() == unit.prefix())
}

/// Reads the output of some services, of which there must be at least one, or else the events of all units.
fn entries<'a>(query: &Query, services: impl Iterator<Item = &'a str>, flags: &[&str]) -> io::Result<Reader> {
    let fixed = ["--output=json", "--output-fields=MESSAGE,UNIT,_PID,_SYSTEMD_UNIT"].iter().chain(flags);
    let bounds = [("since", query.since_unix_us), ("until", query.until_unix_us)];
    let bounds = bounds.into_iter().filter_map(|(flag, it)| Some(time(flag, it?)));
    // The instances of a template share a slice.
    let slices = services.map(|it| format!("_SYSTEMD_SLICE=system-{}.slice", it.replace('-', r"\x2d")));
    let (namespace, matches) =
        if query.wants_events { ("", vec!["_PID=1".to_owned()]) } else { ("*", slices.collect()) };
    Reader::start(namespace, fixed.map(|it| (*it).to_owned()).chain(bounds).chain(matches))
}

/// The newest entries of each service, oldest first, and whether some service has fewer.
async fn tail(query: &Query, count: usize) -> io::Result<(Vec<Entry>, bool)> {
    let mut open = BTreeSet::from_iter(query.services.iter().map(Name::as_str).filter(|_| count > 0));
    let mut found: BTreeMap<String, Vec<Entry>> = BTreeMap::new();
    // One process for each service would take longer than all the reading.
    'again: while !open.is_empty() {
        found.retain(|it, _| !open.contains(it.as_str()));
        let (mut reader, mut skipped) = (entries(query, open.iter().copied(), &["--reverse"])?, 0);
        let asked = open.len();
        while let Some(entry) = reader.entry().await? {
            let service = entry.unit.prefix().to_owned();
            if !open.contains(service.as_str()) {
                skipped += usize::from(!query.wants_events && open.len() < asked);
            } else if is_wanted(query, &entry.unit) && query.matches(&entry) {
                let own = found.entry(service.clone()).or_default();
                own.push(entry);
                open.retain(|it| *it != service || own.len() < count);
            }
            if open.is_empty() || skipped > MAX_SKIPPED {
                continue 'again;
            }
        }
        break;
    }
    let mut all = Vec::from_iter(found.into_values().flat_map(|it| it.into_iter().rev()));
    all.sort_by_key(|it| it.time_unix_us);
    Ok((all, !open.is_empty()))
}

/// The time before which some of the wanted lines were deleted. `units` have lines, or run now.
async fn expired(query: &Query, mut units: BTreeSet<UnitName>) -> io::Result<Option<u64>> {
    let namespace = if query.wants_events { "" } else { NAMESPACE };
    let flags = ["--output=json", "--output-fields=_PID", "--lines=+1"].map(str::to_owned);
    let first = Reader::start(namespace, flags)?.line().await?.unwrap_or_default();
    let first: serde_json::Value = serde_json::from_slice(&first).unwrap_or_default();
    let number = |name: &str| first[name].as_str().and_then(|it| it.parse::<u64>().ok());
    let is_cut = |begin_us: &u64| number("__SEQNUM") > Some(1) && query.since_unix_us < Some(*begin_us);
    let Some(begin_us) = number("__REALTIME_TIMESTAMP").filter(is_cut) else { return Ok(None) };
    // A replica has lost nothing if systemd has started it since.
    let mut starts = entries(&Query { wants_events: true, ..Query::default() }, [].into_iter(), &[STARTING])?;
    while let Some(start) = starts.entry().await? {
        if is_wanted(query, &start.unit) && start.time_unix_us < begin_us {
            return Ok(Some(begin_us / 1_000_000));
        }
        units.remove(&start.unit);
    }
    Ok((!units.is_empty()).then_some(begin_us / 1_000_000))
}

/// The response so far.
struct Output(Vec<u8>, mpsc::Sender<Bytes>);

impl Output {
    async fn push(&mut self, line: &Line) {
        serde_json::to_writer(&mut self.0, line).expect("it has only string keys");
        self.0.push(b'\n');
        if self.0.len() >= CHUNK_BYTES {
            self.flush().await;
        }
    }

    async fn flush(&mut self) {
        // The task ends when its client has gone.
        let _ = self.1.send(std::mem::take(&mut self.0).into()).await;
    }
}

async fn write(query: &Query, units_directory: PathBuf, output: &mut Output) -> io::Result<()> {
    let files = std::fs::read_dir(units_directory).into_iter().flatten().flatten();
    let mut units: BTreeSet<UnitName> = files
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
        .filter(|it| is_wanted(query, it))
        .collect();
    let mut push = async |entry: Entry| {
        units.extend((!units.contains(&entry.unit)).then(|| entry.unit.clone()));
        output.push(&Line::Entry(entry)).await;
    };
    let mut is_short = !query.services.is_empty();
    if let Some(count) = query.tail {
        let all;
        (all, is_short) = tail(query, count as usize).await?;
        for entry in all {
            push(entry).await;
        }
    } else if is_short {
        let mut reader = entries(query, query.services.iter().map(Name::as_str), &[])?;
        while let Some(entry) = reader.entry().await? {
            if is_wanted(query, &entry.unit) && query.matches(&entry) {
                push(entry).await;
            }
        }
    }
    if is_short && let Some(time_unix_s) = expired(query, units).await? {
        output.push(&Line::Expired(time_unix_s)).await;
    }
    Ok(())
}

/// The response to a query. Dropping it ends the reading, and drops `slot`.
pub fn read<S: Send + 'static>(query: Query, units_directory: PathBuf, slot: S) -> Body {
    let (sender, receiver) = mpsc::channel(2);
    tokio::spawn(async move {
        let (_slot, mut output) = (slot, Output(Vec::new(), sender.clone()));
        let work = async {
            if let Err(error) = write(&query, units_directory, &mut output).await {
                output.push(&Line::Error(error.to_string())).await;
            }
            output.flush().await;
        };
        tokio::select! { () = work => {} () = sender.closed() => {} }
    });
    let chunks = stream::unfold(receiver, async |mut it| {
        Some((Ok::<_, io::Error>(Frame::data(it.recv().await?)), it))
    });
    StreamBody::new(chunks).boxed_unsync()
}
