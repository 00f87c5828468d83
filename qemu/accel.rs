//! How QEMU runs the guest's instructions.

use crate::{
    error::{Error, doing},
    image::Image,
    spawn::{self, QEMU},
};
use std::{
    env, fs, io,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// Within this a kernel that really runs under KVM has booted and ended: it takes
/// about a second, and a nested KVM that hangs never gets there.
const PROBE: Duration = Duration::from_secs(6);

/// The processor's help, for whoever may use it.
const KVM: &str = "/dev/kvm";

/// A kernel parameter that doubles dm-verity's speed under emulation, where vector instructions are slow.
pub const SCALAR_SHA: &str = "modprobe.blacklist=sha256_ssse3";

/// Who runs the guest's instructions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accel {
    /// The processor, through `/dev/kvm`.
    Kvm,
    /// QEMU's translator: works anywhere, tens of times slower.
    Tcg,
}

impl Accel {
    /// The better one that really works here.
    ///
    /// A `/dev/kvm` that opens says little inside a virtual machine: the image's kernel is
    /// booted under it once, until it stops for want of a root, and only then believed.
    /// `PROA_ACCEL=kvm` or `tcg` decides without a look.
    ///
    /// # Errors
    /// [`Error::BadAccel`], [`Error::NoQemu`], or [`Error::Io`] when the probe's log cannot be
    /// kept in `dir`.
    pub fn find(image: &Image, dir: &Path) -> Result<Self, Error> {
        Command::new(QEMU).arg("--version").output().map_err(Error::NoQemu)?;
        match env::var("PROA_ACCEL").unwrap_or_default().as_str() {
            "kvm" => return Ok(Self::Kvm),
            "tcg" => return Ok(Self::Tcg),
            "" => {}
            other => return Err(Error::BadAccel(other.to_owned())),
        }
        if fs::File::options().read(true).write(true).open(KVM).is_err() {
            return Ok(Self::Tcg);
        }
        let log = dir.join("kvm-probe.log");
        fs::write(&log, "").map_err(doing(format!("writing {}", log.display())))?;
        Ok(if boots_under_kvm(image, &log) { Self::Kvm } else { Self::Tcg })
    }

    /// What this computer's user can do, or not, about machines that are emulated.
    pub fn why_emulated() -> &'static str {
        match fs::File::options().read(true).write(true).open(KVM) {
            _ if env::var_os("PROA_ACCEL").is_some_and(|wish| !wish.is_empty()) => "as set by PROA_ACCEL",
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                "no permission for /dev/kvm; run `sudo usermod -aG kvm $USER` and log in again"
            }
            Err(_) => "/dev/kvm does not exist",
            Ok(_) => "/dev/kvm does not work on this host",
        }
    }

    /// QEMU's CPU model. The emulator copies byte by byte with ERMS, and the other features slow down its MMU.
    ///
    /// It also lacks CMPXCHG16B, which QEMU 7.2 emulates wrongly: the instruction can leave an earlier operand in
    /// RFLAGS. Linux uses it for every slab allocation. An interrupt right after it then crashes the kernel, or sets
    /// the direction flag and so corrupts memory.
    pub fn cpu(self) -> &'static str {
        match self {
            Self::Kvm => "max",
            Self::Tcg => "max,erms=off,fsrm=off,la57=off,mpx=off,pku=off,smap=off,cx16=off",
        }
    }

    /// The CPU model for a boot with [`Self::kernel_parameters`], which hide CMPXCHG16B only from the kernel.
    /// Containers built for x86-64-v2 do not start without it.
    pub fn direct_boot_cpu(self) -> &'static str {
        self.cpu().trim_end_matches(",cx16=off")
    }

    /// The kernel parameters of a direct boot: the image's defaults, and those for emulation.
    pub fn kernel_parameters(self) -> String {
        let defaults = include_str!("../buildroot/kernel-parameters.txt").lines();
        // With randomized addresses, QEMU translates every program again each time it starts, which triples the
        // start time of a container. The timer check panics if the host is busy. See `cpu` for CX16.
        let emulation = format!(
            "norandmaps init_on_alloc=0 mitigations=off cryptomgr.notests no_timer_check clearcpuid=cx16 {SCALAR_SHA}"
        );
        let lines = defaults.filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.chain((self == Self::Tcg).then_some(emulation.as_str())).collect::<Vec<_>>().join(" ")
    }

    /// QEMU's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kvm => "kvm",
            Self::Tcg => "tcg",
        }
    }
}

fn boots_under_kvm(image: &Image, log: &Path) -> bool {
    let mut command = Command::new(QEMU);
    command
        .args(["-nodefaults", "-no-user-config", "-display", "none", "-accel", "kvm", "-cpu", "max"])
        .args(["-m", "256", "-no-reboot", "-kernel"])
        .arg(image.kernel())
        .args(["-append", "console=ttyS0 panic=-1", "-serial"])
        .arg(format!("file:{}", log.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let Ok(mut child) = spawn::spawn(command, None) else { return false };
    let deadline = Instant::now() + PROBE;
    while Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
        thread::sleep(Duration::from_millis(20));
    }
    let ended_itself = matches!(child.try_wait(), Ok(Some(_)));
    let _ = child.kill();
    let _ = child.wait();
    let text = fs::read(log).unwrap_or_default();
    ended_itself && String::from_utf8_lossy(&text).contains("Kernel panic - not syncing: VFS")
}
