//! Registry logins, which are secrets with a reserved name.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, str::FromStr};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};

use super::name::{BadName, Name};
use super::records::LOGIN_PREFIX;

/// The directory, beside that of the secrets, with one `XDG_CONFIG_HOME` for each key of [`Files::scoped`].
pub const DIRECTORY: &str = "logins";
/// The key of [`Files::scoped`] for projects without a login of their own. It is not a valid name.
pub const CLUSTER: &str = "_cluster";
/// Stands for a slash in a secret's name. No host and no repository contains it.
const SEPARATOR: &str = "..";

/// The host and port of an image registry, and optionally the start of its repositories' paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    address: String,
    secret: Name,
}

/// One entry of `auths` in containers-auth.json(5).
#[derive(Clone, Serialize, Deserialize)]
pub struct Credentials {
    auth: String,
    #[serde(default, skip_serializing)]
    project: Option<Name>,
}

/// Entries by their address.
pub type Auths = BTreeMap<String, Credentials>;

/// The logins as podman reads them.
#[derive(Default)]
pub struct Files {
    /// Those for whole hosts and all projects. A credential helper serves them, and is never asked about a path.
    pub hosts: Auths,
    /// Those that take precedence, for each project and for [`CLUSTER`].
    pub scoped: BTreeMap<String, Auths>,
}

impl Files {
    /// Sorts the values of the logins' secrets.
    pub fn of<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let parse = |value| serde_json::from_slice::<Auths>(value).unwrap_or_default();
        let mut files = Self::default();
        for (address, login) in values.into_iter().flat_map(parse) {
            let scope = login.project.as_ref().map(Name::as_str).or(address.contains('/').then_some(CLUSTER));
            let auths = scope.map_or(&mut files.hosts, |it| files.scoped.entry(it.to_owned()).or_default());
            auths.insert(address, login);
        }
        let shared = files.scoped.get(CLUSTER).cloned().unwrap_or_default();
        for own in files.scoped.values_mut() {
            // podman prefers the longest path, but a project's own login comes first.
            let covered = BTreeSet::from_iter(own.keys().map(|it| format!("{it}/")));
            let is_covered =
                |address: &String| covered.iter().any(|it| format!("{address}/").starts_with(it));
            own.extend(shared.clone().into_iter().filter(|it| !is_covered(&it.0)));
        }
        files
    }
}

/// Whether a secret is the login for a path or a project. Proa 0.2 would use it for the whole host.
pub fn is_scoped(secret: &Name) -> bool {
    secret.as_str().starts_with(LOGIN_PREFIX) && secret.as_str().contains(SEPARATOR)
}

/// Whether a secret is a login for this project alone.
pub fn is_of(secret: &Name, project: &Name) -> bool {
    is_scoped(secret) && secret.as_str().ends_with(&format!("{SEPARATOR}.{project}"))
}

/// A password without the line break that ends its input.
pub fn trim(password: &[u8]) -> &[u8] {
    password.strip_suffix(b"\r\n").or(password.strip_suffix(b"\n")).unwrap_or(password)
}

impl Registry {
    /// The name of the secret that holds its login for one project, or for all.
    ///
    /// # Errors
    /// The name is too long.
    pub fn secret(&self, project: Option<&Name>) -> Result<Name, BadName> {
        project.map_or(Ok(self.secret.clone()), |it| format!("{}{SEPARATOR}.{it}", self.secret).parse())
    }

    /// The secret's value.
    ///
    /// # Errors
    /// If the user name cannot be used in HTTP basic authentication.
    pub fn credentials(
        &self,
        project: Option<&Name>,
        user: &str,
        password: &[u8],
    ) -> Result<Vec<u8>, &'static str> {
        if user.is_empty() || user.contains(':') {
            return Err("invalid user name: it must not be empty or contain a colon");
        }
        let mut entry = BTreeMap::from([(
            "auth",
            BASE64_STANDARD.encode([user.as_bytes(), b":", trim(password)].concat()),
        )]);
        entry.extend(project.map(|it| ("project", it.to_string())));
        Ok(serde_json::json!({ &self.address: entry }).to_string().into_bytes())
    }
}

impl Default for Registry {
    fn default() -> Self {
        "docker.io".parse().expect("it is a host name")
    }
}

impl FromStr for Registry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bare = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        let address = match bare.trim_end_matches("/v1").trim_end_matches("/v2") {
            "index.docker.io" | "registry-1.docker.io" => "docker.io".to_owned(),
            address => address.to_ascii_lowercase(),
        };
        let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
        let is_valid = !address.contains(SEPARATOR)
            && address.split('/').all(|it| it.starts_with(char::is_alphanumeric) && !it.ends_with('.'));
        let secret = format!("{LOGIN_PREFIX}{}{}", host.replacen(':', "_", 1), path.replace('/', SEPARATOR))
            .parse()
            .ok();
        let secret = secret.filter(|_| is_valid).ok_or("expected HOST[:PORT][/PATH]")?;
        Ok(Self { address, secret })
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}
