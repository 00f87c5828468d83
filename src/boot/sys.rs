//! The system calls that the standard library has no safe form of.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::{ffi::CString, fs::File, io, net::Ipv4Addr, num::NonZero, path::Path, time::Duration};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
pub use rustix::fs::sync;
use rustix::fs::{
    Advice, CWD, FileType, MemfdFlags, Mode, fadvise, ioctl_blksszget, makedev, memfd_create, mknodat, statfs,
};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::net::{AddressFamily, Protocol, SocketFlags, SocketType, socket_with};
pub use rustix::system::RebootCommand;

fn text(bytes: &[u8]) -> io::Result<CString> {
    CString::new(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "a name contains a NUL byte"))
}

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// mount(2). `source` and `kind` may be empty where the flags make them moot.
pub fn mount(
    source: &Path,
    target: &Path,
    kind: &str,
    flags: libc::c_ulong,
    options: &str,
) -> io::Result<()> {
    Ok(rustix::mount::mount(
        source,
        target,
        kind,
        MountFlags::from_bits_retain(flags as u32),
        &*text(options.as_bytes())?,
    )?)
}

/// Takes the mount at `target` out of sight at once.
pub fn unmount(target: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(target, UnmountFlags::DETACH)?)
}

/// Ends the mount at `target`, with all that it has written; refused while somebody uses it.
pub fn unmount_now(target: &Path) -> io::Result<()> {
    Ok(rustix::mount::unmount(target, UnmountFlags::empty())?)
}

/// Has the kernel read the file from its disk the next time. Source: `posix_fadvise(2)`.
pub fn forget(file: &impl AsFd) {
    // It is only advice.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Makes the ext4 that holds the open `folder` so many of its blocks long; nothing when it is.
///
/// Source: the kernel's `fs/ext4/ext4.h`, `EXT4_IOC_RESIZE_FS` = `_IOW('f', 16, __u64)`.
pub fn resize_ext4(folder: &impl AsRawFd, blocks: u64) -> io::Result<()> {
    const EXT4_IOC_RESIZE_FS: libc::Ioctl = 0x4008_6610;
    // SAFETY: the kernel reads the eight bytes that this points to.
    check(unsafe { libc::ioctl(folder.as_raw_fd(), EXT4_IOC_RESIZE_FS, &raw const blocks) }).map(drop)
}

/// Makes `file` the standard input, output and error.
pub fn become_stdio(file: &impl AsFd) -> io::Result<()> {
    use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
    Ok(dup2_stdin(file).and_then(|()| dup2_stdout(file)).and_then(|()| dup2_stderr(file))?)
}

/// sethostname(2).
pub fn set_hostname(name: &str) -> io::Result<()> {
    Ok(rustix::system::sethostname(name.as_bytes())?)
}

/// Syncs all file systems, and restarts the machine or starts the kernel of [`kexec_load`]. Returns only on failure.
pub fn reboot(command: RebootCommand) -> io::Error {
    sync();
    rustix::system::reboot(command)
        .err()
        .map_or_else(|| io::Error::other("reboot(2) has returned"), Into::into)
}

/// kexec_file_load(2).
pub fn kexec_load(kernel: RawFd, initramfs: RawFd, command_line: &str) -> io::Result<()> {
    let line = text(command_line.as_bytes())?;
    let bytes = line.as_bytes_with_nul().len();
    // SAFETY: a zero-terminated string of the length that is told.
    let result =
        unsafe { libc::syscall(libc::SYS_kexec_file_load, kernel, initramfs, bytes, line.as_ptr(), 0) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// finit_module(2), for a compressed module.
pub fn load_module(file: &impl AsFd, options: &str) -> io::Result<()> {
    /// Source: linux/module.h, `MODULE_INIT_COMPRESSED_FILE`.
    const COMPRESSED: libc::c_int = 4;
    Ok(rustix::system::finit_module(file, &text(options.as_bytes())?, COMPRESSED)?)
}

/// mknod(2), for a device that only root may open.
pub fn make_character_device(path: &Path, major: u32, minor: u32) -> io::Result<()> {
    Ok(mknodat(CWD, path, FileType::CharacterDevice, Mode::RUSR | Mode::WUSR, makedev(major, minor))?)
}

/// A file that is only in memory.
pub fn memory_file(name: &str) -> io::Result<File> {
    Ok(memfd_create(name, MemfdFlags::CLOEXEC)?.into())
}

/// Becomes another program in the same process; returns only on failure.
pub fn become_program(path: &Path, arguments: &[&str]) -> io::Error {
    let run = || -> io::Result<()> {
        let path = text(path.as_os_str().as_bytes())?;
        let arguments: Vec<_> =
            arguments.iter().map(|word| text(word.as_bytes())).collect::<Result<_, _>>()?;
        let pointers: Vec<_> = arguments.iter().map(|word| word.as_ptr()).chain([std::ptr::null()]).collect();
        // SAFETY: zero-terminated strings and a null-terminated array that live
        // until the call replaces this program.
        unsafe { libc::execv(path.as_ptr(), pointers.as_ptr()) };
        Err(io::Error::last_os_error())
    };
    run().expect_err("execv returns only on failure")
}

/// What statfs(2) calls the type of the file system at `path`.
pub fn file_system_magic(path: &Path) -> io::Result<i64> {
    Ok(statfs(path)?.f_type)
}

/// Bytes of a block of the file system at `path`.
pub fn block_bytes(path: &Path) -> io::Result<u64> {
    u64::try_from(statfs(path)?.f_bsize).map_err(io::Error::other)
}

/// The logical sector size of a block device.
pub fn sector_bytes(device: &str) -> io::Result<u32> {
    Ok(ioctl_blksszget(File::open(device)?)?)
}

/// Zeroes a range of a block device.
pub fn zero(device: &File, offset: u64, bytes: u64) -> io::Result<()> {
    /// Source: linux/fs.h.
    const BLKZEROOUT: libc::Ioctl = 0x127f;
    // SAFETY: the kernel reads two 64-bit numbers from the pointer.
    check(unsafe { libc::ioctl(device.as_raw_fd(), BLKZEROOUT, [offset, bytes].as_ptr()) }).map(drop)
}

/// One network interface, asked by the ioctls of netdevice(7).
pub struct Interface {
    socket: OwnedFd,
    name: [libc::c_char; libc::IFNAMSIZ],
}

impl Interface {
    /// The interface called `name`; it need not exist yet.
    pub fn new(name: &str) -> io::Result<Self> {
        let mut chars = [0; libc::IFNAMSIZ];
        if name.len() >= chars.len() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the name is longer than 15 characters"));
        }
        for (place, byte) in chars.iter_mut().zip(name.bytes()) {
            *place = byte as libc::c_char;
        }
        let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        Ok(Self { socket, name: chars })
    }

    fn request(&self) -> libc::ifreq {
        // SAFETY: all zero is a valid value of this plain structure.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        request.ifr_name = self.name;
        request
    }

    fn ask(&self, number: libc::Ioctl, request: &mut libc::ifreq) -> io::Result<()> {
        // SAFETY: every request used here reads and writes one ifreq.
        check(unsafe { libc::ioctl(self.socket.as_raw_fd(), number, request) }).map(drop)
    }

    /// Its number.
    pub fn index(&self) -> io::Result<i32> {
        let mut request = self.request();
        self.ask(libc::SIOCGIFINDEX, &mut request)?;
        // SAFETY: the kernel filled this member.
        Ok(unsafe { request.ifr_ifru.ifru_ifindex })
    }

    /// Its hardware address.
    pub fn mac(&self) -> io::Result<[u8; 6]> {
        let mut request = self.request();
        self.ask(libc::SIOCGIFHWADDR, &mut request)?;
        // SAFETY: the kernel filled this member.
        let bytes = unsafe { request.ifr_ifru.ifru_hwaddr.sa_data };
        Ok(std::array::from_fn(|at| bytes[at] as u8))
    }

    /// Changes its name.
    pub fn rename(self, name: &str) -> io::Result<()> {
        let mut request = self.request();
        request.ifr_ifru.ifru_newname = Self::new(name)?.name;
        self.ask(libc::SIOCSIFNAME, &mut request)
    }

    /// Turns it on.
    pub fn up(&self) -> io::Result<()> {
        let mut request = self.request();
        self.ask(libc::SIOCGIFFLAGS, &mut request)?;
        // SAFETY: the kernel filled this member.
        unsafe { request.ifr_ifru.ifru_flags |= libc::IFF_UP as libc::c_short };
        self.ask(libc::SIOCSIFFLAGS, &mut request)
    }

    /// Gives it its address, and with it the route to the network around it.
    pub fn set_address(&self, address: Ipv4Addr, mask: Ipv4Addr, broadcast: Ipv4Addr) -> io::Result<()> {
        // The address comes first: it sets mask and broadcast by class.
        let values =
            [(libc::SIOCSIFADDR, address), (libc::SIOCSIFNETMASK, mask), (libc::SIOCSIFBRDADDR, broadcast)];
        for (number, value) in values {
            let mut request = self.request();
            request.ifr_ifru.ifru_addr = socket_address(value);
            self.ask(number, &mut request)?;
        }
        Ok(())
    }

    /// Adds a default route through a gateway in its network.
    pub fn add_default_route(&self, gateway: Ipv4Addr) -> io::Result<()> {
        // SAFETY: all zero is a valid value of this plain structure.
        let mut route: libc::rtentry = unsafe { std::mem::zeroed() };
        route.rt_dst = socket_address(Ipv4Addr::UNSPECIFIED);
        route.rt_genmask = socket_address(Ipv4Addr::UNSPECIFIED);
        route.rt_gateway = socket_address(gateway);
        route.rt_flags = libc::RTF_UP | libc::RTF_GATEWAY;
        // SAFETY: the kernel reads one rtentry, whose only pointer is null.
        check(unsafe { libc::ioctl(self.socket.as_raw_fd(), libc::SIOCADDRT, &raw const route) }).map(drop)
    }
}

/// sockaddr_in in its generic form: two bytes of port, then the address.
fn socket_address(address: Ipv4Addr) -> libc::sockaddr {
    let mut data = [0; 14];
    data[2..6].copy_from_slice(&address.octets().map(|byte| byte as libc::c_char));
    libc::sockaddr { sa_family: libc::AF_INET as libc::sa_family_t, sa_data: data }
}

/// A socket for the ARP packets of one interface, without their frames.
pub struct ArpSocket {
    socket: OwnedFd,
    everybody: libc::sockaddr_ll,
}

impl ArpSocket {
    /// Listens on the interface with this number.
    pub fn open(interface_index: i32) -> io::Result<Self> {
        let protocol = (libc::ETH_P_ARP as u16).to_be();
        let number = NonZero::new(protocol.into()).map(Protocol::from_raw);
        let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, SocketFlags::CLOEXEC, number)?;
        // SAFETY: all zero is a valid value of this plain structure.
        let mut everybody: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        everybody.sll_family = libc::AF_PACKET as u16;
        everybody.sll_protocol = protocol;
        everybody.sll_ifindex = interface_index;
        everybody.sll_halen = 6;
        everybody.sll_addr[..6].fill(0xff);
        let (address, bytes) = Self::raw(&everybody);
        // SAFETY: the pointer and the length are those of `everybody`.
        check(unsafe { libc::bind(socket.as_raw_fd(), address, bytes) })?;
        Ok(Self { socket, everybody })
    }

    fn raw(address: &libc::sockaddr_ll) -> (*const libc::sockaddr, libc::socklen_t) {
        (std::ptr::from_ref(address).cast(), size_of::<libc::sockaddr_ll>() as libc::socklen_t)
    }

    /// Sends a packet to everybody.
    pub fn send(&self, packet: &[u8]) -> io::Result<()> {
        let (address, bytes) = Self::raw(&self.everybody);
        // SAFETY: both pointers and lengths are those of living objects.
        let sent = unsafe {
            libc::sendto(self.socket.as_raw_fd(), packet.as_ptr().cast(), packet.len(), 0, address, bytes)
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Waits for a packet; its length, or `None` when none came in time.
    pub fn receive(&self, packet: &mut [u8], wait: Duration) -> io::Result<Option<usize>> {
        let timeout = Timespec::try_from(wait).map_err(io::Error::other)?;
        if poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout))? == 0 {
            return Ok(None);
        }
        Ok(Some(rustix::io::read(&self.socket, packet)?))
    }
}
