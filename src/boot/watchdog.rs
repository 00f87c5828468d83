//! The watchdog: who restarts a machine on which nothing runs any more.
//!
//! Armed before the slot's own code runs, so that a release that hangs ends by
//! itself; systemd feeds it from then on.
//!
//! Source: the kernel's "watchdog-api".

use crate::{console, settings};
use proa_base::cmdline::Word;
use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

const FEED_EVERY: Duration = Duration::from_secs(5);

/// Where the kernel lists them.
const SYS_WATCHDOG: &str = "/sys/class/watchdog";

/// The watchdog to use and its seconds; `None` where there is none, or none is wanted.
pub fn wanted(words: &[Word]) -> Option<(PathBuf, u32)> {
    let seconds = settings::watchdog_seconds(words);
    (seconds > 0).then(device)?.map(|device| (device, seconds))
}

fn device() -> Option<PathBuf> {
    let processor = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    choose(Path::new(SYS_WATCHDOG), Machine::of(&processor))
}

/// What the kernel runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    Real,
    Virtual,
}

impl Machine {
    /// Told by the flags of its processor. Source: x86, CPUID leaf 1, bit 31 of ECX.
    pub fn of(cpuinfo: &str) -> Self {
        let flags = cpuinfo.lines().find(|line| line.starts_with("flags"));
        match flags.is_some_and(|flags| flags.split_whitespace().any(|flag| flag == "hypervisor")) {
            true => Self::Virtual,
            false => Self::Real,
        }
    }
}

/// The best watchdog of the machine: hardware before the kernel's own timer, which
/// helps when programs hang, not when the kernel does; then by number.
///
/// Those without a device behind them are listed as virtual ones: the kernel's own, and
/// before it the one that people add to a virtual machine (i6300esb). The chipset's is the
/// last choice there: QEMU has it, takes all orders, and restarts nothing unless it is told
/// to (`ICH9-LPC.noreboot=off`).
fn choose(sys_watchdog: &Path, machine: Machine) -> Option<PathBuf> {
    let entries = fs::read_dir(sys_watchdog).ok()?.flatten();
    let rank = |entry: &fs::DirEntry| {
        let device = fs::canonicalize(entry.path()).unwrap_or_default();
        let has =
            |text: &str| device.components().any(|part| part.as_os_str().to_string_lossy().starts_with(text));
        (machine == Machine::Virtual && has("iTCO_wdt"), has("virtual"), entry.file_name())
    };
    let (.., name) = entries.map(|entry| rank(&entry)).min()?;
    Some(Path::new("/dev").join(name))
}

/// Feeds it while `work` goes on, for at most `longest`: what the kernel does may take longer
/// than a program is given.
pub fn fed<T>(words: &[Word], longest: Duration, work: impl FnOnce() -> T) -> T {
    let (done, is_done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let Some(mut device) =
                wanted(words).and_then(|(path, _)| File::options().write(true).open(path).ok())
            else {
                return;
            };
            let begun = Instant::now();
            while begun.elapsed() < longest
                && is_done.recv_timeout(FEED_EVERY) == Err(RecvTimeoutError::Timeout)
            {
                // Where it cannot be fed, the machine restarts, as it would have.
                let _ = device.write_all(b"\0");
            }
        });
        let result = work();
        drop(done);
        result
    })
}

/// How a watchdog was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Armed {
    /// For how long it waits.
    pub seconds: u32,
    /// Whether it can wait for as long as was wanted.
    pub is_as_wanted: bool,
}

/// Starts it: the machine restarts unless somebody feeds it within `seconds`, or what is nearest
/// to that of what the device can.
///
/// # Errors
/// When there is no such device, or another program has it.
pub fn arm(device: &Path, seconds: u32) -> io::Result<Armed> {
    let mut file = File::options().write(true).open(device)?;
    let armed = match set_timeout(&file, seconds) {
        Ok(seconds) => Armed { seconds, is_as_wanted: true },
        Err(_) => {
            let able = timeout(&file)?;
            let nearest = nearest(seconds, able, |seconds| set_timeout(&file, seconds).is_ok());
            // One that knows a single time takes no order at all, and waits for that.
            let seconds = set_timeout(&file, nearest).unwrap_or(nearest);
            Armed { seconds, is_as_wanted: false }
        }
    };
    // Closed without a 'V' before it, the watchdog goes on: that is the point.
    file.write_all(b"\0")?;
    Ok(armed)
}

/// Arms it for a kernel switch, during which nothing feeds it; whether it is armed.
pub fn arm_for_kexec(words: &[Word]) -> bool {
    /// A large server needs a minute to start a kernel, and another for its disk controllers.
    const TIMEOUT_FACTOR: u32 = 3;
    wanted(words)
        .is_some_and(|(device, seconds)| arm_or_report(&device, seconds.saturating_mul(TIMEOUT_FACTOR)))
}

/// Like [`arm`]; whether it is armed. A machine also boots without a watchdog.
pub fn arm_or_report(device: &Path, seconds: u32) -> bool {
    let report = |error: &_| console::say(format_args!("cannot arm watchdog {}: {error}", device.display()));
    arm(device, seconds).inspect_err(report).is_ok()
}

/// What is nearest to `wanted`, which is refused, of what is accepted, as `able` is. What is
/// accepted has no gaps.
fn nearest(wanted: u32, able: u32, mut accepts: impl FnMut(u32) -> bool) -> u32 {
    let (mut good, mut bad) = (able, wanted);
    while good.abs_diff(bad) > 1 {
        let middle = good.midpoint(bad);
        *(if accepts(middle) { &mut good } else { &mut bad }) = middle;
    }
    good
}

/// How long it waits from now on, which may be rounded.
fn set_timeout(file: &File, seconds: u32) -> io::Result<u32> {
    /// `_IOWR('W', 6, int)`
    const WDIOC_SETTIMEOUT: libc::Ioctl = 0xc004_5706u32 as libc::Ioctl;
    ask(file, WDIOC_SETTIMEOUT, seconds)
}

fn timeout(file: &File) -> io::Result<u32> {
    /// `_IOR('W', 7, int)`
    const WDIOC_GETTIMEOUT: libc::Ioctl = 0x8004_5707u32 as libc::Ioctl;
    ask(file, WDIOC_GETTIMEOUT, 0)
}

fn ask(file: &File, request: libc::Ioctl, seconds: u32) -> io::Result<u32> {
    let mut seconds = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
    // SAFETY: both requests read or write one int.
    if unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut seconds) } < 0 {
        return Err(io::Error::last_os_error());
    }
    u32::try_from(seconds).map_err(io::Error::other)
}

/// Stops the watchdog, should one be armed.
///
/// # Errors
/// When there is one that cannot be written to.
pub fn disarm() -> io::Result<()> {
    device().map_or(Ok(()), |device| File::options().write(true).open(device)?.write_all(b"V"))
}

/// For how long the machine may go down before it is restarted.
pub const GOING_DOWN_S: u32 = 180;

/// What systemd needs to know to feed it, as a file of its configuration: what the device can
/// wait for while the machine runs, and while it goes down.
pub fn systemd_configuration(device: &Path, running_s: u32, going_down_s: u32) -> String {
    format!(
        "[Manager]\nWatchdogDevice={}\nRuntimeWatchdogSec={running_s}s\nRebootWatchdogSec={going_down_s}s\n",
        device.display()
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn hardware_comes_before_software_and_the_chipsets_last_in_a_virtual_machine() {
        let sys = tempfile::tempdir().unwrap();
        let class = sys.path().join("class");
        fs::create_dir(&class).unwrap();
        assert_eq!(choose(&class, Machine::Real), None);
        for (name, parent) in [
            ("watchdog0", "devices/virtual/watchdog"),
            ("watchdog1", "devices/pci0000:00/0000:00:1f.0/iTCO_wdt.0.auto/watchdog"),
            ("watchdog2", "devices/platform/wdat_wdt/watchdog"),
        ] {
            let device = sys.path().join(parent).join(name);
            fs::create_dir_all(&device).unwrap();
            symlink(device, class.join(name)).unwrap();
        }
        for (there, on_a_real_one, on_a_virtual_one) in [
            ("watchdog0 watchdog1 watchdog2", "watchdog1", "watchdog2"),
            ("watchdog0 watchdog1", "watchdog1", "watchdog0"),
            ("watchdog1", "watchdog1", "watchdog1"),
        ] {
            for entry in fs::read_dir(&class).unwrap().flatten() {
                if !there.contains(entry.file_name().to_str().unwrap()) {
                    fs::remove_file(entry.path()).unwrap();
                }
            }
            let got = [Machine::Real, Machine::Virtual].map(|machine| choose(&class, machine));
            let want = [on_a_real_one, on_a_virtual_one].map(|name| Some(Path::new("/dev").join(name)));
            assert_eq!(got, want, "{there}");
        }
    }

    #[test]
    fn a_device_waits_for_as_near_to_what_is_wanted_as_it_can() {
        #[rustfmt::skip]
        let cases = [
            ("too long",         3600,     30, 2..=2046, 2046),
            ("for ever",         u32::MAX, 60, 1..=65535, 65535),
            ("too short",        1,        30, 4..=613,  4),
            ("one time alone",   60,       22, 22..=22,  22),
            ("by one",           614,      30, 4..=613,  613),
        ];
        for (name, wanted, able, range, want) in cases {
            let mut asked = 0;
            let got = nearest(wanted, able, |seconds| {
                asked += 1;
                range.contains(&seconds)
            });
            assert!(got == want && asked <= 32, "{name}: {got} after {asked}");
        }
    }

    #[test]
    fn a_virtual_machine_is_told_by_its_processor() {
        assert_eq!(Machine::of("model name\t: hypervisor\nflags\t\t: fpu sse2\n"), Machine::Real);
        assert_eq!(Machine::of("flags\t\t: fpu hypervisor sse2\n"), Machine::Virtual);
    }
}
