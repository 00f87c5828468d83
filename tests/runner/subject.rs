//! The programs and the image that a stage tests.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proa_qemu::{Accel, Image};

use crate::plan::{Job, Profile};
use crate::process;
use crate::records::Digest;

/// The parent of each Cargo profile's directory.
pub const PROGRAMS: &str = "target/x86_64-unknown-linux-gnu";
/// The image of the profile `quick`.
pub const QUICK_IMAGE: &str = "build/quick";
/// Starting a virtual machine fails with this accelerator, and prints it.
const NO_ACCEL: &str = "none, because the test's line in tests/plan.txt lacks the word vm";

/// A build under test.
#[derive(Clone, Default)]
pub struct Subject {
    /// The binary for the host and for machines in namespaces.
    pub binary: PathBuf,
    release_tool: PathBuf,
    image: PathBuf,
    accel: &'static str,
    /// The value of `SEED` in the plan.
    pub seed: u64,
}

/// Brings a make target up to date.
pub fn make(target: &str) -> Result<(), Box<dyn Error>> {
    let status = Command::new("make").args(["--no-print-directory", target]).status()?;
    if status.success() { Ok(()) } else { Err(format!("`make {target}` failed").into()) }
}

impl Subject {
    /// The existing build of a profile, with the seed 0. It can boot no virtual machine.
    pub fn of(profile: Profile) -> std::io::Result<Self> {
        let (name, image) = match profile {
            Profile::Quick => ("quick", QUICK_IMAGE),
            Profile::Shipped => ("release", "build"),
        };
        let programs = env::current_dir()?.join(PROGRAMS).join(name);
        let (binary, release_tool) = (programs.join("proa"), programs.join("proa-release"));
        Ok(Self { binary, release_tool, image: image.into(), accel: NO_ACCEL, seed: 0 })
    }

    /// Derives the seed from the binary: a repeated run is reproducible, and each build is tried with other inputs.
    pub fn seed_from_binary(&mut self) -> std::io::Result<()> {
        self.seed = Digest::default().with(fs::read(&self.binary)?).number();
        Ok(())
    }

    /// Selects the accelerator. Otherwise every test would spend seconds on probing a broken `/dev/kvm`.
    pub fn probe_accelerator(&mut self) -> Result<(), Box<dyn Error>> {
        self.accel = Accel::find(&Image::open(&self.image)?, &self.image)?.name();
        Ok(())
    }

    /// A digest of the programs, the image, the media and the dependencies of the tests.
    pub fn digest(&self) -> std::io::Result<Digest> {
        let programs =
            [self.binary.clone(), self.release_tool.clone(), self.binary.with_file_name("proa-qemu")];
        let keys = ["image.key", "media/.key"].map(|name| self.image.join(name));
        let compiler = process::output(Command::new("rustc").arg("--version"))?;
        let demo = fs::read_link(self.image.join("demo-images"))?;
        let digest = Digest::default().with(compiler).with(demo.as_os_str().as_encoded_bytes());
        let mut files = programs.iter().chain(&keys).map(PathBuf::as_path).chain([Path::new("Cargo.lock")]);
        files.try_fold(digest, |digest, path| Ok(digest.with(fs::read(path)?)))
    }

    /// The environment of a job, as assignments for env(1).
    pub fn variables(&self, job: &Job) -> Vec<String> {
        let own = job.variables.iter().map(|variable| variable.replace("=SEED", &format!("={}", self.seed)));
        let common = [
            format!("PROA_BIN={}", self.binary.display()),
            format!("PROA_RELEASE={}", self.release_tool.display()),
            format!("PROA_IMAGE_DIR={}", self.image.display()),
            format!("PROA_ACCEL={}", if job.boots_image { self.accel } else { NO_ACCEL }),
        ];
        common.into_iter().chain(own).collect()
    }
}
