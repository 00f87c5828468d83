//! The requests of each route on this machine, which outlast a restart of the proxy.

use std::collections::{BTreeMap, VecDeque};

use proa_machine_api::traffic::{self, Traffic, WINDOW_S};
use proa_machine_api::{Result, status::SAMPLE_INTERVAL_S};
use proa_machine_host::system::probe;
use proa_network_client::PROXY_SOCKET;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// The counters by the URL of their route.
pub type Routes = BTreeMap<String, Traffic>;

/// The proxy's readings so far.
#[derive(Default)]
pub struct Meter {
    /// The last one.
    reading: Option<Routes>,
    /// The increase in each interval of the window. The last one is still growing.
    recent: VecDeque<Routes>,
    /// The sum of all increases.
    pub totals: Routes,
}

impl Meter {
    pub fn add(&mut self, reading: Routes) {
        for (url, now) in &reading {
            let increase =
                now.since(self.reading.as_ref().and_then(|it| it.get(url).copied()).unwrap_or_default());
            *self.totals.entry(url.clone()).or_default() += increase;
            // The first reading covers an unknown time.
            if let Some(interval) =
                self.recent.back_mut().filter(|_| self.reading.is_some() && increase.requests() > 0)
            {
                *interval.entry(url.clone()).or_default() += increase;
            }
        }
        // The proxy forgets a route after a day without requests.
        self.totals.retain(|url, _| reading.contains_key(url));
        self.reading = Some(reading);
    }

    pub fn begin_interval(&mut self) {
        self.recent.push_back(Routes::new());
        if self.recent.len() as u64 > WINDOW_S / SAMPLE_INTERVAL_S {
            self.recent.pop_front();
        }
    }

    pub fn recent(&self) -> Routes {
        let mut all = Routes::new();
        self.recent.iter().flatten().for_each(|(url, it)| *all.entry(url.clone()).or_default() += *it);
        all
    }
}

/// The proxy's counters; `None` if it does not respond. It runs only while the cluster has a route.
pub async fn read() -> Option<Routes> {
    if !std::path::Path::new(PROXY_SOCKET).exists() {
        return Some(Routes::new());
    }
    ask_proxy(traffic::COMMAND).await.ok().map(|it| traffic::parse(&it))
}

pub async fn ask_proxy(command: &str) -> Result<String> {
    probe(async {
        let (mut socket, mut text) = (UnixStream::connect(PROXY_SOCKET).await?, String::new());
        socket.write_all(format!("{command}\n").as_bytes()).await?;
        socket.read_to_string(&mut text).await.map(|_| text)
    })
    .await
}
