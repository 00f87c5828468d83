//! The logs of all machines, merged by time as they arrive.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_base::{known::Gap, utc::utc};
use proa_fleet_model::journal::{Entry, Line, MAX_LINES, Query};
use proa_fleet_model::service::name::Name;
use proa_machine_client::observe::gather;

use super::{Error, Remote, journal::take_lines, message, remote};

/// A machine that has just died is still registered, and a request to it hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The services in one query, which keeps its URL short.
const SERVICES_PER_QUERY: usize = 200;

/// The result of a request to one machine, if its response begins soon.
pub async fn soon<T>(request: impl Future<Output = Result<T, remote::Error>>) -> Result<T, Error> {
    Ok(tokio::time::timeout(RESPONSE_TIMEOUT, request)
        .await
        .map_err(|_| message("it does not respond"))??)
}

/// One response.
struct Source {
    machine: String,
    body: Option<Incoming>,
    pending: Vec<u8>,
    lines: VecDeque<Line>,
}

impl Source {
    async fn open(remote: &Remote, machine: &str, query: Query) -> Self {
        let response =
            match soon(remote.download(&format!("/fleet/{}", query.path(machine)))).await {
                // Version 0.2 has only the route that returns journalctl's output, for all services together.
                Err(Error::Remote(remote::Error::Refused { status: StatusCode::NOT_FOUND, message }))
                    if message.starts_with("no such path") =>
                {
                    let bounds = [("since", query.since_unix_us), ("until", query.until_unix_us)]
                        .map(|(name, it)| it.map(|it| format!("&{name}-us={it}")));
                    let names = Vec::from_iter(query.services.iter().map(Name::as_str)).join(",");
                    let parameters = format!(
                        "output=json&lines={MAX_LINES}{}",
                        String::from_iter(bounds.into_iter().flatten())
                    );
                    soon(remote.download(&format!(
                        "/fleet/v1/machines/{machine}/journal?services={names}&{parameters}"
                    )))
                    .await
                }
                response => response,
            };
        let lines = response.as_ref().err().map(|it| Line::Error(it.to_string())).into_iter().collect();
        Self {
            machine: machine.to_owned(),
            body: response.ok().map(http::Response::into_body),
            pending: Vec::new(),
            lines,
        }
    }

    async fn next(&mut self, gaps: &mut Gaps) -> Option<Entry> {
        let what = || format!("the journal of machine {:.8}", self.machine);
        loop {
            match self.lines.pop_front() {
                Some(Line::Entry(entry)) => return Some(entry),
                Some(Line::Error(cause)) => _ = gaps.failed.insert(Gap::new(what(), cause)),
                Some(Line::Expired(time)) => {
                    let cause = "its lines have expired; proad.log-size sets their space";
                    gaps.possible.insert(Gap::new(format!("{} before {} UTC", what(), utc(time)), cause));
                }
                None => match self.body.as_mut()?.frame().await? {
                    Ok(frame) => {
                        self.pending.extend_from_slice(&frame.into_data().unwrap_or_default());
                        let parse = |it: &[u8]| {
                            serde_json::from_slice(it).ok().or_else(|| Entry::parse(it).map(Line::Entry))
                        };
                        self.lines
                            .extend(take_lines(&mut self.pending).split(|it| *it == b'\n').filter_map(parse));
                    }
                    Err(error) => (self.body, self.lines) = (None, [Line::Error(error.to_string())].into()),
                },
            }
        }
    }
}

/// The parts that a log lacks.
#[derive(Default)]
pub struct Gaps {
    /// Those that should have been there. They make the command fail.
    pub failed: BTreeSet<Gap>,
    /// Those that may have had lines of these services.
    pub possible: BTreeSet<Gap>,
}

/// Passes the entries of some machines to `sink`, oldest first.
pub async fn read(
    remote: &Remote,
    machines: &[String],
    query: &Query,
    gaps: &mut Gaps,
    mut sink: impl FnMut(Entry),
) {
    let requests = machines.iter().flat_map(|machine| {
        let groups = query.services.chunks(SERVICES_PER_QUERY);
        groups.map(move |it| Source::open(remote, machine, Query { services: it.to_vec(), ..query.clone() }))
    });
    let (mut sources, mut heads, mut order) =
        (gather(requests.collect()).await, Vec::new(), BinaryHeap::new());
    for (index, source) in sources.iter_mut().enumerate() {
        let head = source.next(gaps).await;
        order.extend(head.as_ref().map(|it| Reverse((it.time_unix_us, index))));
        heads.push(head);
    }
    while let Some(Reverse((_, index))) = order.pop() {
        let next = sources[index].next(gaps).await;
        order.extend(next.as_ref().map(|it| Reverse((it.time_unix_us, index))));
        std::mem::replace(&mut heads[index], next).into_iter().for_each(&mut sink);
    }
}
