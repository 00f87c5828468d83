//! The components of an image: their license texts, and a software bill of materials (SBOM).

pub mod crates;
mod debian;
mod document;
pub mod linked;
mod owners;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::error::{Error, file};
use owners::Entry;

/// Directory of the license texts, relative to the root file system.
const LICENSES: &str = "usr/share/licenses";
const PROA: &str = "proa";
const KERNEL: &str = "linux";

/// One piece of software in the image.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Component {
    /// Name, as its distributor spells it.
    pub name: String,
    /// Exact version.
    pub version: String,
    /// Unique name of its directory in `/usr/share/licenses`.
    pub id: String,
    /// SPDX expression; `None` if only the license text states the terms.
    pub license: Option<String>,
    /// Package URL (purl).
    pub purl: String,
    /// URL of the upstream project, if it declares one.
    pub homepage: Option<String>,
    /// How to get the corresponding source code.
    pub source: String,
    /// Whether it is compiled into Proa's binary.
    pub is_linked: bool,
    /// Its license files: the name in its directory, and where to copy it from.
    pub texts: BTreeMap<String, PathBuf>,
}

/// The inputs of an image build. The working directory must have `buildroot` and `LICENSE`.
pub struct Build<'a> {
    /// The root file system.
    pub root: &'a Path,
    /// The unpacked Debian packages, from `buildroot/debian.sh`.
    pub debian: &'a Path,
    /// The directory from [`linked::save`].
    pub linked: &'a Path,
    /// Version of the image.
    pub version: &'a str,
}

/// Components by their IDs, and the files of the root file system with their owners' IDs.
struct Inventory {
    components: BTreeMap<String, Component>,
    files: Vec<Entry>,
}

impl Build<'_> {
    fn inventory(&self) -> Result<Inventory, Error> {
        let packages = debian::packages(self.debian)?;
        let files = owners::assign(self.root, self.debian, &packages)?;
        let is_shipped = |package: &Component| {
            debian::BOOT_PARTITION.contains(&package.id.as_str())
                || files.iter().any(|it| it.owner == package.id)
        };
        let proa = Component {
            name: PROA.to_owned(),
            id: PROA.to_owned(),
            version: self.version.to_owned(),
            license: Some("Apache-2.0".to_owned()),
            purl: format!("pkg:generic/proa@{}", self.version),
            source: format!("Proa's Git repository, version {}", proa_base::version::full()),
            texts: [("LICENSE".to_owned(), "LICENSE".into())].into(),
            ..Component::default()
        };
        let mut all = vec![proa];
        all.extend(packages.into_iter().map(|package| package.component).filter(is_shipped));
        all.extend(linked::read(self.linked)?);
        Ok(Inventory { components: all.into_iter().map(|it| (it.id.clone(), it)).collect(), files })
    }

    /// Copies all license texts into the root file system, with an index of their sources.
    ///
    /// # Errors
    /// A file without a known owner, a license that is not allowed, or a missing license text.
    pub fn install_licenses(&self) -> Result<(), Error> {
        let directory = self.root.join(LICENSES);
        let mut index = include_str!("README.txt").to_owned();
        for component in self.inventory()?.components.values() {
            for (name, from) in &component.texts {
                copy(from, &directory.join(&component.id).join(name))?;
            }
            let Component { id, name, version, source, .. } = component;
            let license = component.license.clone().unwrap_or_else(|| format!("see {id}/copyright"));
            index += &format!("\n{name} {version}\n  License: {license}\n  Source: {source}\n");
        }
        // Debian's copyright files refer to these.
        for path in entries(&self.debian.join("usr/share/common-licenses"))? {
            copy(&path, &directory.join("common-licenses").join(path.file_name().unwrap_or_default()))?;
        }
        let path = directory.join("README");
        fs::write(&path, index).map_err(file("writing", path))
    }

    /// The SBOM as SPDX 2.3 JSON, with every file of the root file system.
    ///
    /// # Errors
    /// As [`Self::install_licenses`].
    pub fn sbom(&self, created_unix_s: u64) -> Result<String, Error> {
        document::render(&self.inventory()?, self.version, created_unix_s)
    }
}

fn copy(from: &Path, to: &Path) -> Result<(), Error> {
    let text = fs::read(from).map_err(file("reading", from))?;
    let parent = to.parent().map_or(Ok(()), fs::create_dir_all);
    parent.and_then(|()| fs::write(to, text)).map_err(file("writing", to))
}

/// The entries of a directory, sorted.
fn entries(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let paths = fs::read_dir(directory).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(file("listing", directory))?;
    paths.sort();
    Ok(paths)
}

/// The standard output of a build tool.
fn output(program: &str, arguments: &[&str]) -> Result<String, Error> {
    let output = Command::new(program).args(arguments).output().map_err(file("running", program))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Argument(format!("{program} {} failed: {}", arguments.join(" "), stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
