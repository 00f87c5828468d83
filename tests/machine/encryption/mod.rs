//! Encrypted machines in QEMU, with swtpm and Debian's Tang server.

mod binding;
mod cluster;
mod installation;
mod power_cuts;
mod powered;
mod recovery;
mod tang;
mod torn_headers;
mod tpm;
mod updates;

use std::ops::{Deref, DerefMut};
use std::process::Child;

use proa_qemu::spawn::spawn;
use proa_test_support::console::{DRIVE_OPTIONS, Machine, UEFI};

use crate::unattended::site::Site;

pub const TANG: &str = "http://10.99.0.254:7500";
/// The flags of `proactl init` for machines with a BIOS and a TPM, which boot faster than those with UEFI.
const WITH_BIOS: &str = "--encrypt --set proa.unbound-tpm";
/// The start of the state partition.
const STATE_MIB: u64 = 1281;
/// A secret, a volume's content, a log entry and a data disk's content.
const MARKERS: [&str; 4] = ["s3cret-of-the-app", "row-in-a-volume", "line-in-the-log", "file-on-a-data-disk"];
const USER_DATA: &str = "write_files: [{path: /etc/app/token, content: s3cret-of-the-app}]
fs_setup: [{device: /dev/vdb, partition: none, filesystem: ext4}]
mounts: [[/dev/vdb, /srv/data]]
";

/// A process that is killed when this is dropped.
pub struct Server(Child);

impl Server {
    fn start(site: &Site, script: &str) -> Self {
        Self(spawn(site.operator.command(&format!("{script} >>servers.log 2>&1")), None).unwrap())
    }

    /// Starts Tang, with the same keys each time.
    pub fn tang(site: &Site) -> Self {
        site.operator.run("[ -d tang ] || { mkdir tang; /usr/libexec/tangd-keygen tang; }");
        let server =
            Self::start(site, "exec socat TCP-LISTEN:7500,reuseaddr,fork 'EXEC:/usr/libexec/tangd tang'");
        site.operator.wait_for(&format!("curl -s {TANG}/adv"), &["payload"]);
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A virtual machine with its TPM. Dropping it cuts the power of both.
pub struct Host(Machine, #[expect(dead_code, reason = "it runs until it is dropped")] Option<Server>);

impl Host {
    /// The TPM's state is in the directory `NUMBER.tpm`, and a data disk may be in `NUMBER.data`.
    fn power_on(site: &Site, number: usize, has_tpm: bool, arguments: &str) -> Self {
        let (tpm, tpm_arguments) = has_tpm.then(|| start_tpm(site, number)).unzip();
        let has_data_disk = site.operator.home.join(format!("{number}.data")).exists();
        let data = has_data_disk
            .then(|| format!("-drive file=HOME/{number}.data,format=raw,if=virtio,{DRIVE_OPTIONS}"));
        let arguments =
            format!("{} {} {arguments}", tpm_arguments.unwrap_or_default(), data.unwrap_or_default());
        Self(site.power_on(number, "raw", &arguments), tpm)
    }

    /// Starts the only machine with UEFI and a TPM.
    fn with_uefi(site: &Site, arguments: &str) -> Self {
        Self::power_on(site, 1, true, &format!("-bios {UEFI} {arguments}"))
    }

    /// Boots a machine without a data disk as [`Site::boot_directly`] does.
    pub fn boot_directly(site: &Site, number: usize, has_tpm: bool) -> Self {
        let (tpm, arguments) = has_tpm.then(|| start_tpm(site, number)).unzip();
        Self(site.boot_directly(number, "raw", &arguments.unwrap_or_default()), tpm)
    }

    /// Waits until the console shows that the machine is locked for this reason, and returns its fingerprint.
    fn fingerprint(&self, reason: &str) -> String {
        self.hear(&format!("is locked: {reason}"));
        self.hear("init: fingerprint ");
        self.hear("\n").trim().to_owned()
    }
}

impl Deref for Host {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.0
    }
}

impl DerefMut for Host {
    fn deref_mut(&mut self) -> &mut Machine {
        &mut self.0
    }
}

/// The TPM, and QEMU's arguments for it.
fn start_tpm(site: &Site, number: usize) -> (Server, String) {
    // The emulated firmware hashes the boot program once for each active bank.
    site.operator.run(&format!(
        "rm -f {number}.socket; [ -d {number}.tpm ] || {{
             mkdir {number}.tpm; swtpm_setup --tpm2 --tpmstate {number}.tpm --pcr-banks sha256 --config /dev/null >/dev/null
         }}"
    ));
    let options = format!("--tpmstate dir={number}.tpm --ctrl type=unixio,path={number}.socket");
    let server = Server::start(site, &format!("exec swtpm socket --tpm2 {options}"));
    site.operator.wait_for(&format!("sleep 0.2; find {number}.socket -type s -printf ready"), &["ready"]);
    (
        server,
        format!(
            "-chardev socket,id=tpm,path=HOME/{number}.socket -tpmdev emulator,id=tpm,chardev=tpm -device tpm-tis,tpmdev=tpm"
        ),
    )
}

/// A cluster of one machine with [`USER_DATA`], whose disks [`new_disks`] creates.
fn single_site(flags: &str) -> Option<Site> {
    let site = Site::start(&format!("--size 1 {flags}"))?;
    site.operator
        .run(&format!("printf '{USER_DATA}' >>prod/user-data; proactl init prod --image media/../proa.img"));
    site.serve("");
    new_disks(&site, 1);
    Some(site)
}

fn new_disks(site: &Site, number: usize) {
    site.operator.run(&format!(
        "rm -rf {number}.*; cp --sparse=always prod/proa.img {number}.disk; truncate -s 2600M {number}.disk
         truncate -s 200M {number}.data"
    ));
}

/// Runs a script on the only machine.
fn on_machine(script: &str) -> String {
    format!("proactl exec --all sh -ec '{script}'")
}

fn wait_until_healthy(site: &Site) {
    site.operator.wait_for("proactl status", &[" healthy"]);
}

fn write_markers(site: &Site) {
    let [_, volume, log, data] = MARKERS;
    site.operator.run(&on_machine(&format!(
        "systemctl start /srv/data; echo {data} >/srv/data/file; echo {log} | systemd-cat; journalctl --sync
         docker volume create db; echo {volume} >/var/lib/containers/storage/volumes/db/_data/file; sync"
    )));
}

fn check_markers(site: &Site) {
    let script = "cat /etc/app/token /srv/data/file /var/lib/containers/storage/volumes/db/_data/file; journalctl | grep line-in";
    site.operator.wait_for(&on_machine(script), &MARKERS);
}

/// The markers and the keys in `prod/key.txt` and `*-key.txt` that a machine's raw disks contain.
fn search(site: &Site, number: usize) -> Vec<String> {
    let found = site.operator.run(&format!(
        "cat $(ls prod/key.txt *-key.txt 2>/dev/null) >needles; printf '%s\\n' {} >>needles
         tar --sparse --warning=no-file-changed -c $(ls {number}.disk {number}.data 2>/dev/null) | tr -d '\\0' | LC_ALL=C grep -aoFf needles | sort -u",
        MARKERS.join(" ")
    ));
    found.lines().map(str::to_owned).collect()
}

/// Whether plain cryptsetup on this computer opens all disks of a machine with the key in a file.
fn opens(site: &Site, number: usize, key_file: &str) -> bool {
    let script = format!(
        "dd if={number}.disk of=header bs=1M skip={STATE_MIB} count=17 status=none
         for disk in header $(ls {number}.data 2>/dev/null); do
             proactl disk recovery-key --key-file {key_file} $(cryptsetup luksUUID $disk) |
                 cryptsetup open --test-passphrase --disable-external-tokens $disk
         done"
    );
    site.operator.attempt(&script).0
}

/// A script that prints whether the TPM is `released` or has `refused` the key of a volume that has its tokens.
fn try_tpm(device: &str) -> String {
    format!(
        "cryptsetup luksDump {device} | grep -q systemd-tpm2
         cryptsetup open --test-passphrase --token-only {device} && echo released || echo refused"
    )
}
