//! The rules of `.dockerignore`. Source: Docker's manual, "Build context".

use std::collections::BTreeSet;

use proa_fleet_model::glob::Glob;

use crate::files::clean;

/// Real files have a few hundred. Each is compared with each name in the context.
const MAX_PATTERNS: usize = 2_000;

enum Segment {
    /// `**`: any number of directories.
    Any,
    Name(Glob),
}

struct Pattern {
    segments: Vec<Segment>,
    is_exception: bool,
}

/// A parsed file.
#[derive(Default)]
pub struct Rules(Vec<Pattern>);

/// The progress of all patterns at one path.
#[derive(Clone, Default)]
pub struct Cursor {
    /// The patterns that can still match below the path, each with its next segment.
    open: BTreeSet<(usize, usize)>,
    /// The last pattern that matches the path or one of its parents.
    last_match: Option<usize>,
}

impl Rules {
    /// Parses a file.
    ///
    /// # Errors
    /// The line and its problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut patterns = Vec::new();
        for (number, line) in
            (1..).zip(text.lines()).filter(|(_, it)| !it.starts_with('#') && !it.trim().is_empty())
        {
            let (path, is_exception) =
                line.trim().strip_prefix('!').map_or((line.trim(), false), |rest| (rest.trim(), true));
            let mut segments = Vec::new();
            for name in clean(path).trim_start_matches('/').split('/') {
                if name.starts_with("**") {
                    segments.push(Segment::Any);
                }
                if name != "**" {
                    let glob = Glob::new(&name.replace("[!", "[\\!"))
                        .map_err(|error| format!("line {number}: {error}"))?;
                    segments.push(Segment::Name(glob));
                }
            }
            // `a/**` has the content of `a`, but not `a` itself.
            if matches!(segments.last(), Some(Segment::Any)) {
                segments.push(Segment::Name(Glob::new("*").expect("it is valid")));
            }
            patterns.push(Pattern { segments, is_exception });
        }
        if patterns.len() > MAX_PATTERNS {
            return Err(format!("it has {} patterns; at most {MAX_PATTERNS} are allowed", patterns.len()));
        }
        Ok(Self(patterns))
    }

    /// The cursor of the context's directory.
    pub fn root(&self) -> Cursor {
        Cursor { open: (0..self.0.len()).map(|index| (index, 0)).collect(), last_match: None }
    }

    /// The cursor of an entry in the directory at `parent`.
    pub fn enter(&self, parent: &Cursor, name: &str) -> Cursor {
        let mut cursor = Cursor { open: BTreeSet::new(), last_match: parent.last_match };
        for &(index, first) in &parent.open {
            let segments = &self.0[index].segments;
            for (position, segment) in segments.iter().enumerate().skip(first) {
                match segment {
                    Segment::Any => drop(cursor.open.insert((index, position))),
                    Segment::Name(glob) if !glob.matches(name) => break,
                    Segment::Name(_) if position + 1 == segments.len() => {
                        cursor.last_match = cursor.last_match.max(Some(index))
                    }
                    Segment::Name(_) => {
                        cursor.open.insert((index, position + 1));
                        break;
                    }
                }
            }
        }
        cursor
    }

    /// Whether the path is left out. The last pattern that matches decides.
    pub fn excludes(&self, cursor: &Cursor) -> bool {
        cursor.last_match.is_some_and(|index| !self.0[index].is_exception)
    }

    /// Whether everything below the path is left out too, so that it need not be read.
    pub fn excludes_all(&self, cursor: &Cursor) -> bool {
        self.excludes(cursor)
            && !cursor
                .open
                .iter()
                .any(|(index, _)| self.0[*index].is_exception && Some(*index) > cursor.last_match)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_docker() {
        #[rustfmt::skip]
        let cases = [
            // The patterns, the paths that they exclude, and those that they do not.
            ("*.md",                        "a.md .md",             "d/a.md"),
            ("*/temp*",                     "d/temp1 d/temp/a",     "temp d/e/temp"),
            ("**/*.go",                     "a.go d/e/a.go",        "a.goo"),
            ("**.log",                      "a.log d/a.log",        "log"),
            ("/a/../b/\r\n ./c ",           "b b/x c",              "a d/b"),
            ("a/**",                        "a/b a/b/c",            "a"),
            ("a/**/z",                      "a/z a/b/c/z/x",        "z a/b"),
            ("*.md\n!README*\nREADME-x.md", "a.md README-x.md",     "README.md"),
            ("*\n!src/keep",                "a src src/other",      "src/keep src/keep/a"),
            ("# a\n.\nf[0-9]\n[^a]x",       "f1 bx",                "a fy ax"),
        ];
        for (text, excluded, included) in cases {
            let rules = Rules::parse(text).unwrap();
            for (paths, want) in [(excluded, true), (included, false)] {
                for path in paths.split(' ') {
                    let cursor = path.split('/').fold(rules.root(), |parent, name| {
                        assert!(want || !rules.excludes_all(&parent), "{text:?} would not reach {path}");
                        rules.enter(&parent, name)
                    });
                    assert_eq!(rules.excludes(&cursor), want, "{text:?}: {path}");
                }
            }
        }
        assert!(Rules::parse("a\n[b").err().unwrap().starts_with("line 2"));
    }
}
