//! The manual against the code: links, paths, commands, flags and settings that it names.
//!
//! `docs/settings.md` and `docs/commands.md` end with tables that are made of those in the code.
//! If they differ, `PROA_WRITE_DOCS=1` with this test writes them anew.

#[allow(dead_code, reason = "each test uses its part")]
use std::{collections::BTreeSet, fs, path::Path};

use crate::manual::{
    commands::{self, Help},
    pages, settings, statuses,
};

/// Fails with everything that was found, a line each.
fn none(wrong: &[String]) {
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn links_lead_to_files_and_headings() {
    let all = pages();
    let mut wrong = Vec::new();
    for page in &all {
        for link in page.links() {
            if let Err(why) = page.follow(&link, &all) {
                wrong.push(format!("{}: {link}: {why}", page.path));
            }
        }
    }
    none(&wrong);
}

#[test]
fn every_page_of_docs_is_in_the_readme() {
    let all = pages();
    let readme = all.iter().find(|page| page.path == "README.md").expect("a README");
    let links: BTreeSet<String> = readme.links().into_iter().collect();
    let lost = all.iter().filter(|page| page.path.starts_with("docs/") && !links.contains(&page.path));
    none(&lost.map(|page| format!("{} is not linked from README.md", page.path)).collect::<Vec<_>>());
}

/// Folders of the repository. In the architecture paths may also begin below `src`.
const ROOTS: [&str; 4] = ["applets/", "buildroot/", "src/", "tests/"];

#[test]
fn paths_of_the_repository_exist() {
    let exists = |path: &str| Path::new(path).exists() || Path::new(&format!("{path}.rs")).exists();
    let mut wrong = Vec::new();
    for page in pages() {
        let is_architecture = page.path == "ARCHITECTURE.md";
        for span in page.spans() {
            let is_inner = is_architecture && span.contains('/') && !span.starts_with(['/', '~']);
            let is_path =
                !span.contains(' ') && (is_inner || ROOTS.iter().any(|root| span.starts_with(root)));
            if is_path && !exists(&span) && !(is_inner && exists(&format!("src/{span}"))) {
                wrong.push(format!("{}: there is no {span}", page.path));
            }
        }
    }
    none(&wrong);
}

#[test]
fn commands_and_their_flags_exist() {
    let links = fs::read_to_string("symlinks.txt").expect("symlinks.txt is there");
    let ours: BTreeSet<&str> = links.lines().filter_map(|link| link.rsplit('/').next()).collect();
    let mut help = Help::default();
    let mut wrong = Vec::new();
    for page in pages() {
        let lines = page.blocks("sh").into_iter().map(|line| (line, true));
        let spans = page.spans().into_iter().map(|span| (span, false));
        for (text, is_line) in lines.chain(spans) {
            for command in commands::split(&text) {
                if let Err(why) = command.check(&ours, is_line, &mut help) {
                    wrong.push(format!("{}: {text}: {why}", page.path));
                }
            }
        }
    }
    none(&wrong);
}

#[test]
fn settings_exist_and_their_values_are_right() {
    let mut wrong = Vec::new();
    for page in pages() {
        let texts = page.blocks("sh").into_iter().chain(page.blocks("text")).chain(page.spans());
        for text in texts {
            wrong.extend(settings::faults(&text).into_iter().map(|why| format!("{}: {why}", page.path)));
        }
        let files = page.blocks("ini");
        let faults = files.iter().filter_map(|line| settings::check_conf(line).err());
        wrong.extend(faults.map(|why| format!("{}: {why}", page.path)));
    }
    none(&wrong);
}

#[test]
fn pages_end_with_what_the_tables_say() {
    for (page, tables) in [(settings::PAGE, settings::tables()), (statuses::PAGE, statuses::table())] {
        let text = fs::read_to_string(page).expect(page);
        let (head, _) = text.split_once(settings::MARK).expect("the mark before the tables");
        let wanted = format!("{head}{}{tables}", settings::MARK);
        if std::env::var_os("PROA_WRITE_DOCS").is_some() {
            fs::write(page, &wanted).expect(page);
        } else if let Some((old, new)) = text.lines().zip(wanted.lines()).find(|(old, new)| old != new) {
            panic!("{page}: {old:?} is {new:?} in the code; PROA_WRITE_DOCS=1 writes it");
        } else {
            assert_eq!(text.len(), wanted.len(), "PROA_WRITE_DOCS=1 writes {page}");
        }
    }
}
