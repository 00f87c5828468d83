//! Tests through the public interface, with files in memory. `tests/stacks` has whole projects.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod backup;
mod limits;
mod model;
mod mutation;
mod routes;
mod tenancy;
mod translation;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use proa_fleet_model::service::container::Permissions;
use serde_json::{Value, json};

use crate::files::{below, join};
use crate::{Diagnostic, FileKind, Files, Metadata, Options};

/// The value of `$SECRET`, which no message may contain.
const SECRET: &str = "hunter2";

/// A project in `/src/shop`.
struct Fixture {
    files: BTreeMap<String, Vec<u8>>,
    options: Options,
}

fn project(compose: impl AsRef<[u8]>) -> Fixture {
    let variables = [("HOME", "/home/me"), ("SET", "v"), ("EMPTY", ""), ("SECRET", SECRET)];
    let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let options = Options { working_directory: "/src/shop".to_owned(), environment, ..Options::default() };
    Fixture { files: BTreeMap::new(), options }.with("compose.yaml", compose)
}

/// A project whose service `web` has `keys` from line 4. The text after `\n\n` is not indented.
fn service(keys: &str) -> Fixture {
    let (keys, rest) = keys.split_once("\n\n").unwrap_or((keys, ""));
    project(format!("services:\n  web:\n    image: nginx\n    {}\n{rest}", keys.replace('\n', "\n    ")))
}

fn lines(diagnostics: &[Diagnostic]) -> String {
    let text = diagnostics.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    assert!(!text.contains(SECRET), "{text}");
    text
}

impl Fixture {
    fn with(mut self, path: &str, content: impl AsRef<[u8]>) -> Self {
        self.files.insert(join("/src/shop", path), content.as_ref().to_vec());
        self
    }

    fn model(&self) -> Value {
        crate::load(&self.options, self, &mut Vec::new()).unwrap().to_json()
    }

    /// The translated services and the warnings, or the errors.
    fn translate(&self) -> Result<(Value, String), String> {
        let mut warnings = Vec::new();
        let project = crate::load(&self.options, self, &mut warnings).map_err(|error| lines(&[error]))?;
        let translation = crate::translate(&project, self, &mut warnings).map_err(|errors| lines(&errors))?;
        let mut services = json!(translation.stack.services);
        for (name, build) in &translation.builds {
            services[name.as_str()]["build"] = format!("{build:?}").into();
        }
        Ok((services, lines(&warnings)))
    }

    #[track_caller]
    fn assert_refused(&self, want: &str) {
        let error = self.translate().expect_err(want);
        assert!(error.contains(want), "expected {want:?} in {error:?}");
    }
}

impl Files for Fixture {
    fn read(&self, path: &str, max_bytes: usize) -> io::Result<Vec<u8>> {
        let bytes = self.files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(bytes[..bytes.len().min(max_bytes)].to_vec())
    }

    fn metadata(&self, path: &str) -> io::Result<Metadata> {
        let (kind, mode) = match self.files.keys().find_map(|file| below(path, file)) {
            Some("") => (FileKind::Regular, 0o664),
            Some(_) => (FileKind::Directory, 0o775),
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        Ok(Metadata { kind, permissions: Permissions { uid: 1000, gid: 1000, mode } })
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let names: BTreeSet<_> =
            self.files.keys().filter_map(|file| below(path, file)?.split('/').next()).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn canonicalize(&self, path: &str) -> io::Result<String> {
        self.metadata(path).map(|_| path.to_owned())
    }
}
