//! Tasks that observe the cluster, or stand in for a machine's API.

use std::{
    collections::HashSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::StreamExt;
use proa_etcd_client::{Client, WatchItem, prefix_range};
use proa_fleet_model::registry::PREFIX;
use proa_transport::http;
use proa_transport::tls::{Door, Pass};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::Result;

/// Counts the units that the registry reports as running.
pub fn count_running(client: &Client) -> Arc<AtomicUsize> {
    let (key, end) = prefix_range(format!("{PREFIX}states/").as_bytes());
    let (mut watch, count) = (client.watch(key, end, 1), Arc::new(AtomicUsize::new(0)));
    let (shared, mut running) = (Arc::clone(&count), HashSet::new());
    tokio::spawn(async move {
        while let Some(item) = watch.next().await {
            let WatchItem::Events { events, .. } = item else { continue };
            for kv in events.into_iter().filter_map(|event| event.kv) {
                if str::from_utf8(&kv.value).is_ok_and(|state| state.contains(r#""sub":"running""#)) {
                    running.insert(kv.key.to_vec());
                } else {
                    running.remove(&kv.key[..]);
                }
            }
            shared.store(running.len(), Relaxed);
        }
    });
    count
}

/// Serves a loopback port, and returns its address.
async fn serve<F: Future<Output = io::Result<()>> + Send + 'static>(
    handle: impl Fn(TcpStream) -> F + Send + 'static,
) -> io::Result<String> {
    let listener = TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handle(stream));
        }
    });
    Ok(address)
}

/// Relays connections to a member, and counts the bytes that the member sends.
pub async fn counting_relay(member: std::net::SocketAddr, bytes: Arc<AtomicUsize>) -> io::Result<String> {
    serve(move |client| relay(client, member, Arc::clone(&bytes))).await
}

async fn relay(
    mut client: TcpStream,
    member: std::net::SocketAddr,
    bytes: Arc<AtomicUsize>,
) -> io::Result<()> {
    let mut member = TcpStream::connect(member).await?;
    client.set_nodelay(true).and(member.set_nodelay(true))?;
    let ((mut requests, mut to_client), (mut responses, mut to_member)) = (client.split(), member.split());
    let download = async {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = responses.read(&mut buffer).await? {
            bytes.fetch_add(length, Relaxed);
            to_client.write_all(&buffer[..length]).await?;
        }
        Ok(())
    };
    tokio::select! {
    result = download => result,
    result = tokio::io::copy(&mut requests, &mut to_member) => result.map(drop),
    }
}

/// Answers `fleetctl status` for all simulated machines. A real one runs `systemctl`, without the store.
pub async fn status_responder() -> Result<String> {
    let listener = TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    let (address, tls) = (listener.local_addr()?.to_string(), Door::of(&pass()?)?.into());
    let respond = |_| async { hyper::Response::new(http::full("active\n")) };
    tokio::spawn(http::serve(listener.into(), Some(tls), std::future::pending(), respond));
    Ok(address)
}

/// The credentials that all machines share.
pub fn pass() -> Result<Pass> {
    Ok(Pass::of_machine()?.ok_or("the cluster key is missing")?)
}
