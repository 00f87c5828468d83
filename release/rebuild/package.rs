//! A release's unpacked package: its programs, its image, and the recipe that built the image.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_update_model::metadata::feed::{Entry, role};
use serde_json::Value;

use crate::error::{Error, content, file};
use crate::feed::read_file;

/// The root of an unpacked archive.
pub struct Package(PathBuf);

impl Package {
    /// Verifies the archive of a release in the directory `feed`, and unpacks it into `directory`.
    pub fn unpack(feed: &Path, entry: &Entry, directory: &Path) -> Result<Self, Error> {
        let missing = || {
            let version = &entry.version;
            content(
                feed,
                format!("{version} has no package archive; add the release from `make dist` to the feed"),
            )
        };
        let archive = entry.files.get(role::ARCHIVE).ok_or_else(missing)?;
        let bytes = read_file(feed, archive)?;
        zstd::Decoder::new(&*bytes)
            .and_then(|tar| tar::Archive::new(tar).unpack(directory))
            .map_err(file("unpacking", feed.join(&archive.name)))?;
        Ok(Self(directory.join("proa")))
    }

    /// The directory of the programs.
    pub fn programs(&self) -> PathBuf {
        self.0.join("bin")
    }

    /// The directory of the image.
    pub fn image(&self) -> PathBuf {
        self.0.join("share/proa")
    }

    /// Unpacks the recipe into `directory`, which then resembles a checkout without the source code.
    pub fn unpack_recipe(&self, directory: &Path) -> Result<(), Error> {
        let path = self.image().join("recipe.tar.zst");
        let unpack = || tar::Archive::new(zstd::Decoder::new(fs::File::open(&path)?)?).unpack(directory);
        unpack().map_err(file("unpacking", &path))
    }

    /// The Debian packages that the image has files from, according to its SBOM.
    pub fn shipped(&self) -> Result<BTreeSet<String>, Error> {
        let path = self.0.join("share/doc/proa/sbom.spdx.json");
        let sbom = fs::read(&path).map_err(file("reading", &path))?;
        let sbom: Value = serde_json::from_slice(&sbom).map_err(|error| content(&path, error))?;
        let name = |package: &Value| {
            let purl = package["externalRefs"][0]["referenceLocator"].as_str()?;
            Some(purl.strip_prefix("pkg:deb/debian/")?.split_once('@')?.0.to_owned())
        };
        let names = BTreeSet::from_iter(sbom["packages"].as_array().into_iter().flatten().filter_map(name));
        if names.is_empty() { Err(content(path, "lists no Debian package")) } else { Ok(names) }
    }

    /// A command that boots an image and deploys the demo.
    pub fn check(&self, image: &Path) -> Command {
        let mut command = Command::new(self.programs().join("proa-qemu"));
        command.args(["check", "--image"]).arg(image);
        command
    }
}
