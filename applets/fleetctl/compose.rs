//! Loads Compose projects from the local file system, and the commands `config` and `verify`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::{env, ffi::OsString, fs, path::Path, sync::OnceLock};

use argh::{ArgsInfo, FromArgs};
use proa_compose::{Build, Diagnostic, FileKind, Files, Metadata, Options, Paths, Project, STDIN};
use proa_fleet_model::service::{container::Permissions, name::Name, spec::Stack, submit};

use super::Error;

const STDIN_PATH: &str = "/dev/stdin";

/// Print the resolved model of a Compose project, without contacting the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "config")]
pub struct Config {
    /// print JSON instead of YAML
    #[argh(switch)]
    json: bool,
    /// only check the project
    #[argh(switch, short = 'q')]
    quiet: bool,
    /// print only the names of the services
    #[argh(switch)]
    services: bool,
    /// a Compose file; repeat to merge several
    #[argh(option, short = 'f')]
    file: Vec<String>,
    /// project name (default: the file's name key, or its directory's name)
    #[argh(option, short = 'p')]
    project_name: Option<String>,
    /// profile to activate; can be repeated
    #[argh(option)]
    profile: Vec<String>,
    /// file of variables to read instead of .env; can be repeated
    #[argh(option)]
    env_file: Vec<String>,
    /// the Compose files to merge, or a directory (default: compose.yaml and compose.override.yaml)
    #[argh(positional)]
    files: Vec<String>,
}

/// Check unit files or a Compose project for errors, without contacting the cluster.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "verify")]
pub struct Verify {
    /// a Compose file; repeat to merge several
    #[argh(option, short = 'f')]
    file: Vec<String>,
    /// project name (default: the file's name key, or its directory's name)
    #[argh(option, short = 'p')]
    project_name: Option<String>,
    /// profile to activate; can be repeated
    #[argh(option)]
    profile: Vec<String>,
    /// file of variables to read instead of .env; can be repeated
    #[argh(option)]
    env_file: Vec<String>,
    /// systemd unit files, Quadlet .container files, or the Compose files of one project
    #[argh(positional)]
    files: Vec<String>,
}

/// The options that select a Compose project.
#[derive(Clone, Default)]
pub struct Selection {
    /// Files in merge order, directories, or `-`. Empty for Compose's default search.
    pub files: Vec<String>,
    /// Overrides the project name.
    pub project: Option<String>,
    /// The active profiles.
    pub profiles: Vec<String>,
    /// Files to read instead of `.env`.
    pub env_files: Vec<String>,
}

impl Selection {
    /// Adds the options that follow the command to those before it.
    pub fn with(
        &self,
        files: Vec<String>,
        project: &Option<String>,
        profiles: &[String],
        env_files: &[String],
    ) -> Self {
        Self {
            files: [self.files.clone(), files].concat(),
            project: project.clone().or(self.project.clone()),
            profiles: [&self.profiles, profiles].concat(),
            env_files: [&self.env_files, env_files].concat(),
        }
    }

    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        self.files.is_empty()
            && self.project.is_none()
            && self.profiles.is_empty()
            && self.env_files.is_empty()
    }
}

/// A translated project.
pub struct Loaded {
    /// The active services.
    pub stack: Stack,
    /// The services that profiles disable.
    pub inactive: Vec<Name>,
    /// The `build` sections.
    pub builds: BTreeMap<Name, Build>,
    /// The paths that it was read from, unless it is a unit file.
    pub paths: Option<Paths>,
}

impl Loaded {
    /// The cluster-wide name of one of the project's services, from either of its names.
    pub fn service(&self, word: &str) -> Result<Name, String> {
        let names = [format!("{}-{word}", self.stack.name), word.to_owned()];
        let found =
            names.iter().filter_map(|it| it.parse().ok()).find(|it| self.stack.services.contains_key(it));
        found.ok_or_else(|| {
            let known =
                self.stack.services.keys().map(|it| &it.as_str()[self.stack.name.as_str().len() + 1..]);
            format!(
                "the project {} has no service {word:?}; expected one of {}",
                self.stack.name,
                Vec::from_iter(known).join(", ")
            )
        })
    }

    /// [`Self::service`] for each word.
    pub fn services(&self, words: &[String]) -> Result<Vec<Name>, String> {
        words.iter().map(|it| self.service(it)).collect()
    }

    /// These services with their direct and indirect dependencies.
    pub fn with_dependencies(&self, mut queue: Vec<Name>) -> BTreeSet<Name> {
        let mut found = BTreeSet::new();
        while let Some(name) = queue.pop() {
            if let Some(service) = self.stack.services.get(&name).filter(|_| found.insert(name.clone())) {
                queue.extend(service.spec.depends_on.keys().cloned());
            }
        }
        found
    }

    /// Leaves all other services as they are in the cluster.
    pub fn retain(&mut self, names: &BTreeSet<Name>) {
        self.inactive.extend(self.stack.services.keys().filter(|it| !names.contains(it)).cloned());
        self.stack.services.retain(|name, _| names.contains(name));
    }
}

/// Replaces `-` in the arguments of a command that reads Compose files, because argh takes it for a flag.
pub fn with_stdin_path<'a>(command: Option<&str>, words: Vec<&'a str>) -> Vec<&'a str> {
    let reads_compose = matches!(command, Some("config" | "down" | "up" | "verify"));
    // Before any other command, it can only be the value of `-f`.
    let end = if reads_compose {
        words.len()
    } else {
        words.iter().position(|it| Some(*it) == command).unwrap_or(0)
    };
    words
        .into_iter()
        .enumerate()
        .map(|(index, word)| if index < end && word == STDIN { STDIN_PATH } else { word })
        .collect()
}

/// Whether a command-line argument refers to a Compose project.
pub fn is_compose(argument: &str) -> bool {
    let name = argument.to_ascii_lowercase();
    [STDIN, STDIN_PATH].contains(&argument)
        || name.ends_with(".yml")
        || name.ends_with(".yaml")
        || Path::new(argument).is_dir()
}

/// Reads and translates a project, and prints its warnings. The error has one line per problem.
/// The profiles of the `named` services are activated.
pub fn stack(selection: &Selection, named: &[String]) -> Result<Loaded, String> {
    let mut project = load(selection)?;
    let profiles = Vec::from_iter(named.iter().filter_map(|it| project.profile_of(it)));
    if !profiles.is_empty() {
        let options = options(&selection.with(Vec::new(), &None, &profiles, &[]))?;
        project =
            proa_compose::load(&options, &LocalFiles, &mut Vec::new()).map_err(|error| error.to_string())?;
    }
    match printing_warnings(|warnings| proa_compose::translate(&project, &LocalFiles, warnings)) {
        Ok(translation) => {
            submit::validate(&translation.stack).map_err(|error| error.message)?;
            Ok(Loaded {
                paths: Some(project.paths),
                stack: translation.stack,
                inactive: translation.inactive,
                builds: translation.builds,
            })
        }
        Err(errors) => Err(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")),
    }
}

/// The project's name. Its services need not be valid.
pub fn project_name(selection: &Selection) -> Result<Name, String> {
    proa_compose::project_name(&options(selection)?, &LocalFiles).map_err(|error| error.to_string())
}

/// The project's paths, if it has a file.
pub fn project_paths(selection: &Selection) -> Option<Paths> {
    proa_compose::project_paths(&options(selection).ok()?, &LocalFiles).ok()
}

/// Runs `fleetctl config`.
pub fn config(outer: &Selection, args: &Config) -> Result<(), Error> {
    let selection =
        outer.with([&args.file[..], &args.files].concat(), &args.project_name, &args.profile, &args.env_file);
    let project = load(&selection).map_err(Error::Compose)?;
    if args.quiet || args.services {
        let model = project.to_json();
        let names = model["services"].as_object().into_iter().flatten().filter(|_| !args.quiet);
        names.for_each(|(name, _)| println!("{name}"));
        return Ok(());
    }
    let text = if args.json { format!("{:#}", project.to_json()) } else { project.to_yaml() };
    println!("{}", proa_base::text::printable_lines(&text));
    Ok(())
}

/// Runs `fleetctl verify`.
pub fn verify(outer: &Selection, args: &Verify) -> Result<(), Vec<Error>> {
    // `verify web` means web.service, even next to a directory named web.
    let is_project = |it: &String| is_compose(it) && !Path::new(&format!("{it}.service")).exists();
    let (files, units): (Vec<_>, Vec<_>) = args.files.iter().cloned().partition(is_project);
    let selection =
        outer.with([&args.file[..], &files].concat(), &args.project_name, &args.profile, &args.env_file);
    let mut errors = Vec::new();
    if !units.is_empty() {
        errors = super::units::verify(&units).err().unwrap_or_default();
    }
    if units.is_empty() || !selection.files.is_empty() {
        match stack(&selection, &[]) {
            Ok(Loaded { stack, inactive, .. }) => {
                println!("Project {} is valid", stack.name);
                for name in inactive {
                    println!("Service {name} was skipped: its profile is not active");
                }
            }
            Err(message) => errors.extend(message.lines().map(|line| Error::Compose(line.to_owned()))),
        }
    } else if selection.project.is_some() || !selection.profiles.is_empty() || !selection.env_files.is_empty()
    {
        errors.push(Error::Compose(
            "--project-name, --profile and --env-file require a Compose file".to_owned(),
        ));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn load(selection: &Selection) -> Result<Project, String> {
    let options = options(selection)?;
    printing_warnings(|warnings| proa_compose::load(&options, &LocalFiles, warnings))
        .map_err(|error| error.to_string())
}

fn printing_warnings<T>(step: impl FnOnce(&mut Vec<Diagnostic>) -> T) -> T {
    let mut warnings = Vec::new();
    let result = step(&mut warnings);
    for warning in warnings {
        eprintln!("WARNING: {warning}");
    }
    result
}

fn options(selection: &Selection) -> Result<Options, String> {
    let physical =
        env::current_dir().map_err(|error| format!("cannot determine the working directory: {error}"))?;
    // The project is named after the directory as the shell shows it, which may be a symbolic link.
    let logical = env::var("PWD")
        .ok()
        .filter(|it| it.starts_with('/') && fs::canonicalize(it).is_ok_and(|it| it == physical));
    let variables = env::vars_os().filter_map(|(name, value)| utf8(name).ok().zip(utf8(value).ok()));
    Ok(Options {
        working_directory: logical.unwrap_or_else(|| physical.to_string_lossy().into_owned()),
        environment: variables.collect(),
        files: selection
            .files
            .iter()
            .map(|it| if it == STDIN_PATH { STDIN } else { it }.to_owned())
            .collect(),
        project: selection.project.clone(),
        profiles: selection.profiles.clone(),
        env_files: selection.env_files.clone(),
    })
}

fn utf8(name: OsString) -> io::Result<String> {
    name.into_string().map_err(|name| io::Error::other(format!("the name {name:?} is not valid UTF-8")))
}

struct LocalFiles;

impl Files for LocalFiles {
    fn read(&self, path: &str, max_bytes: usize) -> io::Result<Vec<u8>> {
        /// Standard input is kept, because a command may ask for the name and then for the services.
        static INPUT: OnceLock<Vec<u8>> = OnceLock::new();
        let mut bytes = Vec::new();
        if path != STDIN {
            fs::File::open(path)?.take(max_bytes as u64).read_to_end(&mut bytes)?;
            return Ok(bytes);
        }
        if INPUT.get().is_none() {
            io::stdin().take(max_bytes as u64).read_to_end(&mut bytes)?;
        }
        Ok(INPUT.get_or_init(|| bytes).clone())
    }

    fn metadata(&self, path: &str) -> io::Result<Metadata> {
        let metadata = fs::metadata(path)?;
        let kind = match (metadata.is_file(), metadata.is_dir()) {
            (true, _) => FileKind::Regular,
            (_, true) => FileKind::Directory,
            _ => FileKind::Special,
        };
        let permissions =
            Permissions { uid: metadata.uid(), gid: metadata.gid(), mode: metadata.mode() & 0o777 };
        Ok(Metadata { kind, permissions })
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        fs::read_dir(path)?.map(|entry| utf8(entry?.file_name())).collect()
    }

    fn canonicalize(&self, path: &str) -> io::Result<String> {
        utf8(fs::canonicalize(path)?.into())
    }
}
