//! Machines as people have them: disks, firmware, and somebody at the console.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use proa_qemu::{Accel, Image, accel::SCALAR_SHA, spawn};

/// Longer than a start and an installation take on a busy host.
pub const PATIENCE: Duration = Duration::from_secs(300);

/// QEMU's options for a disk. By default, it pauses the machine without a word when the host's disk is full.
pub const DRIVE_OPTIONS: &str = "cache=unsafe,werror=report";

/// A failure starts with the end of the console, because reports cut long output.
const TAIL_LINES: usize = 15;

/// The firmware that is not QEMU's own, which is a BIOS.
pub const UEFI: &str = "/usr/share/ovmf/OVMF.fd";

/// Where the boot partition is in the image.
const BOOT_PARTITION: &str = "@@1M";

/// A machine with nothing but firmware, disks, and somebody at its console.
pub struct Machine {
    qemu: Child,
    said: Arc<Mutex<String>>,
    /// What QEMU was told.
    words: Vec<OsString>,
}

impl Machine {
    /// Starts one with UEFI and a card, and waits for the shell.
    pub fn start(accel: Accel, disks: &[&Path], first: &Path, long: &[&Path]) -> Self {
        let mut machine = Self::power_on(accel, disks, first, long);
        machine.log_in();
        machine
    }

    /// The firmware tries `first` before the other disks. Those that are `long` have sectors of
    /// 4096 bytes.
    pub fn power_on(accel: Accel, disks: &[&Path], first: &Path, long: &[&Path]) -> Self {
        let card = ["-netdev", "user,id=net", "-device", "virtio-net-pci,netdev=net"];
        // No time server outside hears of a test.
        let words = ["-fw_cfg", "name=opt/proa/cmdline,string=proa.ntp=false", "-bios", UEFI];
        Self::with(accel, disks, first, long, &[card, words].concat())
    }

    /// One with these words for QEMU besides, which say all of its cards and its firmware.
    pub fn with(accel: Accel, disks: &[&Path], first: &Path, long: &[&Path], more: &[&str]) -> Self {
        let mut command = Command::new(spawn::QEMU);
        command
            .args(["-machine", "q35", "-accel", accel.name(), "-cpu", accel.cpu(), "-m", "512"])
            .args(["-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio"])
            .args(more);
        if accel == Accel::Tcg {
            // The effect of `norandmaps` in `Accel::kernel_parameters`, for machines that boot through firmware.
            command.args([
                "-fw_cfg",
                "name=opt/io.systemd.credentials/sysctl.extra,string=kernel.randomize_va_space=0",
            ]);
            if !more.iter().any(|argument| argument.contains("opt/proa/cmdline")) {
                command.args(["-fw_cfg", &format!("name=opt/proa/cmdline,string={SCALAR_SHA}")]);
            }
        }
        for (number, disk) in disks.iter().enumerate() {
            let drive = format!("file={},if=none,id=disk{number},format=raw,{DRIVE_OPTIONS}", disk.display());
            let rank = if *disk == first { 1 } else { 2 + number };
            let sector_bytes = if long.contains(disk) { 4096 } else { 512 };
            let sectors = format!("logical_block_size={sector_bytes},physical_block_size=4096");
            let device =
                format!("virtio-blk-pci,drive=disk{number},bootindex={rank},serial=no{number},{sectors}");
            command.args(["-drive", &drive, "-device", &device]);
        }
        Self::switch_on(command.get_args().map(OsStr::to_owned).collect())
    }

    fn switch_on(words: Vec<OsString>) -> Self {
        let mut command = Command::new(spawn::QEMU);
        command.args(&words).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut qemu = spawn::spawn(command, None).unwrap();
        let said = Arc::new(Mutex::new(String::new()));
        let (mut output, heard) = (qemu.stdout.take().unwrap(), said.clone());
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                heard.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
            }
        });
        Self { qemu, said, words }
    }

    /// Types a script that restarts the machine, and waits for the next shell. The machine is
    /// switched off and on when its system has ended: under emulation firmware takes a minute
    /// longer after a restart.
    pub fn restart(&mut self, script: &str) {
        self.type_line(script);
        self.hear("reboot: Restarting system");
        // Its disks are the next one's.
        self.qemu.kill().unwrap();
        self.qemu.wait().unwrap();
        *self = Self::switch_on(std::mem::take(&mut self.words));
        self.log_in();
    }

    /// Waits for the shell.
    pub fn log_in(&mut self) {
        self.hear("/root# ");
        // Else the shell breaks the lines that are typed, and the kernel speaks in between.
        self.type_line("stty cols 500; dmesg -n 1");
        self.hear("/root# ");
    }

    /// Waits until the console says `wanted`; all that it said up to then, which is not
    /// looked at again.
    pub fn hear(&self, wanted: &str) -> String {
        let begun = Instant::now();
        loop {
            let mut said = self.said.lock().unwrap();
            if let Some(at) = said.find(wanted) {
                let rest = said.split_off(at + wanted.len());
                return std::mem::replace(&mut said, rest);
            }
            if begun.elapsed() >= PATIENCE {
                let lines: Vec<&str> = said.lines().collect();
                let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
                panic!(
                    "{wanted:?} was not said within {PATIENCE:?}; the console ends with:\n{tail}\nall of it:\n{said}"
                );
            }
            drop(said);
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Consumes and returns what the console has shown so far.
    pub fn take_output(&self) -> String {
        std::mem::take(&mut self.said.lock().unwrap())
    }

    /// The first of `wanted` that the console has shown or shows within `timeout`. Nothing is consumed.
    pub fn hear_any<'a>(&self, wanted: &[&'a str], timeout: Duration) -> Option<&'a str> {
        let deadline = Instant::now() + timeout;
        loop {
            let found = wanted.iter().find(|text| self.said.lock().unwrap().contains(**text));
            if found.is_some() || Instant::now() >= deadline {
                return found.copied();
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn type_line(&mut self, line: &str) {
        writeln!(self.qemu.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Types a script that has to succeed; what it prints.
    pub fn run_all(&mut self, script: &str) -> String {
        let (printed, status) = self.run(&format!("(set -e\n{script}\n)"));
        assert_eq!(status, 0, "{script}\n{printed}");
        printed
    }

    /// What a command prints, and its exit status.
    pub fn run(&mut self, command: &str) -> (String, i32) {
        // The console shows what is typed, too, and twice if the shell was not ready for it:
        // so the marks are typed in another way than they are printed.
        self.type_line(&format!("echo 'be'gin.; {command}; echo '=='= $?."));
        self.hear("begin.\r\n");
        let printed = self.hear("=== ").replace('\r', "");
        let status = self.hear(".");
        (printed.trim_end_matches("=== ").trim().to_owned(), status.trim_end_matches('.').parse().unwrap())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(said) = self.said.lock().ok().filter(|_| thread::panicking()) {
            let lines: Vec<&str> = said.lines().filter(|line| !line.trim().is_empty()).collect();
            println!("console of QEMU {} (exit status: {:?}):", self.qemu.id(), self.qemu.try_wait());
            lines[lines.len().saturating_sub(15)..].iter().for_each(|line| println!("  {line:.200}"));
        }
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}

/// QEMU's words for a card whose cable ends at a socket.
pub fn card(number: usize, mac: &str, here: &Path, there: &Path) -> Vec<String> {
    let (here, there) = (here.display(), there.display());
    let cable = format!(
        "dgram,id=net{number},local.type=unix,local.path={here},remote.type=unix,remote.path={there}"
    );
    let card = format!("virtio-net-pci,netdev=net{number},mac={mac},romfile=");
    ["-netdev", &cable, "-device", &card].map(str::to_owned).to_vec()
}

/// The image on a stick, with these words on its boot partition.
pub fn stick(image: &Image, dir: &Path, words: &str) -> PathBuf {
    let stick = dir.join("stick.img");
    proa_qemu::disk::copy(&image.disk(), &stick, 0).unwrap();
    write_words(&stick, dir, words);
    stick
}

/// Writes `cmdline.txt` on the boot partition of a stick, as any computer can.
pub fn write_words(stick: &Path, dir: &Path, words: &str) {
    let text = dir.join("cmdline.txt");
    fs::write(&text, words).unwrap();
    let target = format!("{}{BOOT_PARTITION}", stick.display());
    let written = Command::new("mcopy").args(["-o", "-i", &target]).arg(&text).arg("::/cmdline.txt").status();
    assert!(written.unwrap().success());
}
