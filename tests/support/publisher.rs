//! Who publishes releases, on this host: a store, an update server on it, and the
//! tools that make releases of the image in the build folder.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use proa_update_model::verity;

use super::etcd::Cluster;
use super::omahad::{Omahad, PROA_APP};

/// The host as a machine of QEMU's user network sees it.
pub const HOST: &str = "10.0.2.2";

/// Store and server; both end with this.
pub struct Publisher {
    omahad: Omahad,
    _store: Cluster,
    dir: PathBuf,
    /// What signs releases, if not the keys of their image.
    keys: Option<PathBuf>,
}

impl Publisher {
    /// Starts both; packages and releases are kept in `dir`.
    pub fn start(dir: &Path) -> Self {
        let store = Cluster::start(1, &[]);
        let omahad = Omahad::start(dir, "packages", &store);
        Self::with(dir, store, omahad)
    }

    /// As [`Publisher::start`], with this certificate for [`HOST`] and for this host's own name of
    /// itself, by which omahactl asks.
    pub fn start_tls(dir: &Path, pair: [&Path; 2], ca: &Path) -> Self {
        let store = Cluster::start(1, &[]);
        let omahad = Omahad::start_tls(dir, "packages", &store, pair, ca);
        Self::with(dir, store, omahad)
    }

    fn with(dir: &Path, store: Cluster, omahad: Omahad) -> Self {
        // Machines of a group that nobody made are strangers to the server.
        omahad.done(&["group", "add", "stable", "channel=stable"]);
        Self { omahad, _store: store, dir: dir.to_owned(), keys: None }
    }

    /// Signs for machines that have the keys in this folder.
    pub fn sign_with(mut self, keys: &Path) -> Self {
        self.keys = Some(keys.to_owned());
        self
    }

    /// The URL by which a machine of QEMU's user network asks.
    pub fn url(&self) -> String {
        let [scheme, _, port] = self.omahad.machines.split(':').collect::<Vec<_>>()[..] else {
            panic!("a URL with a port")
        };
        format!("{scheme}://{HOST}:{port}/v1/update/")
    }

    /// The port on which the server responds to machines.
    pub fn port(&self) -> u16 {
        self.omahad.machines.rsplit(':').next().unwrap().parse().unwrap()
    }

    /// Runs `omahactl`; what it printed.
    pub fn omahactl(&self, words: &[&str]) -> String {
        self.omahad.done(words)
    }

    /// Makes a release of the image with another version and perhaps something wrong in
    /// it, and points the channel `stable` at it.
    pub fn publish(&self, image: &Path, version: &str, hook: Option<&str>) {
        self.make(image, version, hook);
        self.offer(version);
    }

    /// Points the channel `stable` at a release.
    pub fn offer(&self, version: &str) {
        self.omahactl(&["channel", "set", "stable", version]);
    }

    /// Makes a release as [`Publisher::publish`] does, and offers it to nobody yet: that
    /// takes a core for some seconds, which machines that are held to a time may miss.
    pub fn make(&self, image: &Path, version: &str, hook: Option<&str>) {
        self.make_from(image, version, hook, None);
    }

    /// Makes a release as [`Publisher::make`] does, and the difference to the one that
    /// was made before as `from`.
    pub fn make_from(&self, image: &Path, version: &str, hook: Option<&str>, from: Option<&str>) {
        let folder = self.dir.join(version);
        fs::create_dir_all(&folder).unwrap();
        let slot = folder.join("slot");
        make_slot(image, version, hook, &slot);
        self.add(image, version, from);
    }

    /// Publishes the first slot of a released disk image, unchanged.
    pub fn publish_released(&self, image: &Path, version: &str) {
        let disk = fs::read(image.join("proa.img")).unwrap();
        let start = disk.chunks(1 << 20).position(|block| block.starts_with(b"hsqs")).unwrap() << 20;
        let length = verity::sealed_bytes(verity::data_blocks_of_squashfs(&disk[start..]).unwrap());
        fs::create_dir_all(self.dir.join(version)).unwrap();
        fs::write(self.dir.join(version).join("slot"), &disk[start..start + length as usize]).unwrap();
        self.add(image, version, None);
        self.offer(version);
    }

    /// Signs the slot in the directory `version`, and adds the release to the server.
    fn add(&self, image: &Path, version: &str, from: Option<&str>) {
        let folder = self.dir.join(version);
        let slot = folder.join("slot");
        let keys = self.keys.clone().unwrap_or_else(|| image.join("keys"));
        let release = folder.join("release.json");
        let mut metadata = tool();
        metadata.args(["metadata", "--app", PROA_APP, "--version", version, "--minimum", "0"]);
        metadata.args(["--expires-days", "1", "--slot"]).arg(&slot);
        metadata.arg("--key").arg(keys.join("release.pk8")).arg("-o").arg(&release);
        let mut payloads = Vec::new();
        for old in std::iter::once(None).chain(from.map(Some)) {
            let name = old.map_or("full".to_owned(), |old| format!("from-{old}"));
            let payload = folder.join(format!("{name}-{version}.payload"));
            let mut make = tool();
            make.args(["payload", "--level", "3", "--new"]).arg(&slot);
            make.arg("--rsa-key").arg(keys.join("payload-key.pem")).arg("-o").arg(&payload);
            metadata.arg("--payload").arg(&payload);
            if let Some(old) = old {
                make.arg("--old").arg(self.dir.join(old).join("slot"));
                metadata.arg("--from").arg(self.dir.join(old).join("release.json"));
            }
            run(&mut make);
            payloads.push(payload.display().to_string());
        }
        run(&mut metadata);
        let mut words = vec!["release", "add"];
        words.extend(payloads.iter().map(String::as_str));
        let release = release.display().to_string();
        words.extend(["--metadata", &release]);
        self.omahactl(&words);
    }

    /// Takes the whole payload of a release away from the server: what still updates to
    /// it, takes the difference.
    pub fn lose_whole(&self, version: &str) {
        fs::remove_file(self.omahad.packages.join(format!("full-{version}.payload"))).unwrap();
    }
}

/// Packs the image's tree as another version, changed by a script of `tests/releases`.
pub fn make_slot(image: &Path, version: &str, hook: Option<&str>, slot: &Path) {
    let mut variant = Command::new("buildroot/variant.sh");
    variant.env("PROA_RELEASE", tool().get_program());
    variant.arg(version).arg(slot).env("PROA_ROOT", image.join("root")).env("PROA_SLOT_LEVEL", "3");
    run(variant.args(hook.map(|name| format!("tests/releases/{name}.sh"))));
}

/// The release tool of the build under test.
pub fn tool() -> Command {
    let quick = "target/x86_64-unknown-linux-gnu/quick/proa-release";
    Command::new(env::var_os("PROA_RELEASE").unwrap_or_else(|| quick.into()))
}

fn run(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
