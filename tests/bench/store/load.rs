//! The load: a fixed number of clients, each with one request at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use proa_etcd_client::api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proa_etcd_client::api::etcdserverpb::request_op::Request;
use proa_etcd_client::api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proa_etcd_client::{Client, WatchItem};

use crate::line::{Grpc, V2};
use crate::server::until;

/// Clients that share one connection, as in a program with several threads.
const CLIENTS_A_CONNECTION: usize = 8;
/// Size of the values in bytes.
const VALUE_BYTES: usize = 256;
/// Keys that are written by one request where only their presence counts; etcd keeps up to
/// 100 000 requests in memory.
const KEYS_A_TXN: u64 = 16;
/// Writes between two times that all watchers are waited for.
const WRITES_WATCHED: u64 = 10;
/// Longer than a few writes take to all watchers.
const PATIENCE: Duration = Duration::from_secs(60);

/// Clients so far. The number of each is its seed: a load that chose the keys of the one before
/// would find them in caches.
static CLIENTS: AtomicU64 = AtomicU64::new(0);

/// What every client does again and again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Writes one of the keys.
    Put,
    /// Writes all keys, one after the other.
    Fill,
    /// Writes all keys, [`KEYS_A_TXN`] at once.
    FillFast,
    /// Reads one of the keys, linearizably.
    Get,
    /// Writes one of the keys if it is there.
    Txn,
    /// Writes all keys of the v2 API, one after the other.
    FillV2,
    /// Writes one of them.
    SetV2,
    /// Reads one of them.
    GetV2,
}

impl Work {
    /// What it calls over gRPC; `None` for the v2 API.
    fn method(self) -> Option<&'static str> {
        match self {
            Self::Put | Self::Fill => Some("Put"),
            Self::Get => Some("Range"),
            Self::Txn | Self::FillFast => Some("Txn"),
            Self::FillV2 | Self::SetV2 | Self::GetV2 => None,
        }
    }
}

/// Writes as many keys as there are to be.
pub async fn fill(urls: &[String], work: Work, keys: u64) {
    // More clients with large requests would wait for longer than a server lets them.
    let (clients, requests) =
        if work == Work::FillFast { (128, keys.div_ceil(KEYS_A_TXN)) } else { (256, keys) };
    run(urls, clients, work, keys, Until::Requests(requests)).await;
}

/// How long a load runs.
#[derive(Clone, Copy)]
pub enum Until {
    /// This time has passed.
    Elapsed(Duration),
    /// This many requests were made.
    Requests(u64),
}

/// What a load met.
pub struct Measured {
    /// Requests a second.
    pub rate: f64,
    /// Requests altogether.
    pub requests: u64,
    latencies_us: Vec<u32>,
}

impl Measured {
    /// A quantile of the latencies in milliseconds.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        let last = self.latencies_us.len().saturating_sub(1);
        let place = (last as f64 * quantile).round() as usize;
        self.latencies_us.get(place).map_or(0.0, |us| f64::from(*us) / 1000.0)
    }
}

/// As many connections as `clients` need, spread over the members.
fn connect(urls: &[String], clients: usize) -> Vec<Client> {
    let connect = |url| Client::connect(std::slice::from_ref(url)).expect("a URL made here");
    urls.iter().cycle().take(clients.div_ceil(CLIENTS_A_CONNECTION)).map(connect).collect()
}

/// Runs `work` on `keys` different keys with `clients` clients spread over the members at `urls`.
///
/// # Panics
/// If a request fails, unless its member is only busy: what fails fast would look fast.
pub async fn run(urls: &[String], clients: usize, work: Work, keys: u64, until: Until) -> Measured {
    let mut lines = Vec::new();
    match work.method() {
        None => {
            for url in urls.iter().cycle().take(clients) {
                lines.push(Line::V2(V2::connect(url).await));
            }
        }
        Some(method) => {
            let mut connections = Vec::new();
            for url in urls.iter().cycle().take(clients.div_ceil(CLIENTS_A_CONNECTION)) {
                connections.push(Grpc::connect(url, method).await);
            }
            lines.extend(connections.iter().cycle().take(clients).cloned().map(Line::V3));
        }
    }
    let made = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let start = |line| {
        let client = OneClient { line, number: CLIENTS.fetch_add(1, Ordering::Relaxed), work, keys };
        tokio::spawn(client.run(until, begun, Arc::clone(&made)))
    };
    let tasks: Vec<_> = lines.into_iter().map(start).collect();
    let mut latencies_us = Vec::new();
    for task in tasks {
        latencies_us.extend(task.await.expect("a client that did not panic"));
    }
    let elapsed_s = begun.elapsed().as_secs_f64();
    latencies_us.sort_unstable();
    let requests = latencies_us.len() as u64;
    Measured { rate: requests as f64 / elapsed_s, requests, latencies_us }
}

/// Events a second that reach `count` watchers of one key, and how many did.
///
/// # Panics
/// If a watch ends.
pub async fn watched(urls: &[String], count: usize, length: Duration) -> Measured {
    let connections = connect(urls, count);
    let (ready, seen) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let watchers: Vec<_> = (0..count)
        .map(|number| {
            let mut watch = connections[number % connections.len()].watch("watched", "", 0);
            let (ready, seen) = (Arc::clone(&ready), Arc::clone(&seen));
            tokio::spawn(async move {
                loop {
                    match watch.next().await {
                        Some(WatchItem::Begun { .. }) => ready.fetch_add(1, Ordering::Relaxed),
                        Some(WatchItem::Events { events, .. }) => {
                            seen.fetch_add(events.len() as u64, Ordering::Relaxed)
                        }
                        Some(WatchItem::Progress { .. }) => 0,
                        Some(WatchItem::Compacted { .. } | WatchItem::Refused(_)) | None => return,
                    };
                }
            })
        })
        .collect();
    let reaches = async |what: &AtomicU64, wanted: u64| {
        let is_reached = async || {
            assert!(watchers.iter().all(|watcher| !watcher.is_finished()), "a watch ended");
            what.load(Ordering::Relaxed) >= wanted
        };
        until("all watchers", PATIENCE, is_reached).await;
    };
    reaches(&ready, count as u64).await;
    let begun = Instant::now();
    let mut events = 0;
    while begun.elapsed() < length {
        for _ in 0..WRITES_WATCHED {
            drop(connections[0].put(put("watched".to_owned())).await.expect("a put"));
        }
        events += WRITES_WATCHED * count as u64;
        reaches(&seen, events).await;
    }
    let rate = events as f64 / begun.elapsed().as_secs_f64();
    watchers.iter().for_each(tokio::task::JoinHandle::abort);
    Measured { rate, requests: events, latencies_us: Vec::new() }
}

/// How a client reaches its member.
enum Line {
    V3(Grpc),
    V2(V2),
}

fn key(number: u64) -> String {
    format!("bench/{number:012}")
}

fn put(key: String) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; VALUE_BYTES].into(), ..PutRequest::default() }
}

/// Writes a key if it is there: one comparison and one write.
fn txn(key: String) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Greater as i32,
        target: CompareTarget::Version as i32,
        target_union: Some(TargetUnion::Version(0)),
        key: key.clone().into(),
        ..Compare::default()
    };
    let write = RequestOp { request: Some(Request::RequestPut(put(key))) };
    TxnRequest { compare: vec![compare], success: vec![write], failure: Vec::new() }
}

/// The next [`KEYS_A_TXN`] of so many keys.
fn puts(request: u64, keys: u64) -> TxnRequest {
    let first = request * KEYS_A_TXN;
    let put = |number| RequestOp { request: Some(Request::RequestPut(put(key(number)))) };
    TxnRequest { success: (first..keys.min(first + KEYS_A_TXN)).map(put).collect(), ..TxnRequest::default() }
}

struct OneClient {
    line: Line,
    number: u64,
    work: Work,
    keys: u64,
}

impl OneClient {
    async fn run(mut self, until: Until, begun: Instant, made: Arc<AtomicU64>) -> Vec<u32> {
        let mut random = self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut latencies_us = Vec::new();
        loop {
            let request = made.fetch_add(1, Ordering::Relaxed);
            let is_over = match until {
                Until::Elapsed(limit) => begun.elapsed() >= limit,
                Until::Requests(limit) => request >= limit,
            };
            if is_over {
                return latencies_us;
            }
            random = xorshift(random);
            let is_filling = matches!(self.work, Work::Fill | Work::FillFast | Work::FillV2);
            let chosen = if is_filling { request } else { random % self.keys };
            let asked = Instant::now();
            self.ask(chosen).await;
            latencies_us.push(u32::try_from(asked.elapsed().as_micros()).unwrap_or(u32::MAX));
        }
    }

    async fn ask(&mut self, chosen: u64) {
        let key = key(chosen);
        match (&mut self.line, self.work) {
            (Line::V3(line), Work::FillFast) => line.insist(&puts(chosen, self.keys)).await,
            (Line::V3(line), Work::Get) => {
                line.call(&RangeRequest { key: key.into(), ..RangeRequest::default() }).await;
            }
            (Line::V3(line), Work::Txn) => line.call(&txn(key)).await,
            (Line::V3(line), _) => line.call(&put(key)).await,
            (Line::V2(line), Work::GetV2) => line.ask(&key, None).await,
            (Line::V2(line), Work::FillV2) => line.insist(&key, &"v".repeat(VALUE_BYTES)).await,
            (Line::V2(line), _) => line.ask(&key, Some(&"v".repeat(VALUE_BYTES))).await,
        }
    }
}

/// Source: Marsaglia, "Xorshift RNGs" (2003); which keys are chosen matters little.
fn xorshift(mut word: u64) -> u64 {
    word ^= word << 13;
    word ^= word >> 7;
    word ^= word << 17;
    word
}
