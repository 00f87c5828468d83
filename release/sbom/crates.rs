//! The Rust crates that are compiled into the binary, and the check of their licenses.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use serde_json::Value;
use spdx::Expression;

use super::{Component, entries, output};
use crate::error::Error;

/// Permissive licenses that are compatible with distributing the binary under Apache-2.0.
const ALLOWED: [&str; 8] =
    ["Apache-2.0", "BSD-2-Clause", "BSD-3-Clause", "ISC", "MIT", "Unicode-3.0", "Unlicense", "Zlib"];

/// C and C++ libraries whose source is part of a crate: the crate, the library, and its license.
/// The library is in the crate's subdirectory of that name.
const BUNDLED: [(&str, &str, &str); 3] = [
    ("librocksdb-sys", "rocksdb", "(Apache-2.0 OR GPL-2.0-only) AND BSD-3-Clause"),
    ("tikv-jemalloc-sys", "jemalloc", "BSD-2-Clause"),
    ("zstd-sys", "zstd", "BSD-3-Clause OR GPL-2.0-only"),
];

const TARGET: &str = "x86_64-unknown-linux-gnu";

/// The declared license as a valid SPDX expression, if the allowed licenses satisfy it.
fn check_license(declared: &str) -> Result<String, String> {
    // Older crates write MIT/Apache-2.0.
    let canonical = declared.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
    let expression = Expression::parse_mode(&canonical, spdx::ParseMode::LAX)
        .map_err(|error| format!("license {declared:?} is not an SPDX expression: {}", error.reason))?;
    match expression.evaluate(|it| it.license.id().is_some_and(|id| ALLOWED.contains(&id.name))) {
        true => Ok(canonical),
        false => Err(format!("license {declared:?} is not allowed; expected one of {}", ALLOWED.join(", "))),
    }
}

/// The third-party crates of the binary `proa`, with the libraries that they bundle and Rust's own.
///
/// # Errors
/// Cargo fails, or a crate's license is missing or not allowed.
pub fn linked() -> Result<Vec<Component>, Error> {
    // Unlike `cargo metadata`, this resolves features for the binary alone.
    let edges = "--edges=normal,no-proc-macro";
    let tree = output("cargo", &["tree", "--locked", "-p=proa", edges, "--prefix=none", "--target", TARGET])?;
    let used: BTreeSet<Vec<&str>> = tree.lines().map(|line| line.split(' ').take(2).collect()).collect();
    let metadata =
        output("cargo", &["metadata", "--locked", "--format-version=1", "--filter-platform", TARGET])?;
    let metadata: Value = serde_json::from_str(&metadata)
        .map_err(|error| Error::Argument(format!("cargo metadata: {error}")))?;
    let mut components = vec![standard_library()?];
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let (name, version) = (field("name"), field("version"));
        if package["source"].is_null() || !used.contains(&vec![name, &format!("v{version}")]) {
            continue;
        }
        let license = |declared| {
            check_license(declared)
                .map_err(|error| Error::Argument(format!("crate {name} {version}: {error}")))
        };
        let directory = Path::new(field("manifest_path")).with_file_name("");
        let component = Component {
            name: name.to_owned(),
            version: version.to_owned(),
            id: format!("rust-{name}-{version}"),
            license: Some(license(field("license"))?),
            purl: format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
            homepage: package["repository"].as_str().map(str::to_owned),
            source: format!("crate {name} {version}; run `cargo vendor` in Proa's source tree"),
            is_linked: true,
            texts: license_files(&directory)?,
        };
        if let Some((_, library, declared)) = BUNDLED.iter().find(|(host, ..)| *host == name) {
            // These crates put the library's version after a plus sign.
            let version = version.rsplit('+').next().unwrap_or(version).trim_start_matches("zstd.");
            components.push(Component {
                name: (*library).to_owned(),
                version: version.to_owned(),
                id: (*library).to_owned(),
                license: Some(license(declared)?),
                purl: format!("pkg:generic/{library}@{version}"),
                homepage: None,
                source: format!("directory {library} of {}", component.source),
                is_linked: true,
                texts: license_files(&directory.join(library))?,
            });
        }
        components.push(component);
    }
    Ok(components)
}

fn standard_library() -> Result<Component, Error> {
    let version = output("rustc", &["--version"])?.split(' ').nth(1).unwrap_or_default().to_owned();
    Ok(Component {
        name: "rust-std".to_owned(),
        id: "rust-std".to_owned(),
        license: Some("MIT OR Apache-2.0".to_owned()),
        purl: format!("pkg:generic/rust-std@{version}"),
        homepage: Some("https://github.com/rust-lang/rust".to_owned()),
        source: format!("the component rust-src of Rust {version}"),
        is_linked: true,
        texts: [("LICENSE-APACHE".to_owned(), "LICENSE".into())].into(),
        version,
    })
}

fn license_files(directory: &Path) -> Result<BTreeMap<String, PathBuf>, Error> {
    let named = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.to_owned();
        let prefixes = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE", "UNLICENSE"];
        let is_license = prefixes.iter().any(|prefix| name.to_uppercase().starts_with(prefix));
        (is_license && path.is_file()).then_some((name, path))
    };
    Ok(entries(directory)?.into_iter().filter_map(named).collect())
}

#[cfg(test)]
mod tests {
    use super::check_license;

    #[test]
    fn a_license_is_allowed_only_if_permissive_terms_satisfy_it() {
        #[rustfmt::skip]
        let cases = [
            ("MIT/Apache-2.0",            Some("MIT OR Apache-2.0")),
            ("Apache-2.0 AND ISC",        Some("Apache-2.0 AND ISC")),
            ("GPL-3.0-only OR MIT",       Some("GPL-3.0-only OR MIT")),
            ("GPL-3.0-only AND MIT",      None),
            ("AGPL-3.0-or-later",         None),
            ("all rights reserved",       None),
            ("",                          None),
        ];
        for (declared, want) in cases {
            assert_eq!(check_license(declared).ok().as_deref(), want, "{declared}");
        }
    }
}
