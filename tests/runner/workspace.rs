//! Reads the checkout: its files from Git, and its crates from Cargo.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::inputs::Tree;
use crate::process;

/// One of Cargo's targets.
#[derive(Debug)]
pub struct Crate {
    pub package: String,
    /// The first part of its tests' IDs.
    pub name: String,
    /// `lib`, `bin` or `test`.
    pub kind: String,
    /// Its root file, from the repository's root.
    pub root: String,
}

/// A path from the repository's root, which is the working directory.
pub fn relative(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(here).unwrap_or(path).display().to_string()
}

/// The crates that can have tests.
pub fn crates() -> Result<Vec<Crate>, Box<dyn Error>> {
    let json = process::output(Command::new("cargo").args(["metadata", "--no-deps", "--format-version=1"]))?;
    let (metadata, mut crates) = (serde_json::from_str::<Value>(&json)?, Vec::new());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        for target in package["targets"].as_array().into_iter().flatten().filter(|it| it["test"] == true) {
            crates.push(Crate {
                package: text(&package["name"]),
                name: text(&target["name"]),
                kind: text(&target["kind"][0]),
                root: relative(text(&target["src_path"]).as_ref()),
            });
        }
    }
    Ok(crates)
}

/// The files that Git does not ignore, with their uncommitted changes.
pub fn read_tree(crates: &[Crate]) -> Result<Tree, Box<dyn Error>> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let mut tree = Tree::default();
    for path in process::output(Command::new("git").args(list))?.split_terminator('\0') {
        match fs::read(path) {
            Ok(content) => drop(tree.files.insert(path.to_owned(), content)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {}
            Err(error) => return Err(format!("cannot read {path}: {error}").into()),
        }
    }
    let is_product = |library: &Crate| ["src/", "applets/"].iter().any(|it| library.root.starts_with(it));
    let libraries = crates.iter().filter(|it| it.kind == "lib" && !is_product(it));
    tree.libraries = libraries.map(|library| (library.name.clone(), library.root.clone())).collect();
    Ok(tree)
}
