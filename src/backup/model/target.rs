//! The address and credentials of a backup target.

use std::fmt;
use std::str::FromStr;

use proa_base::secret::SecretBytes;
use proa_volume_model::source;
use serde::{Deserialize, Serialize};

const EXPECTED: &str = "expected s3:https://HOST/BUCKET[/PREFIX], sftp:USER@HOST:/PATH or MACHINE:/PATH";
const MAX_BYTES: usize = 500;

/// The directory that contains the repositories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Location {
    /// A bucket and prefix, in restic's notation.
    S3(String),
    /// A path on an SSH server, in restic's notation.
    Sftp(String),
    /// A directory of one of the cluster's machines.
    Machine {
        /// Its ID, or the name that the operator has typed.
        machine: String,
        /// The absolute path.
        directory: String,
    },
}

/// A location with everything that is needed to reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its address.
    pub location: Location,
    /// Its credentials.
    pub credentials: Credentials,
}

/// Credentials and trust anchors. An empty value is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Credentials {
    /// The ID of the S3 access key.
    pub access_key_id: String,
    /// Its secret.
    pub secret_access_key: SecretBytes,
    /// The bucket's region.
    pub region: String,
    /// The CA certificates for the S3 server, in PEM.
    pub ca: SecretBytes,
    /// The private SSH key, without a passphrase.
    pub ssh_key: SecretBytes,
    /// The SSH server's host keys, in the format of `known_hosts`.
    pub known_hosts: String,
}

/// The content of the secret [`proa_fleet_model::service::backup::TARGET_SECRET`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Access {
    /// The random ID of the backups at this target.
    pub id: String,
    /// The target.
    pub target: Target,
    /// The password of the first generation.
    pub password: SecretBytes,
    /// All generations, oldest first, once there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub generations: Vec<Generation>,
}

/// The repositories that were written under one cluster key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The start of their paths at the target; empty for the first generation.
    pub prefix: String,
    /// Their password.
    pub password: SecretBytes,
}

impl Generation {
    /// The prefix of a later generation, from the name of its cluster key.
    pub fn prefix_of(key_name: &str) -> String {
        format!("keys/{key_name}/")
    }
}

impl Access {
    /// All generations, oldest first.
    pub fn all(&self) -> Vec<Generation> {
        match &self.generations[..] {
            [] => vec![Generation { prefix: String::new(), password: self.password.clone() }],
            all => all.to_vec(),
        }
    }

    /// Adds generations, the last of which becomes the current one.
    pub fn extend(&mut self, found: Vec<Generation>) {
        self.generations = self.all();
        self.generations.retain(|own| found.iter().all(|it| it.prefix != own.prefix));
        self.generations.extend(found);
        self.generations.sort_by_key(|it| !it.prefix.is_empty());
    }

    /// The form that a client passes back with each request. If one drops the generations, it must get an error
    /// instead of the first one's outdated backups.
    #[must_use]
    pub fn for_client(self) -> Self {
        let password = if self.generations.is_empty() { self.password } else { SecretBytes::default() };
        Self { password, ..self }
    }
}

impl FromStr for Location {
    type Err = String;

    /// An error does not quote the text, which may contain a password.
    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |reason: &str| format!("invalid backup target: {reason}");
        if text.len() > MAX_BYTES || text.contains(char::is_control) {
            return Err(invalid(&format!("expected one line of at most {MAX_BYTES} bytes")));
        }
        match text.trim_end_matches('/').split_once(':').ok_or_else(|| invalid(EXPECTED))? {
            ("s3", rest) => parse_s3(rest),
            ("sftp", rest) => parse_sftp(rest),
            (machine, directory) if !machine.is_empty() && !directory.starts_with("//") => {
                parse_directory(machine, directory)
            }
            _ => Err(EXPECTED.into()),
        }
        .map_err(|reason| invalid(&reason))
    }
}

fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

fn parse_s3(rest: &str) -> Result<Location, String> {
    if rest.starts_with("//") {
        return Err("expected the server too, as in s3:https://s3.eu-central-1.amazonaws.com/BUCKET".into());
    }
    let address = rest.strip_prefix("https://").or(rest.strip_prefix("http://")).unwrap_or(rest);
    match address.split_once('/') {
        Some((host, _)) if host.contains('@') => {
            Err("expected the credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, not in the URL"
                .into())
        }
        Some((host, path))
            if is_word(host, ".-:[]") && path.split('/').all(|it| is_word(it, "._-") && it != "..") =>
        {
            Ok(Location::S3(format!("s3:{rest}")))
        }
        Some(_) | None => Err("expected s3:https://HOST/BUCKET[/PREFIX], of letters, digits and ._-".into()),
    }
}

fn parse_sftp(rest: &str) -> Result<Location, String> {
    let expected = "expected sftp:USER@HOST:/PATH, or sftp://USER@HOST:PORT//PATH";
    let (user, rest_of_host) = rest.trim_start_matches("//").split_once('@').ok_or(expected)?;
    if user.contains(':') {
        return Err("SSH passwords are not supported; pass a private key with --ssh-key FILE".into());
    }
    let (host, path) =
        rest_of_host.split_once(if rest.starts_with("//") { '/' } else { ':' }).ok_or(expected)?;
    let has_port_as_path = path.split([':', '/']).next().is_some_and(|it| it.parse::<u16>().is_ok());
    let is_valid = is_word(user, "._-") && is_word(host, ".-:[]") && is_word(path, "/._- ");
    match is_valid && (rest.starts_with("//") || !has_port_as_path) {
        true => Ok(Location::Sftp(format!("sftp:{rest}"))),
        false => Err(expected.into()),
    }
}

/// The server of a [`Location::Sftp`] as an argument of `sftp`, and the directory.
pub fn split_sftp(url: &str) -> (String, String) {
    let rest = url.trim_start_matches("sftp:");
    let (server, directory) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_once('/').map(|(server, path)| (format!("sftp://{server}"), path)),
        None => rest.split_once(':').map(|(server, path)| (server.to_owned(), path)),
    }
    .unwrap_or_default();
    (server, directory.to_owned())
}

fn parse_directory(machine: &str, directory: &str) -> Result<Location, String> {
    if !directory.starts_with('/') {
        return Err(EXPECTED.into());
    }
    // The path becomes part of a command line that restic splits.
    if !is_word(machine, ".-") || !is_word(directory, "/._-") {
        return Err("expected MACHINE:/PATH, of letters, digits and ._-".into());
    }
    // Everything else is either read-only or does not survive a reboot.
    let is_kept = ["/srv", "/var", "/home", "/opt", "/root", "/mnt", "/media", "/data"];
    if source::check(directory).is_err()
        || !source::is_host_path(directory)
        || source::contains("/var/tmp", directory)
        || is_kept.iter().all(|it| !source::contains(it, directory))
    {
        return Err("expected a directory outside the system's own, such as /srv/backups".into());
    }
    Ok(Location::Machine { machine: machine.into(), directory: directory.into() })
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3(url) | Self::Sftp(url) => f.write_str(url),
            Self::Machine { machine, directory } => write!(f, "{machine:.8}:{directory}"),
        }
    }
}

impl Location {
    /// restic's address of a repository. A machine is reached by a command, so its host name means nothing.
    pub fn url(&self, repository: &str) -> String {
        match self {
            Self::S3(url) | Self::Sftp(url) => format!("{url}/{repository}"),
            Self::Machine { directory, .. } => format!("sftp:machine:{directory}/{repository}"),
        }
    }
}

impl Target {
    /// Fills in what the operator has not repeated, if `previous` has the same location.
    pub fn inherit(&mut self, previous: &Self) {
        if self.location != previous.location {
            return;
        }
        let (new, old) = (&mut self.credentials, previous.credentials.clone());
        if new.access_key_id.is_empty() {
            (new.access_key_id, new.secret_access_key) = (old.access_key_id, old.secret_access_key);
        }
        for (new, old) in [(&mut new.region, old.region), (&mut new.known_hosts, old.known_hosts)] {
            *new = if new.is_empty() { old } else { std::mem::take(new) };
        }
        for (new, old) in [(&mut new.ca, old.ca), (&mut new.ssh_key, old.ssh_key)] {
            *new = if new.0.is_empty() { old } else { std::mem::take(new) };
        }
    }

    /// Checks that the credentials suit the location.
    ///
    /// # Errors
    /// Some are missing, or would have no effect. Without an access key, restic would query the cloud's metadata
    /// service for one.
    pub fn check(&self) -> Result<(), &'static str> {
        let Credentials { access_key_id, secret_access_key, ca, ssh_key, known_hosts, .. } =
            &self.credentials;
        let (is_s3, is_sftp) =
            (matches!(self.location, Location::S3(_)), matches!(self.location, Location::Sftp(_)));
        if is_s3 && (access_key_id.is_empty() || secret_access_key.0.is_empty()) {
            Err("an S3 target needs an access key; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        } else if is_sftp && ssh_key.0.is_empty() {
            Err("an SFTP target needs a private key; pass it with --ssh-key FILE")
        } else if !is_s3 && !ca.0.is_empty() {
            Err("--ca-file applies only to an S3 target")
        } else if !is_sftp && (!ssh_key.0.is_empty() || !known_hosts.is_empty()) {
            Err("--ssh-key and --known-hosts apply only to an SFTP target")
        } else {
            Ok(())
        }
    }
}
