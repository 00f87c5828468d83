//! Machines with all programs and units of the image, on this host's kernel: each has namespaces
//! of its own, systemd as its first process, and a computer of a [`Network`].
//!
//! What the kernel does for containers and disks is not there. `PROA_IMAGE_DIR` names the folder of
//! the image (build). Needs root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use crate::etcd::{proa, wait_for};
use crate::namespaces::Network;
use crate::prerequisites::image_dir;

/// One machine; it ends when dropped, as by a power cut.
pub struct Machine {
    folder: PathBuf,
    outer: Child,
    /// Its systemd, as this host numbers it.
    systemd: u32,
}

impl Machine {
    /// Starts a machine on the `number`th computer, with these words on its kernel command line and
    /// this text as its cluster's key.
    pub fn start(network: &Network, number: usize, folder: &Path, words: &str, key: Option<&str>) -> Self {
        let folder = folder.join(format!("machine{number}"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("machine-id"), format!("{number:08x}{}\n", "0123456789abcdef01234567"))
            .unwrap();
        if let Some(key) = key {
            fs::write(folder.join("key"), key).unwrap();
        }
        let image = image_dir();
        let tree = fs::canonicalize(image.join("root")).expect("`make image` makes the image's tree");
        let log = File::create(folder.join("log")).unwrap();
        let mut command = network.command(number, "sh".as_ref());
        command.args(["-euc", include_str!("userland.sh"), "machine"]);
        command.args([&folder, &tree, &fs::canonicalize(proa()).unwrap()]).arg(words);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let mut outer = command.spawn().unwrap();
        let root = folder.join("root");
        let systemd = wait_for("systemd", || {
            if let Some(status) = outer.try_wait().unwrap() {
                panic!("{status}: {}", fs::read_to_string(folder.join("log")).unwrap());
            }
            let children = format!("/proc/{0}/task/{0}/children", outer.id());
            let child: u32 = fs::read_to_string(children).ok()?.trim().parse().ok()?;
            (fs::read_link(format!("/proc/{child}/root")).ok()? == root).then_some(child)
        });
        Self { folder, outer, systemd }
    }

    /// A line for the shell of the machine's root.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--target={}", self.systemd));
        command.args(["--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--root", "--wd=/"]);
        command.args(["env", "-i", "PATH=/usr/sbin:/usr/bin", "HOME=/root", "sh", "-c", line]);
        command.stdin(Stdio::null());
        command
    }

    /// Sends a signal, such as `STOP`, to its systemd. From inside the machine that is not possible.
    pub fn signal_systemd(&self, signal: &str) {
        crate::namespaces::run(&format!("kill -{signal} {}", self.systemd));
    }

    /// Runs it.
    pub fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    /// What a line prints that succeeds.
    pub fn ask(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Waits until a line succeeds; what it prints then.
    pub fn wait_for(&self, line: &str) -> String {
        wait_for(line, || {
            let output = self.run(line);
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let said = self.run("journalctl --no-pager -n 60").stdout;
            eprintln!("--- {}:\n{}", self.folder.display(), String::from_utf8_lossy(&said));
        }
        // It may have ended by itself.
        let _ = self.outer.kill();
        let _ = self.outer.wait();
        for place in ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"] {
            remove_group(&Path::new(place).join(format!("proa-test-{}", self.outer.id())));
        }
    }
}

/// Removes a control group and those in it, whose processes have just been killed.
fn remove_group(group: &Path) {
    let Ok(entries) = fs::read_dir(group) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_group(&entry.path());
    }
    let begun = std::time::Instant::now();
    while fs::remove_dir(group).is_err() && begun.elapsed().as_secs() < 5 {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}
