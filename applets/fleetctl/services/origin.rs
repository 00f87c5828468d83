//! The checkout of a project's files, as Git reports it, and its comparison with what is deployed.

use std::path::Path;
use std::process::{Command, Stdio};

use proa_base::text::printable;
use proa_compose::Paths;
use proa_fleet_model::service::name::Name;
use proa_fleet_model::service::release::Release;
use proa_fleet_model::service::release::origin::{self, FileRole, Origin};
use proa_machine_client::Consent;

use super::{Error, Remote, confirm, releases};

/// Asks if `concern` finds a reason in the project's latest release, or with `may_go_on` only warns.
pub async fn check(
    remote: &Remote,
    project: &Name,
    may_go_on: bool,
    concern: impl FnOnce(&Release) -> Option<String>,
) -> Result<(), Error> {
    match releases::read(remote, project).await?.values().next_back().and_then(concern) {
        Some(reason) if may_go_on => eprintln!("WARNING: {}", printable(&reason)),
        Some(reason) => drop(confirm(remote, Consent::Ask, &[reason])?),
        None => {}
    }
    Ok(())
}

/// The output of a command, unless Git is missing or the directory is in no repository.
fn git(directory: &str, arguments: &str) -> Option<String> {
    let mut command = Command::new("git");
    command.args(["--no-optional-locks", "-C", directory]).args(arguments.split(' '));
    let output = command.stdin(Stdio::null()).output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn of(Paths { directory, compose_files, env_files }: &Paths) -> Origin {
    let git = |arguments| git(directory, arguments);
    let prefix = git("rev-parse --show-prefix").map(|it| it.trim_end_matches('/').to_owned());
    let depth = prefix.as_ref().map_or(0, |it| Path::new(it).components().count());
    let root = Path::new(directory).ancestors().nth(depth).unwrap_or(directory.as_ref());
    // The directories above the checkout differ between computers.
    let describe = |path: &str, role| match Path::new(path)
        .strip_prefix(directory)
        .or(Path::new(path).strip_prefix(root))
    {
        Ok(own) => (own.display().to_string(), role),
        Err(_) => (path.rsplit('/').next().unwrap_or_default().to_owned(), FileRole::Other),
    };
    let files = compose_files.iter().map(|it| describe(it, FileRole::Other));
    let files = Vec::from_iter(files.chain(env_files.iter().map(|it| describe(it, FileRole::OwnEnv))));
    let environment = origin::environment(files.iter().map(|(path, role)| (path.as_str(), *role)));
    let Some(prefix) = prefix else {
        return Origin { directory: directory.clone(), environment, ..Origin::default() };
    };
    let is_complete = git("rev-parse --is-shallow-repository").as_deref() == Some("false");
    let is_dirty = git("status --porcelain --untracked-files=no").is_some_and(|it| !it.is_empty());
    Origin {
        repository: git("remote get-url origin").and_then(|it| origin::normalize_remote(&it)),
        root_commit: is_complete.then(|| git("rev-list --max-parents=0 --first-parent HEAD")).flatten(),
        revision: git("rev-parse HEAD").map(|it| if is_dirty { format!("{it}-dirty") } else { it }),
        directory: prefix,
        environment,
    }
}
