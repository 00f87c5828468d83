//! One connection of `fleetctl port-forward`.

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::{thread, time::Duration};

use proa_fleet_model::exec::Frame;

use crate::{Error, connection::Connection, output};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects the session to a port in the network namespace of a process, until either end closes.
pub fn connect(connection: &Arc<Connection>, pid: u64, port: u16) -> Result<u8, Error> {
    let mut socket =
        dial(pid, port).map_err(Error::io(&format!("connect to port {port} of the container")))?;
    let failed = || Error::io("forward the connection");
    let ((mut reader, writer), mut sender) =
        (output::pipe().map_err(failed())?, socket.try_clone().map_err(failed())?);
    connection.feed(writer, None);
    // The server may still respond after the end of the input.
    thread::spawn(move || io::copy(&mut reader, &mut sender).and(sender.shutdown(Shutdown::Write)));
    let (client, server) = (Arc::clone(connection), socket.try_clone().map_err(failed())?);
    thread::spawn(move || {
        client.wait_for_hangup();
        server.shutdown(Shutdown::Both)
    });
    let mut chunk = [0; 32 << 10];
    loop {
        match socket.read(&mut chunk).map_err(failed())? {
            0 => return Ok(0),
            length => connection.send(Frame::Stdout(chunk[..length].to_vec())),
        }
    }
}

/// Tries the loopback addresses, and then the container's others.
fn dial(pid: u64, port: u16) -> io::Result<TcpStream> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    // SAFETY: the descriptor is open. This process serves only this session, and opens no other socket.
    if unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let connect = |address: IpAddr| TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT);
    let own = proa_base::net::locals()?.into_iter().map(|it| it.address);
    let mut others = [Ipv6Addr::LOCALHOST.into()].into_iter().chain(own);
    let socket = connect(Ipv4Addr::LOCALHOST.into())
        .or_else(|error| others.find_map(|it| connect(it).ok()).ok_or(error))?;
    socket.set_nodelay(true).map(|()| socket)
}
