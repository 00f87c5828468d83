//! Checks netd's suspects outside the tunnel, and derives this machine's [`Votes`].

use std::{io::ErrorKind, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use proa_fleet_model::{
    api::MACHINE_API_PORT,
    suspicion::{FILE, Suspects, Votes},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Covers the kernel's first retransmission, after 1 s.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Keeps `votes` current until the task is dropped.
pub async fn run(votes: watch::Sender<Votes>) {
    loop {
        let mut suspects = read();
        let mut silent = join_all(suspects.machines.iter().map(|it| is_silent(it.address))).await.into_iter();
        let current = if suspects.machines.is_empty() { suspects.clone() } else { read() };
        suspects.machines.retain(|it| silent.next() == Some(true) && current.machines.contains(it));
        let quorum = if suspects.machines.is_empty() { 0 } else { current.quorum };
        let machines = suspects.machines.into_iter().map(|it| it.id).collect();
        let new = Votes { machines, quorum, standings: current.standings };
        if *votes.borrow() != new {
            votes.send_replace(new);
        }
        sleep(proa_base::tick::until_next(POLL_INTERVAL)).await;
    }
}

/// The file is in memory, and missing while netd does not run.
fn read() -> Suspects {
    std::fs::read(FILE).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// A refusal is a response, and a local error proves nothing.
async fn is_silent(address: IpAddr) -> bool {
    // Firewalls between machines allow this port, and the kernel responds even if nothing listens.
    match timeout(CONNECT_TIMEOUT, proa_transport::host::connect(&address.to_string(), MACHINE_API_PORT))
        .await
    {
        Ok(result) => result.is_err_and(|error| error.kind() == ErrorKind::HostUnreachable),
        Err(_) => true,
    }
}
