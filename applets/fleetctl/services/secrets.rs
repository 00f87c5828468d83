//! `fleetctl secret`. Values are never command-line arguments.

use std::{
    fs::File,
    io::{IsTerminal, Read, stdin},
};

use argh::{ArgsInfo, FromArgs};
use http::Method;
use proa_fleet_model::service::{
    container::SecretBytes,
    name::Name,
    status::SecretStatus,
    submit::{MAX_SECRET_BYTES, Report},
    tenancy::secrets::{describe, project_of, qualify},
};

use super::{Error, Remote, Selection, change, lists, message, progress, request};

/// Manage the encrypted secrets of the cluster, or of the project that -p names.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "secret")]
pub struct Secret {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
enum Command {
    Set(Set),
    List(List),
    Remove(Remove),
}

/// Create or change a secret. The services and units that use it are restarted one replica at a time.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "set")]
struct Set {
    /// do not wait until the services are updated
    #[argh(switch)]
    no_block: bool,
    /// name of the secret
    #[argh(positional)]
    name: Name,
    /// file with the value (default: standard input)
    #[argh(positional)]
    file: Option<String>,
}

/// List the secrets and registry logins, without their values.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "list")]
struct List {
    /// omit the header line
    #[argh(switch)]
    no_legend: bool,
    /// print a JSON array
    #[argh(switch)]
    json: bool,
}

/// Remove a secret that is not in use.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "remove")]
struct Remove {
    /// name of the secret
    #[argh(positional)]
    name: Name,
}

/// Runs `fleetctl secret`.
pub async fn run(remote: &Remote, selection: &Selection, args: &Secret) -> Result<u8, Error> {
    // The working directory never selects a project here.
    let project = selection.project.as_deref();
    if let Some(invalid) = project.filter(|it| !proa_base::projects::is_name(it)) {
        return Err(message(format!(
            "invalid project {invalid:?}: expected lowercase letters, digits, '-' and '_'"
        )));
    }
    let stored = |name: &Name| project.map_or(Ok(name.clone()), |it| qualify(name, it).map_err(message));
    let scope = project.map(|it| format!(" in the project {it}")).unwrap_or_default();
    match &args.command {
        Command::Set(Set { no_block, name, file }) => {
            let report = set(remote, &stored(name)?, read_value(file.as_deref(), "Value: ")?).await?;
            println!("Stored secret {name}{scope}");
            if !no_block && !report.changes.is_empty() {
                return progress::wait(remote, None, &report, None).await;
            }
        }
        &Command::List(List { no_legend, json }) => {
            let mut secrets: Vec<SecretStatus> = request(remote, Method::GET, "secrets", None).await?;
            secrets.retain(|it| project.zip(project_of(&it.name)).is_none_or(|(wanted, own)| wanted == own));
            lists::print(lists::Format { json, no_legend }, ["SECRET", "UPDATED", "USERS"], &secrets, |it| {
                [describe(&it.name), it.updated.clone(), it.users.join(",")]
            });
        }
        Command::Remove(Remove { name }) => {
            let (shown, name) = (name, stored(name)?);
            let owners = [
                (proa_admin_model::alerts::SECRET, "alert"),
                (proa_fleet_model::service::backup::TARGET_SECRET, "backup target"),
            ];
            if let Some((_, command)) = owners.iter().find(|(secret, _)| name.as_str() == *secret) {
                return Err(message(format!(
                    "the cluster uses the secret {name}; run proactl {command} remove"
                )));
            }
            change(remote, Method::DELETE, &format!("secrets/{name}"), None).await?;
            println!("Removed secret {shown}{scope}");
        }
    }
    Ok(0)
}

pub async fn set(remote: &Remote, name: &Name, value: Vec<u8>) -> Result<Report, Error> {
    let body = serde_json::to_vec(&SecretBytes(value)).expect("it is a string");
    change(remote, Method::PUT, &format!("secrets/{name}"), Some(body)).await
}

pub fn read_value(file: Option<&str>, prompt: &str) -> Result<Vec<u8>, Error> {
    let (mut value, limit) = (Vec::new(), MAX_SECRET_BYTES as u64 + 1);
    let read = match file {
        Some(path) => File::open(path).and_then(|file| file.take(limit).read_to_end(&mut value)).map(drop),
        None if stdin().is_terminal() => {
            crate::etcdctl::terminal::read_hidden(prompt).map(|line| value = line.into())
        }
        None => stdin().take(limit).read_to_end(&mut value).map(drop),
    };
    // The file's name is left out: it may be a value that was passed as an argument by mistake.
    read.map_err(|error| {
        message(format!("cannot read the value: {error}; specify a file, or use standard input"))
    })?;
    match value.len() {
        0 => Err(message("the value is empty; nothing was changed")),
        1..=MAX_SECRET_BYTES => Ok(value),
        _ => Err(message(format!("the value is larger than {} MiB", MAX_SECRET_BYTES >> 20))),
    }
}
