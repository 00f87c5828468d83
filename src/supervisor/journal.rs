//! The connection to the journal that replicas have apart from the daemons.
//!
//! `LogNamespace=` would give the unit a mount namespace, which hides a container's mounts from podman's other commands.

use std::io::{self, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use proa_fleet_model::{journal::NAMESPACE, unit_name::UnitName};

/// Sends this process's output there. If that fails, it still goes to the daemons' journal.
pub fn connect(unit: &UnitName) {
    let redirect = || -> io::Result<()> {
        let mut socket = UnixStream::connect(format!("/run/systemd/journal.{NAMESPACE}/stdout"))?;
        socket.shutdown(Shutdown::Read)?;
        // As sd_journal_stream_fd(3): the identifier, the unit, the priority, whether a line can begin with another
        // priority, and three kinds of forwarding.
        socket.write_all(format!("{}\n\n6\n0\n0\n0\n0\n", unit.stem()).as_bytes())?;
        Ok(rustix::stdio::dup2_stdout(&socket).and(rustix::stdio::dup2_stderr(&socket))?)
    };
    if let Err(error) = redirect() {
        eprintln!("warning: cannot use the journal of services, so a burst of lines may be dropped: {error}");
    }
}
