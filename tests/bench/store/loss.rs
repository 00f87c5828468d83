//! How long a store is away that loses a member.

use std::time::Duration;

use proa_etcd_client::api::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use proa_etcd_client::{Client, Timeouts};

use crate::server::{Servers, until};

/// Longer than any of them takes.
const PATIENCE: Duration = Duration::from_secs(120);
/// For one try; a member that has no leader may hold a request for seconds.
const TRY: Timeouts = Timeouts { connect: Duration::from_millis(100), request: Duration::from_millis(100) };

fn client(url: &str) -> Client {
    Client::with_timeouts(&[url.to_owned()], TRY).expect("a URL made here")
}

/// Kills the only member, starts it again, and counts from the kill to the first linearizable read.
pub async fn restart_ms(servers: &mut Servers) -> f64 {
    let killed = servers.kill(0);
    servers.restart(0);
    let url = &servers.urls[0];
    let reads = async || {
        client(url).range(RangeRequest { key: "warm".into(), ..RangeRequest::default() }).await.is_ok()
    };
    until("a read", PATIENCE, reads).await;
    killed.elapsed().as_secs_f64() * 1_000.0
}

/// Kills the leader, and counts from there to the first write that another member takes. Then the
/// cluster becomes whole again.
pub async fn new_leader_ms(servers: &mut Servers) -> f64 {
    let mut leader = None;
    for (number, url) in servers.urls.iter().enumerate() {
        let patient = Client::connect(std::slice::from_ref(url)).expect("a URL made here");
        let status = patient.status(StatusRequest {}).await.expect("a member that runs");
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            leader = Some(number);
        }
    }
    let leader = leader.expect("a leader");
    let killed = servers.kill(leader);
    let other = &servers.urls[(leader + 1) % servers.urls.len()];
    let writes =
        async || client(other).put(PutRequest { key: "warm".into(), ..PutRequest::default() }).await.is_ok();
    until("a write", PATIENCE, writes).await;
    let took = killed.elapsed();
    servers.restart(leader);
    servers.wait().await;
    took.as_secs_f64() * 1_000.0
}
