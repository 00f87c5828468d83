//! `fleetctl login` and `logout`.

use argh::{ArgsInfo, FromArgs};
use http::{Method, StatusCode};
use proa_base::{secret::SecretBytes, text::printable};
use proa_fleet_model::service::login::{Registry, trim};
use proa_fleet_model::service::name::Name;
use proa_image_model::registry;

use super::{Error, Remote, Selection, change, message, remote, secrets};

/// Check a registry login, and store it for all projects or the one of -p. The password is read from standard input.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "login")]
pub struct Login {
    /// user name at the registry
    #[argh(option, short = 'u')]
    username: String,
    /// always on; accepted for compatibility with docker login
    #[argh(switch, long = "password-stdin")]
    _password_stdin: bool,
    /// the registry's HOST[:PORT], and optionally the /PATH of its repositories (default docker.io)
    #[argh(positional, default = "Registry::default()")]
    registry: Registry,
}

/// Remove a registry login from all machines.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "logout")]
pub struct Logout {
    /// the registry, as in fleetctl login (default docker.io)
    #[argh(positional, default = "Registry::default()")]
    registry: Registry,
}

/// The project of a login, its secret, and the words for both. The working directory never selects a project here.
fn scope(selection: &Selection, registry: &Registry) -> Result<(Option<Name>, Name, String), Error> {
    let project = selection.project.as_deref().map(str::parse::<Name>).transpose().map_err(message)?;
    let words = project.as_ref().map_or(registry.to_string(), |it| format!("{registry} in the project {it}"));
    Ok((project.clone(), registry.secret(project.as_ref()).map_err(message)?, words))
}

pub async fn login(remote: &Remote, selection: &Selection, args: &Login) -> Result<u8, Error> {
    let Login { username, registry, .. } = args;
    let ((project, secret, words), password) =
        (scope(selection, registry)?, secrets::read_value(None, "Password: ")?);
    let value = registry.credentials(project.as_ref(), username, &password).map_err(message)?;
    let password = SecretBytes(trim(&password).to_vec());
    let check = registry::Login { registry: registry.to_string(), user: username.clone(), password };
    match remote.json(Method::POST, "/v1/images/logins", serde_json::to_vec(&check).ok()).await {
        Ok(true) => {}
        Ok(false) => {
            return Err(message(format!(
                "{registry} has rejected this user name and password; nothing was changed"
            )));
        }
        Err(error @ remote::Error::Refused { status: StatusCode::FORBIDDEN, .. }) => return Err(error.into()),
        // The registry may be a service that is yet to be deployed.
        Err(error) => eprintln!("WARNING: the login is not checked: {}", printable(&error.to_string())),
    }
    secrets::set(remote, &secret, value).await?;
    println!("Stored the login for {words}");
    Ok(0)
}

pub async fn logout(
    remote: &Remote,
    selection: &Selection,
    Logout { registry }: &Logout,
) -> Result<u8, Error> {
    let (_, secret, words) = scope(selection, registry)?;
    change(remote, Method::DELETE, &format!("secrets/{secret}"), None).await.map_err(|error| {
        let is_unknown = error.to_string().contains("does not exist");
        if is_unknown {
            message(format!("there is no login for {words}; see fleetctl secret list"))
        } else {
            error
        }
    })?;
    println!("Removed the login for {words}");
    Ok(0)
}
