//! `netd flannel`: gives the containers of plain units addresses that are reachable from all machines.

use std::{path::Path, time::Duration};

use proa_network_client::{Context, Error, client, status};
use proa_network_model::protocol::{Interface, Request, Response};
use proa_network_model::{FLANNEL_INTERFACE, range::Subnet};
use serde_json::json;

/// A new cluster may wait this long for its other machines.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Defines the podman network `flannel` and makes it the default while `/run/flannel` exists.
///
/// # Errors
/// If netd has no subnet or a file cannot be written.
pub fn enable() -> Result<(), Error> {
    let Response::Attached(Interface { address, mtu, .. }) = client::call(&Request::Gateway, TIMEOUT)? else {
        return Err(Error::Refused("netd did not report its subnet".to_owned()));
    };
    let range = status::read_state().context("read netd's state")?.machine.range;
    let bridge = Subnet::of(address).flannel();
    let network = json!({
        "name": "flannel",
        "id": "f1a22e1".repeat(9) + "0",
        "driver": "bridge",
        "network_interface": FLANNEL_INTERFACE,
        "created": "2025-01-01T00:00:00Z",
        "subnets": [{ "subnet": bridge.trunc().to_string(), "gateway": bridge.addr() }],
        "options": { "mtu": mtu.to_string() },
        "ipam_options": { "driver": "host-local" },
    });
    let environment =
        format!("FLANNEL_NETWORK={range}\nFLANNEL_SUBNET={bridge}\nFLANNEL_MTU={mtu}\nFLANNEL_IPMASQ=true\n");
    let write = |path, text: &str| proa_base::file::replace(Path::new(path), text.as_bytes());
    write("/var/lib/containers/networks/flannel.json", &network.to_string())
        .and_then(|()| write("/run/flannel/subnet.env", &environment))
        .and_then(|()| write("/run/flannel/containers.conf", "[network]\ndefault_network = \"flannel\"\n"))
        .context("define the flannel network")
}
