//! Selection of a project's files, environment, name and profiles.

use std::collections::BTreeMap;

use proa_fleet_model::service::name::Name;

use crate::diagnostic::{Diagnostic, Position, Result};
use crate::files::{FileKind, Files, Reader, STDIN, clean, join, parent};
use crate::interpolate::{self, Environment};
use crate::node::Node;
use crate::{dotenv, yaml};

/// The default names of a Compose file, in the order of precedence.
pub const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The command-line options and process state that select a project.
#[derive(Clone, Default)]
pub struct Options {
    /// The absolute path against which the other paths resolve.
    pub working_directory: String,
    /// The process environment.
    pub environment: BTreeMap<String, String>,
    /// Compose files in merge order, directories to search, or [`STDIN`]. Empty for the default search.
    pub files: Vec<String>,
    /// Overrides the project name.
    pub project: Option<String>,
    /// The active profiles; `*` activates all.
    pub profiles: Vec<String>,
    /// Files to read in place of `.env`.
    pub env_files: Vec<String>,
}

/// A project whose documents are parsed but not yet interpreted.
pub(crate) struct Discovered {
    pub name: Name,
    pub directory: String,
    pub environment: Environment,
    pub profiles: Vec<String>,
    pub documents: Vec<Node>,
    pub paths: Paths,
}

/// The directory and the files that select a project.
#[derive(Clone)]
pub struct Paths {
    /// The directory of its first file.
    pub directory: String,
    /// Its Compose files, without the included ones.
    pub compose_files: Vec<String>,
    /// The files that replace `.env`.
    pub env_files: Vec<String>,
}

/// The project's name. Unlike [`crate::load`], this works without the variables and files that services need.
///
/// # Errors
/// If the name is invalid, or depends on a file that cannot be parsed.
pub fn project_name(options: &Options, files: &dyn Files) -> Result<Name> {
    match explicit_name(options, &options.environment) {
        Some(name) => name,
        None => Ok(discover(options, &mut Reader::new(files, &options.working_directory))?.name),
    }
}

/// The project's paths. Like its name, they do not depend on what services need.
///
/// # Errors
/// If there is no file, or it cannot be parsed.
pub fn project_paths(options: &Options, files: &dyn Files) -> Result<Paths> {
    Ok(discover(options, &mut Reader::new(files, &options.working_directory))?.paths)
}

pub(crate) fn discover(options: &Options, reader: &mut Reader) -> Result<Discovered> {
    let mut environment = options.environment.clone();
    environment.entry("PWD".to_owned()).or_insert_with(|| options.working_directory.clone());
    let env_files = or_variable(&options.env_files, &environment, "COMPOSE_ENV_FILES", ",");
    let env_files: Vec<_> = env_files.iter().map(|path| join(&options.working_directory, path)).collect();
    add_env_files(&mut environment, &env_files, &Position::default(), reader)?;
    let is_disabled = environment
        .get("COMPOSE_DISABLE_ENV_FILE")
        .is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"));
    let uses_dotenv = env_files.is_empty() && !is_disabled;

    let mut paths = Vec::new();
    for file in options.files.iter().map(String::as_str).chain(options.files.is_empty().then_some(".")) {
        let path =
            if file == STDIN { file.to_owned() } else { clean(&join(&options.working_directory, file)) };
        if file == STDIN || reader.kind(&path) != Some(FileKind::Directory) {
            paths.push(path);
            continue;
        }
        // `.env` can set COMPOSE_FILE.
        if uses_dotenv {
            add_dotenv(&mut environment, &path, reader)?;
        }
        let levels = if options.files.is_empty() { usize::MAX } else { 1 };
        paths.extend(search(&path, levels, &environment, reader)?);
    }
    let first = paths.iter().find(|path| *path != STDIN);
    let directory = first.map_or_else(|| options.working_directory.clone(), |path| parent(path));
    if uses_dotenv {
        add_dotenv(&mut environment, &directory, reader)?;
    }
    let documents = read_documents(&paths, &Position::default(), reader)?;
    let name = explicit_name(options, &environment)
        .unwrap_or_else(|| derived_name(&documents, &directory, &environment, reader))?;
    environment.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_string());
    let profiles = or_variable(&options.profiles, &environment, "COMPOSE_PROFILES", ",");
    let paths = Paths { directory: directory.clone(), compose_files: paths, env_files };
    Ok(Discovered { name, directory, environment, profiles, documents, paths })
}

fn error(message: String) -> Diagnostic {
    Position::default().diagnostic(message)
}

/// The values of an option, or else those of its variable.
fn or_variable(values: &[String], environment: &Environment, name: &str, separator: &str) -> Vec<String> {
    match environment.get(name).filter(|_| values.is_empty()) {
        Some(list) => {
            list.split(separator).map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect()
        }
        None => values.to_vec(),
    }
}

/// The default files in the nearest of `levels` directories from `start` upwards.
fn search(start: &str, levels: usize, environment: &Environment, reader: &mut Reader) -> Result<Vec<String>> {
    let separator = environment.get("COMPOSE_PATH_SEPARATOR").filter(|it| !it.is_empty());
    let listed = or_variable(&[], environment, "COMPOSE_FILE", separator.map_or(":", String::as_str));
    if !listed.is_empty() {
        return Ok(listed.iter().map(|path| join(start, path)).collect());
    }
    let mut first_of = |directory: &str, names: [&str; 4]| {
        let paths = names.iter().map(|name| join(directory, name));
        let found: Vec<_> = paths.filter(|path| reader.kind(path).is_some()).collect();
        if let [used, ignored, ..] = &found[..] {
            reader.report.warn(&Position::default(), format!("using {used} and ignoring {ignored}"));
        }
        found.into_iter().next()
    };
    let ancestors = std::iter::successors(Some(start.to_owned()), |it| (it != "/").then(|| parent(it)));
    for directory in ancestors.take(levels) {
        if let Some(file) = first_of(&directory, FILE_NAMES) {
            return Ok([file].into_iter().chain(first_of(&directory, OVERRIDE_NAMES)).collect());
        }
    }
    Err(error(format!("no Compose file found in {start}; expected one of {}", FILE_NAMES.join(", "))))
}

pub(crate) fn read_documents(
    paths: &[String],
    reference: &Position,
    reader: &mut Reader,
) -> Result<Vec<Node>> {
    let mut all = Vec::new();
    for path in paths {
        if !path.starts_with('/') && path != STDIN {
            return Err(reference
                .diagnostic("expected the path of a local file; download remote Compose files first"));
        }
        let source = reader.read("Compose file", path, reference)?;
        let documents = yaml::parse(&source, &mut reader.report)?;
        all.extend(documents.into_iter().filter(|document| !document.is_null()));
        if all.is_empty() {
            return Err(source.start.diagnostic("the Compose file is empty"));
        }
    }
    match all.iter().find(|document| document.as_map().is_none()) {
        Some(document) => Err(document.diagnostic("expected a mapping with a services key at the top level")),
        None => Ok(all),
    }
}

/// Adds the variables of a directory's `.env`, if it has one.
pub(crate) fn add_dotenv(environment: &mut Environment, directory: &str, reader: &mut Reader) -> Result<()> {
    let path = join(directory, ".env");
    match reader.kind(&path) {
        None | Some(FileKind::Directory) => Ok(()),
        Some(_) => add_env_files(environment, &[path], &Position::default(), reader),
    }
}

/// Adds the variables that are not set yet. Among the files, the last one wins.
pub(crate) fn add_env_files(
    environment: &mut Environment,
    paths: &[String],
    reference: &Position,
    reader: &mut Reader,
) -> Result<()> {
    let mut variables = Environment::new();
    for path in paths {
        let source = reader.read("env file", path, reference)?;
        dotenv::parse(&source, &[environment], &mut variables, &mut reader.report)?;
    }
    variables.append(environment);
    *environment = variables;
    Ok(())
}

fn normalize(name: &str) -> String {
    let kept = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_', "");
    kept.trim_start_matches(['-', '_']).to_owned()
}

fn explicit_name(options: &Options, environment: &Environment) -> Option<Result<Name>> {
    let name =
        options.project.as_ref().or(environment.get("COMPOSE_PROJECT_NAME").filter(|it| !it.is_empty()))?;
    Some(match normalize(name) == *name {
        true => name.parse().map_err(|cause| error(format!("project name: {cause}"))),
        false => Err(error(format!(
            "invalid project name {name:?}: expected lowercase letters, digits, '-' and '_', starting with a letter or digit"
        ))),
    })
}

fn derived_name(
    documents: &[Node],
    directory: &str,
    environment: &Environment,
    reader: &mut Reader,
) -> Result<Name> {
    let mut name = String::new();
    if let Some(node) = documents.iter().rev().find_map(|document| document.nonzero("name")) {
        name = normalize(&interpolate::text(&node.string(), &[environment], &node.at, &mut reader.report)?);
    }
    if name.is_empty() {
        name = normalize(directory.rsplit('/').next().unwrap_or_default());
    }
    name.parse().map_err(|_| {
        error(format!("cannot derive a valid project name in {directory}; specify --project-name"))
    })
}
