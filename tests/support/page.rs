//! A page of the manual, taken apart.

use std::{fs, path::Path};

/// What a block of code may be: commands, a unit or another file, what a terminal shows.
const KINDS: [&str; 4] = ["sh", "ini", "yaml", "text"];

/// One page.
pub struct Page {
    /// From the root of the repository on.
    pub path: String,
    /// Its text without blocks of code.
    prose: String,
    /// Lines of blocks of code, each with the kind of its block.
    code: Vec<(String, String)>,
    /// The blocks of commands, whole.
    pub scripts: Vec<String>,
}

/// The commands with these words on the page at `path`, with others where the reader fills something in.
///
/// # Panics
/// If there are none, or several that differ.
pub fn script(path: &str, words: &str, others: &[(&str, &str)]) -> String {
    let mut found = Page::read(path).scripts;
    found.retain(|script| script.contains(words));
    found.dedup();
    assert_eq!(found.len(), 1, "{path}: which commands with {words:?}? {found:#?}");
    others.iter().fold(found.remove(0), |script, (from, to)| {
        assert!(script.contains(from), "{path}: {from:?} is not in\n{script}");
        script.replace(from, to)
    })
}

impl Page {
    /// Reads the page at `path`.
    ///
    /// # Panics
    /// If it cannot be read, or has a block of code of no known kind.
    pub fn read(path: &str) -> Self {
        let text = fs::read_to_string(path).expect(path);
        let mut page =
            Self { path: path.to_owned(), prose: String::new(), code: Vec::new(), scripts: Vec::new() };
        let mut kind: Option<String> = None;
        for line in text.lines() {
            match (line.trim_start().strip_prefix("```"), &kind) {
                (Some(_), Some(_)) => kind = None,
                (Some(new), None) => {
                    assert!(KINDS.contains(&new), "{path}: a block of code is one of {KINDS:?}, not {new:?}");
                    kind = Some(new.to_owned());
                    page.scripts.extend((new == "sh").then(String::new));
                }
                (None, Some(kind)) => {
                    page.code.push((kind.clone(), line.trim().to_owned()));
                    if let Some(script) = page.scripts.last_mut().filter(|_| kind == "sh") {
                        *script += &format!("{}\n", line.trim());
                    }
                }
                (None, None) => page.prose += &format!("{line}\n"),
            }
        }
        assert!(kind.is_none(), "{path}: a block of code has no end");
        page
    }

    /// The lines of all blocks of a kind. Of commands, what goes on in the next line is one, and
    /// the files that `cat <<EOF` writes are left out.
    pub fn blocks(&self, kind: &str) -> Vec<String> {
        let lines = self.code.iter().filter(|(own, _)| own == kind).map(|(_, line)| line.as_str());
        let mut found: Vec<String> = Vec::new();
        let (mut is_file, mut goes_on) = (false, false);
        for line in lines {
            if is_file {
                is_file = line != "EOF";
                continue;
            }
            let whole = line.trim_end_matches('\\');
            match found.last_mut().filter(|_| goes_on) {
                Some(last) => *last += whole,
                None => found.push(whole.to_owned()),
            }
            goes_on = line.ends_with('\\');
            is_file = line.contains("<<");
        }
        found
    }

    /// What stands between backticks.
    pub fn spans(&self) -> Vec<String> {
        let spans = self.prose.split('`').skip(1).step_by(2);
        spans.map(|span| span.replace('\n', " ")).collect()
    }

    /// The targets of all links.
    pub fn links(&self) -> Vec<String> {
        let rest = self.prose.split("](").skip(1);
        rest.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned()).collect()
    }

    /// The names of its headings in links, as GitHub makes them.
    fn anchors(&self) -> Vec<String> {
        let headings = self.prose.lines().filter(|line| line.starts_with('#'));
        let name = |heading: &str| {
            let text = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
        };
        headings.map(name).collect()
    }

    /// Whether a link of this page leads somewhere; those to other sites are not looked at.
    ///
    /// # Errors
    /// What is not there.
    pub fn follow(&self, link: &str, all: &[Self]) -> Result<(), String> {
        if link.contains("://") {
            return Ok(());
        }
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let folder = Path::new(&self.path).parent().unwrap_or(Path::new(""));
        let path = if file.is_empty() { self.path.clone() } else { plain(&folder.join(file)) };
        if !Path::new(&path).exists() {
            return Err(format!("there is no {path}"));
        }
        let page = all.iter().find(|page| page.path == path);
        let is_there =
            anchor.is_empty() || page.is_some_and(|page| page.anchors().iter().any(|a| a == anchor));
        if is_there { Ok(()) } else { Err(format!("{path} has no heading {anchor}")) }
    }
}

/// The path without `..`.
fn plain(path: &Path) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in path.iter().map(|part| part.to_string_lossy().into_owned()) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}
