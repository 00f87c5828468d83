//! What the pages of the manual say, and what the code says of the same.

pub mod commands;
pub mod settings;
pub mod statuses;

use std::fs;

pub use proa_test_support::page;

use page::Page;

/// Pages that are not in `docs/`.
const OTHERS: [&str; 6] = [
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "tests/clients/README.md",
];

/// All pages.
pub fn pages() -> Vec<Page> {
    let docs = fs::read_dir("docs").expect("the folder docs").flatten();
    let mut paths: Vec<String> = docs.map(|entry| entry.path().display().to_string()).collect();
    paths.retain(|path| path.ends_with(".md"));
    paths.sort();
    OTHERS.map(str::to_owned).into_iter().chain(paths).map(|path| Page::read(&path)).collect()
}
