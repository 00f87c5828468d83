//! What the user's words for units mean: names, patterns, and files to submit.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use proa_base::text;
use proa_fleet_model::{
    api::{Unit, check_file},
    glob::{BadGlob, Glob},
    quadlet::check_ending,
    remarks::remarks,
    service::{from_unit, unit_usage::timer_warning},
    unit_file::UnitFile,
    unit_name::{BadUnitName, UnitName, with_default_type},
};

/// Why a word stands for nothing.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is no name of a unit.
    #[error("invalid unit name {word:?}: {source}")]
    Name {
        /// As the user wrote it.
        word: String,
        /// Why not.
        #[source]
        source: BadUnitName,
    },
    /// It is a pattern that cannot be read.
    #[error("bad pattern {word:?}: {text}")]
    Pattern {
        /// As the user wrote it.
        word: String,
        /// Why not.
        text: String,
    },
    /// The file is there and cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The file is no unit file.
    #[error("{}: {text}", path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong, where, and what would be right.
        text: String,
    },
}

/// Whether a word names units by a pattern.
pub fn is_pattern(word: &str) -> bool {
    word.contains(['*', '?', '['])
}

/// The name that a word stands for: its last path component, a service unless it says otherwise.
///
/// # Errors
/// When that is no name of a unit.
pub fn name(word: &str) -> Result<UnitName, Error> {
    let last = Path::new(word).file_name().and_then(|name| name.to_str()).unwrap_or(word);
    with_default_type(last).parse().map_err(|source| Error::Name { word: word.to_owned(), source })
}

/// The names of existing units that a pattern matches, in their order.
///
/// # Errors
/// When the pattern cannot be read.
pub fn matching(pattern: &str, units: &[Unit]) -> Result<Vec<UnitName>, Error> {
    let bad = |error: BadGlob| Error::Pattern { word: pattern.to_owned(), text: error.to_string() };
    let glob = Glob::new(&with_default_type(pattern)).map_err(bad)?;
    let names = units.iter().map(|unit| unit.name.as_str()).filter(|name| glob.matches(name));
    Ok(names.filter_map(|name| name.parse().ok()).collect())
}

/// A unit file on disk.
#[derive(Debug)]
pub struct OnDisk {
    /// What is in it.
    pub file: UnitFile,
    /// Whether it is the template's, and not the instance's own.
    pub is_template: bool,
}

/// The unit file on disk for a word: the path itself, with its type added, or for an instance its
/// template's file in the same folder, `.container` files for a word that ends so. `None` when there is no such file.
///
/// # Errors
/// When there is a file that cannot be read, or that is no unit file.
pub fn on_disk(word: &str, unit: &UnitName) -> Result<Option<OnDisk>, Error> {
    let folder = Path::new(word).parent().unwrap_or(Path::new(""));
    let is_container = word.ends_with(".container");
    let file = |unit: &UnitName| {
        let name = if is_container { format!("{}.container", unit.stem()) } else { unit.to_string() };
        folder.join(name)
    };
    let own = [PathBuf::from(word), file(unit)].map(|path| (path, false));
    let template = unit.template().map(|template| (file(&template), true));
    for (path, is_template) in own.into_iter().chain(template) {
        match fs::read(&path) {
            Ok(bytes) => {
                return parse(path, &bytes, unit).map(|file| Some(OnDisk { file, is_template }));
            }
            // A folder beside `web.service` may be called `web`.
            Err(error) if error.kind() == io::ErrorKind::NotFound || path.is_dir() => {}
            Err(source) => return Err(Error::File { path, source }),
        }
    }
    Ok(None)
}

/// Reads unit files and says what is wrong with them.
///
/// # Errors
/// For each that cannot be given to the cluster.
pub fn verify(words: &[String]) -> Result<(), Vec<super::Error>> {
    let check = |word: &String| -> Result<(), super::Error> {
        let name = name(word)?;
        match on_disk(word, &name)? {
            Some(OnDisk { file, .. }) => {
                if file.options().iter().any(|option| from_unit::OPTIONS.contains(&option.name.as_str())) {
                    from_unit::stack(&name, &file)
                        .map_err(|text| Error::Content { path: word.into(), text })?;
                }
                println!("Unit {name} is valid");
                Ok(())
            }
            None => Err(Error::File { path: word.into(), source: io::ErrorKind::NotFound.into() }.into()),
        }
    };
    let errors: Vec<super::Error> = words.iter().filter_map(|word| check(word).err()).collect();
    match errors.is_empty() {
        true if words.is_empty() => Err(vec![super::Error::NoUnits]),
        true => Ok(()),
        false => Err(errors),
    }
}

fn parse(path: PathBuf, bytes: &[u8], unit: &UnitName) -> Result<UnitFile, Error> {
    let content = |text: String| Error::Content { path: path.clone(), text };
    let text = text::decode(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].iter().filter(|byte| **byte == b'\n').count() + 1;
        content(format!("line {line}: not valid UTF-8; unit files must be text"))
    })?;
    for remark in remarks(&text) {
        eprintln!("WARNING: {}", proa_base::text::printable(&format!("{}: {remark}", path.display())));
    }
    let file = UnitFile::parse(&text);
    let ending = path.extension().and_then(|ending| ending.to_str()).unwrap_or_default();
    check_ending(ending, unit, file.as_ref().ok()).map_err(|text| content(text.to_owned()))?;
    let file = file.map_err(|error| content(error.to_string()))?;
    check_file(unit, &file).map_err(|error| content(error.message))?;
    if let Some(warning) = timer_warning(unit, &file) {
        eprintln!("WARNING: {}", text::printable(&format!("{}: {warning}", path.display())));
    }
    Ok(file)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn words_are_names_paths_or_patterns() {
        for (word, want) in
            [("hello", "hello.service"), ("units/hello.timer", "hello.timer"), ("./web@1", "web@1.service")]
        {
            assert_eq!(name(word).unwrap().as_str(), want, "{word}");
        }
        assert!(name("a b").is_err());
        assert!(is_pattern("web*") && is_pattern("a?.service") && !is_pattern("web@1.service"));
    }

    #[test]
    fn patterns_match_existing_units() {
        let unit = |name: &str| Unit { name: name.into(), ..Unit::default() };
        let units = [unit("web@1.service"), unit("web@2.service"), unit("web.timer")];
        let names = |pattern: &str| -> Vec<String> {
            matching(pattern, &units).unwrap().iter().map(ToString::to_string).collect()
        };
        assert_eq!(names("web*"), ["web@1.service", "web@2.service"]);
        assert_eq!(names("*.timer"), ["web.timer"]);
        assert!(names("db*").is_empty());
    }

    #[test]
    fn files_are_found_by_name_type_and_template() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(root.path().join(name), text).unwrap();
        write("a.service", "[Service]\nExecStart=/bin/a\n");
        write("web@.service", "[Service]\nExecStart=/bin/web\n");
        write("bad.service", "[Service]\nExecStart\n");
        write("box@.container", "[Container]\nImage=box\n");
        write("data.volume", "[Volume]\n");
        write("empty.container", "[Service]\nExecStart=/bin/a\n");
        write("odd.service", "[Service]\nExecStart=/bin/a\n[X-Fleet]\nMachineMetadata=x\n");
        let find = |word: &str| {
            let word = root.path().join(word).display().to_string();
            on_disk(&word, &name(&word).unwrap())
        };
        for (word, want) in
            [("a", "/bin/a"), ("a.service", "/bin/a"), ("web@7", "/bin/web"), ("box@7.container", "box")]
        {
            let found = find(word).unwrap().unwrap();
            assert_eq!(found.file.options()[0].value, want, "{word}");
            assert_eq!(found.is_template, word.contains('@'), "{word}");
        }
        assert!(find("none").unwrap().is_none() && find("box@7").unwrap().is_none());
        for (word, want) in [
            ("data.volume", "data.volume: .container is the only supported Quadlet file type"),
            (
                "empty.container",
                "empty.container: a .container file must have a [Container] section with Image=",
            ),
        ] {
            let error = find(word).unwrap_err().to_string();
            assert!(error.contains(want), "{error}");
        }
        let error = find("bad").unwrap_err().to_string();
        assert!(error.contains("bad.service: line 2: "), "{error}");
        let error = find("odd").unwrap_err().to_string();
        assert!(error.contains("MachineMetadata \"x\" is not of the form key=value"), "{error}");
    }
}
