//! `fleetctl port-forward`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use argh::{ArgsInfo, FromArgs};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use proa_fleet_model::exec::Session;
use tokio::net::TcpStream;

use super::{Error, Remote, Selection, message, project};
use crate::fleetctl::{exec, transfer};

/// Forward local TCP ports to ports of a replica, which need not be published.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "port-forward")]
pub struct PortForward {
    /// local address to listen on (default 127.0.0.1)
    #[argh(option, default = "Ipv4Addr::LOCALHOST.into()")]
    address: IpAddr,
    /// position of the replica in fleetctl ps, from 1
    #[argh(option)]
    index: Option<usize>,
    /// service, stateful replica or unit
    #[argh(positional)]
    name: String,
    /// the container's ports; local port 0 selects a free one
    #[argh(positional, arg_name = "[local:]port", from_str_fn(pair))]
    ports: Vec<(u16, u16)>,
}

fn pair(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { "0" } else { local };
    local
        .parse()
        .ok()
        .zip(remote.parse().ok().filter(|it| *it > 0))
        .ok_or_else(|| "expected PORT or LOCAL:PORT".into())
}

pub async fn run(remote: &Remote, selection: &Selection, args: &PortForward) -> Result<u8, Error> {
    if args.ports.is_empty() {
        return Err(message("specify a port, such as 5432 or 15432:5432"));
    }
    // Each connection chooses again, so the forwarding outlasts a deployment.
    let choose = async || project::running_unit(remote, selection, &args.name, args.index).await;
    // A missing permission is reported now instead of at the first connection.
    drop(exec::open(remote, &choose().await?).await?);
    let forward = async |socket: TcpStream, port: u16| {
        socket.set_nodelay(true).map_err(message)?;
        let (input, output) = socket.into_split();
        transfer::run(remote, &choose().await?, Session::Connect(port), input, output).await
    };
    let serve = async |&(local, port): &(u16, u16)| -> Result<(), Error> {
        let address = SocketAddr::new(args.address, local);
        let listener = proa_transport::host::listen(&address.to_string()).await;
        let listener = listener.map_err(|error| {
            message(format!("cannot listen on {address}: {error}; specify another port as LOCAL:{port}"))
        })?;
        println!("Forwarding from {} to {}:{port}", listener.local_addr().map_err(message)?, args.name);
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => connections.push(forward(accepted.map_err(message)?.0, port)),
                Some(result) = connections.next() => if let Err(error) = result {
                    eprintln!("WARNING: {}", proa_base::cli::chain(&error));
                },
            }
        }
    };
    try_join_all(args.ports.iter().map(serve)).await.map(|_| 0)
}
