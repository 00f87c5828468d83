//! A router on the machines' LAN that forwards ports of this host to the cluster's floating IP.
//!
//! It is QEMU's user network without a guest. Like any router, it finds the address by ARP and knows nothing
//! about the machines.

use std::{
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
};

use crate::{
    error::Error,
    hub::Hub,
    spawn::{self, INHERITED, QEMU},
};

/// The value for `network.floating-ip`.
pub const FLOATING_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 255, 100);
/// The router's own address, which replicas see as the client's.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 255, 254);
/// Its port of the hub, above those of the machines.
const HUB_PORT: usize = 16;

/// A running router. Dropping it stops it.
pub struct Router(Child);

impl Router {
    /// Forwards the first port of each pair, on loopback, to the second one of the floating IP.
    ///
    /// # Errors
    /// [`Error::NoQemu`] and [`Error::Io`].
    pub fn start(hub: &Hub, ports: &[(u16, u16)]) -> Result<Self, Error> {
        // The user network ignores the destination of a frame, and would respond to the machines' DHCP requests.
        let [a, b, c, d] = ADDRESS.octets();
        hub.filter(HUB_PORT, [0x52, 0x55, a, b, c, d]);
        let forward = |(from, to): &(u16, u16)| format!(",hostfwd=tcp:127.0.0.1:{from}-{FLOATING_IP}:{to}");
        let forwards: String = ports.iter().map(forward).collect();
        let mut command = Command::new(QEMU);
        command.args(["-machine", "none", "-display", "none", "-nodefaults", "-no-user-config"]);
        for netdev in [
            &format!("user,id=host,restrict=on,ipv6=off,net=10.77.255.0/24,host={ADDRESS}{forwards}"),
            &format!("dgram,id=lan,local.type=fd,local.str={INHERITED}"),
            "hubport,id=to-host,hubid=0,netdev=host",
            "hubport,id=to-lan,hubid=0,netdev=lan",
        ] {
            command.args(["-netdev", netdev]);
        }
        // QEMU warns about a hub without a guest.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        spawn::spawn(command, Some(hub.plug(HUB_PORT)?)).map(Self).map_err(Error::NoQemu)
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
