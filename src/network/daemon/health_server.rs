//! Serves the health check for load balancers, and polls other machines' while this one has a fault.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use proa_network_model::fitness::Fitness;
use proa_network_model::health_check::{Comparison, MAX_MESSAGE_BYTES, REQUEST, parse_fitness, respond};
use proa_transport::Socket;
use proa_transport::listener::{Limits, Listen, Server, Ticket};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::{sleep, timeout},
};

use crate::daemon::report;

const LIMITS: Limits = Limits { is_secondary: true, ..Limits::of(64) };
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(800);
/// The address may be one that the machine gets later.
const BIND_PAUSE: Duration = Duration::from_secs(2);

/// The daemon's latest results.
#[derive(Clone)]
pub struct Input {
    pub fitness: Fitness,
    /// The machines to compare with; none while this one has no fault.
    pub peers: Vec<IpAddr>,
}

/// Runs until the task is dropped.
pub async fn serve(address: SocketAddr, input: watch::Receiver<Input>) {
    let mut reported = None;
    let listener = loop {
        match Listen::from(address).bind() {
            Ok(listener) => break listener,
            Err(error) => {
                report(&mut reported, Some(format!("cannot use network.health-listen={address}: {error}")))
            }
        }
        sleep(BIND_PAUSE).await;
    };
    let (sender, comparison) = watch::channel(Comparison::default());
    tokio::spawn(compare(address.port(), input.clone(), sender));
    let handler = |socket, ticket| {
        let connection = serve_connection(socket, ticket, input.clone(), comparison.clone());
        async { timeout(REQUEST_TIMEOUT, connection).await? }
    };
    Server::new("health check", LIMITS).accept(&listener, handler).await;
}

async fn serve_connection(
    socket: Socket,
    ticket: Ticket,
    input: watch::Receiver<Input>,
    comparison: watch::Receiver<Comparison>,
) -> io::Result<()> {
    let mut stream = ticket.authenticate(socket, None).await?.stream;
    let mut request = Vec::new();
    while (&mut stream).take((MAX_MESSAGE_BYTES - request.len()) as u64).read_buf(&mut request).await? > 0 {
        let own = input.borrow().fitness;
        let passes = comparison.borrow().passes(own);
        if let Some(response) = respond(&request, own, passes) {
            return stream.write_all(response.as_bytes()).await;
        }
    }
    Ok(())
}

async fn compare(port: u16, input: watch::Receiver<Input>, output: watch::Sender<Comparison>) {
    loop {
        let Input { fitness, peers } = input.borrow().clone();
        let polls = peers.into_iter().map(|peer| timeout(POLL_TIMEOUT, poll((peer, port).into())));
        let responses = join_all(polls).await.into_iter().flatten().flatten();
        output.send_modify(|comparison| comparison.record(fitness, responses));
        sleep(POLL_PAUSE).await;
    }
}

async fn poll(address: SocketAddr) -> Option<Fitness> {
    let mut stream = proa_transport::host::connect(&address.ip().to_string(), address.port()).await.ok()?;
    let mut response = String::new();
    stream.write_all(REQUEST.as_bytes()).await.ok()?;
    stream.take(MAX_MESSAGE_BYTES as u64).read_to_string(&mut response).await.ok()?;
    parse_fitness(&response)
}
