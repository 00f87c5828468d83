//! Every shell block of the manual is run by a test.

use std::{collections::BTreeMap, fs};

use proa_test_support::manual_steps::STEPS;
use proa_test_support::manual_steps::Step::{Given, Typed};
use proa_test_support::page::{Page, script};
use proa_test_support::typed;

use crate::manual::pages;
use crate::typed_elsewhere::TYPED_ELSEWHERE;

/// The blocks of a page with these words.
fn blocks<'a>(pages: &'a BTreeMap<String, Page>, page: &str, words: &str) -> Vec<&'a String> {
    let found: Vec<_> = pages[page].scripts.iter().filter(|script| script.contains(words)).collect();
    assert!(!found.is_empty(), "{page} has no command with {words:?} any more");
    found
}

#[test]
fn every_shell_block_has_a_test() {
    let pages: BTreeMap<String, Page> = pages().into_iter().map(|page| (page.path.clone(), page)).collect();
    let mut done: Vec<&String> = Vec::new();
    for step in STEPS {
        match step {
            Given(_) => {}
            Typed(page, words, replacements) => {
                // Panics if the block is ambiguous or lacks a text to replace.
                script(page, words, replacements);
                done.extend(blocks(&pages, page, words));
            }
        }
    }
    for (page, words, file, there) in TYPED_ELSEWHERE {
        let text = fs::read_to_string(file).expect(file);
        assert!(text.contains(there), "{file} does not run {words:?} any more: {there:?} is not in it");
        done.extend(blocks(&pages, page, words));
    }
    let manual = pages.values().filter(|page| page.path == "README.md" || page.path.starts_with("docs/"));
    for page in manual {
        for script in &page.scripts {
            assert!(
                done.contains(&script),
                "{}: neither tests/support/manual_steps.rs nor tests/docs/typed_elsewhere.rs has:\n{script}",
                page.path
            );
        }
    }
}

#[test]
fn the_commands_that_check_a_compose_file_work_without_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let blocks = ["fleetctl verify", "fleetctl config"].map(|words| script("docs/compose.md", words, &[]));
    let output = typed::run(directory.path(), &format!("cd buildroot/demo\n{}", blocks.concat()), &[]);
    assert!(output.contains(r#""image": "demo.proa.test/valkey""#), "{output}");
}
