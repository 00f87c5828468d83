//! Components that come from Debian: the image's packages, the kernel, and the builder's static libraries.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{Component, KERNEL, entries, output};
use crate::error::{Error, file};

/// Packages that have files on the boot partition or the ISO and none in the root file system.
pub const BOOT_PARTITION: [&str; 4] = ["isolinux", "syslinux", "syslinux-common", "systemd-boot-efi"];

/// Where `buildroot/debian.sh` saves each package's control fields and file list.
const METADATA: &str = "var/lib/proa-packages";
/// Makes `dpkg-query` print the fields that [`component`] reads.
const CONTROL_FORMAT: &str =
    "--showformat=Package: ${Package}\\nVersion: ${Version}\\nSource: ${Source}\\nHomepage: ${Homepage}\\n";

/// A package of the image.
pub struct Package {
    /// Its description.
    pub component: Component,
    /// Its files, relative to the root.
    pub paths: Vec<String>,
}

/// Describes a package by its control fields. `root` is the system that contains it.
fn component(control: &str, root: &Path) -> Component {
    let field = |name: &str| {
        let value = control.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.map(str::trim).filter(|value| !value.is_empty())
    };
    let (name, version) = (field("Package").unwrap_or_default(), field("Version").unwrap_or_default());
    // `Source: NAME (VERSION)`; each part is omitted if it equals the binary package's.
    let source = field("Source").unwrap_or(name);
    let (source, source_version) = source.trim_end_matches(')').split_once(" (").unwrap_or((source, version));
    let mut source = format!("Debian: apt-get source {source}={source_version}");
    let embedded: Vec<&str> = ["Built-Using", "Static-Built-Using"].into_iter().filter_map(field).collect();
    if !embedded.is_empty() {
        source += &format!("; it also contains code from these source packages: {}", embedded.join(", "));
    }
    Component {
        name: name.to_owned(),
        version: version.to_owned(),
        id: name.to_owned(),
        license: None,
        purl: format!("pkg:deb/debian/{name}@{}", version.replace('+', "%2B")),
        homepage: field("Homepage").map(str::to_owned),
        source,
        is_linked: false,
        texts: [("copyright".to_owned(), root.join(format!("usr/share/doc/{name}/copyright")))].into(),
    }
}

fn read(path: PathBuf) -> Result<String, Error> {
    fs::read_to_string(&path).map_err(file("reading", path))
}

/// All packages that were unpacked into `debian`.
pub fn packages(debian: &Path) -> Result<Vec<Package>, Error> {
    let package = |directory: PathBuf| {
        let paths = read(directory.join("files"))?;
        Ok(Package {
            component: name_kernel(component(&read(directory.join("control"))?, debian)),
            paths: paths.lines().map(|path| path.trim_start_matches("./").to_owned()).collect(),
        })
    };
    entries(&debian.join(METADATA))?.into_iter().map(package).collect()
}

fn installed(name: &str) -> Result<Component, Error> {
    Ok(component(&output("dpkg-query", &["--show", CONTROL_FORMAT, name])?, Path::new("/")))
}

/// Gives the kernel, whose package has the version in its name, a constant name.
fn name_kernel(package: Component) -> Component {
    if !package.name.strip_prefix("linux-image-").is_some_and(|rest| rest.starts_with(char::is_numeric)) {
        return package;
    }
    let license = Some("GPL-2.0-only WITH Linux-syscall-note".to_owned());
    Component { name: KERNEL.to_owned(), id: KERNEL.to_owned(), license, ..package }
}

/// The builder's C and C++ runtime libraries, which are linked into the binary.
pub fn static_libraries() -> Result<Vec<Component>, Error> {
    const GCC: &str = "GPL-3.0-or-later WITH GCC-exception-3.1";
    let library = |(archive, license): (&str, &str)| {
        let path = output("g++", &[&format!("-print-file-name={archive}")])?;
        let path = fs::canonicalize(&path).map_err(file("finding", path))?;
        let owner = output("dpkg-query", &["--search", &path.to_string_lossy()])?;
        let package = installed(owner.split(':').next().unwrap_or_default())?;
        Ok(Component { license: Some(license.to_owned()), is_linked: true, ..package })
    };
    [("libc.a", "LGPL-2.1-or-later"), ("libgcc.a", GCC), ("libstdc++.a", GCC)]
        .into_iter()
        .map(library)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_named_with_its_own_version() {
        #[rustfmt::skip]
        let cases = [
            ("",                               "bash=5.2-2+b1"),
            ("Source: \n",                     "bash=5.2-2+b1"),
            ("Source: shell\n",                "shell=5.2-2+b1"),
            ("Source: bash (5.2-2)\n",         "bash=5.2-2"),
            ("Built-Using: glibc (= 2.41)\n",  "bash=5.2-2+b1; it also contains code from these source packages: glibc (= 2.41)"),
        ];
        for (fields, want) in cases {
            let package = component(&format!("Package: bash\nVersion: 5.2-2+b1\n{fields}"), Path::new("/"));
            assert_eq!(package.source, format!("Debian: apt-get source {want}"));
        }
    }
}
