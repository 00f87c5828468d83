//! A replica's network namespace, connected to the machine by a routed veth pair.
//!
//! There is no bridge, so replicas share no link on which they could spoof ARP or bypass the rules.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
    ptr::null,
    thread,
};

use ipnet::Ipv4Net;
use proa_network_model::{DOCKER_DNS, VETH_PREFIX, protocol::Interface, range::Subnet};

use crate::{
    Error,
    netlink::route::{Entry, Routing},
    prepare_interface, sysctl, tolerate,
};

const DIRECTORY: &str = "/run/netd-namespaces";
const LOOPBACK_MTU: u32 = 65_536;

/// The file on which a unit's namespace is mounted.
pub fn path(unit: &str) -> Result<PathBuf, Error> {
    if unit.is_empty() || unit.starts_with('.') || unit.contains('/') {
        return Err(Error::Refused(format!("invalid unit name {unit:?}")));
    }
    Ok(Path::new(DIRECTORY).join(unit))
}

fn check(status: i32) -> io::Result<()> {
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// A namespace is a property of a thread, so a temporary thread leaves the caller's unchanged.
fn in_thread(work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, work)?;
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Creates only the file, by which netd knows that the replica exists.
pub fn reserve(path: &Path) -> io::Result<()> {
    remove(path)?;
    fs::create_dir_all(DIRECTORY)?;
    File::create(path).map(drop)
}

/// Creates an empty namespace, in place of any previous one.
pub fn create(path: &Path) -> io::Result<()> {
    reserve(path)?;
    let (source, target) = (c"/proc/thread-self/ns/net", CString::new(path.as_os_str().as_bytes())?);
    in_thread(|| {
        // SAFETY: the call takes no pointer.
        check(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
        // SAFETY: both paths are C strings, and a bind mount needs no type or data.
        check(unsafe { libc::mount(source.as_ptr(), target.as_ptr(), null(), libc::MS_BIND, null()) })
    })
}

/// Releases the namespace. The kernel deletes it and its veth pair when the last process has left.
pub fn remove(path: &Path) -> io::Result<()> {
    let target = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the path is a C string.
    tolerate(
        check(unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) }),
        &[libc::ENOENT, libc::EINVAL],
    )?;
    tolerate(fs::remove_file(path), &[libc::ENOENT])
}

/// Runs `work` in the namespace.
pub fn enter(path: &Path, work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let namespace = File::open(path)?;
    in_thread(|| {
        // SAFETY: the descriptor is open.
        check(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) })?;
        work()
    })
}

/// Gives the namespace an `eth0` with a default route through the machine.
pub fn connect(path: &Path, interface: &Interface) -> io::Result<()> {
    let Interface { address, mtu, .. } = *interface;
    let (name, gateway) = (format!("{VETH_PREFIX}{}", address.octets()[3]), Subnet::of(address).gateway());
    let machine = Routing::open()?;
    machine.delete_link(&name)?;
    machine.create_veth(&name, "eth0", &File::open(path)?)?;
    prepare_interface(&name)?;
    let index = machine.set_up(&name, mtu)?;
    machine.add(Entry::Address(index, gateway))?;
    enter(path, || {
        // As in Docker, any user in the container may ping and bind low ports.
        sysctl("ipv4/ip_unprivileged_port_start", "0")?;
        tolerate(sysctl("ipv4/ping_group_range", "0 2147483647"), &[libc::EINVAL])?;
        tolerate(sysctl("ipv6/conf/eth0/disable_ipv6", "1"), &[libc::ENOENT])?;
        let container = Routing::open()?;
        container.set_up("lo", LOOPBACK_MTU)?;
        let index = container.set_up("eth0", mtu)?;
        container.add(Entry::Address(index, address))?;
        container.add(Entry::Route(index, Ipv4Net::default(), Some(gateway)))?;
        // Unlike a NAT rule, a route needs no connection tracking here, and survives the container's own firewall.
        sysctl("ipv4/conf/eth0/route_localnet", "1")?;
        container.add(Entry::LoopbackExit { index, destination: DOCKER_DNS, source: address, gateway })
    })?;
    // Querying the link makes the kernel process its carrier change now instead of up to 1 s later.
    machine.add(Entry::Route(machine.link(&name)?.index, address.into(), None))
}
