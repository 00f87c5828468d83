//! `omahactl`: say which machines get which release when.

mod args;
mod release;
mod show;
mod usage;

use std::{path::PathBuf, process::ExitCode};

use http::Method;
use proa_base::text::{printable, printable_lines};
use proa_transport::tls::{Pass, TlsFiles};
use proa_update_model::omaha::bare_id;
use proa_update_server::client::{self, Endpoint};
use serde_json::{Value, json};

use crate::Applet;
use args::Command;

pub use release::{read as read_release, verify_payloads};
use usage::usage;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "omahactl", link: "/usr/bin/omahactl", main, usage };

/// Where omahad is when nobody says otherwise.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:8001";

/// Why a command did not do what it was asked for.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// omahad did not answer, or said no.
    #[error(transparent)]
    Remote(#[from] client::Error),
    /// A command that there is not, or not so.
    #[error("usage: omahactl {0}")]
    Usage(String),
    /// A misspelt one.
    #[error("{command} has no command {word:?}; did you mean {near}?")]
    Verb {
        /// What it is about.
        command: &'static str,
        /// As the user wrote it.
        word: String,
        /// The nearest that there is.
        near: &'static str,
    },
    /// A word that can be no name.
    #[error("bad name {0:?}: expected up to 64 letters, digits, dots, dashes and underscores")]
    Name(String),
    /// A word that is no setting.
    #[error("bad setting {0:?}: expected SETTING=VALUE")]
    Setting(String),
    /// A file that cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// Metadata that makes no sense.
    #[error("{}: {text}", path.display())]
    Metadata {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        text: String,
    },
    /// A payload of the metadata that was not given.
    #[error("the metadata lists the payload {0}; pass that file too")]
    NoFile(String),
    /// A file that the metadata does not name.
    #[error("the metadata does not list a payload named {0:?}")]
    Stranger(String),
    /// A payload that is not the one of the metadata.
    #[error("{} does not match the metadata: it has {have}, expected {want}", path.display())]
    OtherFile {
        /// The file.
        path: PathBuf,
        /// Its hash and size.
        have: String,
        /// Those of the metadata.
        want: String,
    },
}

/// One omahad and one of its applications.
pub struct Remote {
    endpoint: Endpoint,
    app: String,
}

impl Remote {
    async fn call(&self, method: Method, rest: &str, body: Option<&Value>) -> Result<Value, Error> {
        let path = format!("/api/v1/{}/{rest}", self.app);
        Ok(client::call(&self.endpoint, method, &path, body).await?)
    }

    async fn get(&self, rest: &str) -> Result<Value, Error> {
        self.call(Method::GET, rest, None).await
    }

    async fn delete(&self, rest: &str) -> Result<Value, Error> {
        self.call(Method::DELETE, rest, None).await
    }
}

impl Remote {
    /// The cluster's own update server, at the `HOST:PORT` of a machine API.
    pub fn of_cluster(address: &str, pass: Pass) -> Result<Self, Error> {
        let endpoint = format!("https://{address}").parse::<Endpoint>()?.opened_by(pass.into());
        Ok(Self { endpoint, app: proa_update_model::omaha::PROA_APP.to_owned() })
    }

    /// Uploads a release's payloads and adds it.
    pub async fn add_release(&self, metadata: PathBuf, payloads: &[String]) -> Result<String, Error> {
        let args = args::Release {
            metadata: Some(metadata),
            version: None,
            codebase: None,
            no_legend: false,
            json: false,
            words: Vec::new(),
        };
        release::add(self, &args, &words(payloads)).await
    }
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let parsed = match args::parse(&args, &|name| std::env::var(name).ok()) {
        Ok(parsed) => parsed,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    let Some(command) = parsed.command.as_ref().filter(|_| !parsed.version) else {
        println!("{}", proa_base::version::line(APPLET.name));
        return ExitCode::SUCCESS;
    };
    let pass = match Pass::of_user(parsed.identity.clone()) {
        Ok(pass) => pass,
        Err(error) => return proa_base::cli::fail("omahactl", &error),
    };
    let tls = match parsed.cacert.clone() {
        None => pass.clone().map(Pass::for_people).unwrap_or_default(),
        trusted_ca => TlsFiles { trusted_ca, ..TlsFiles::default() },
    };
    let endpoint = match parsed.endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT).parse::<Endpoint>() {
        Ok(endpoint) => endpoint.opened_by(tls).signed_by(pass),
        Err(error) => return proa_base::cli::fail("omahactl", &error),
    };
    let app = match name(&bare_id(parsed.app.as_deref().unwrap_or_default())) {
        Ok(app) => app,
        Err(error) => return proa_base::cli::fail("omahactl", &error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return proa_base::cli::fail("omahactl", &error),
    };
    match runtime.block_on(run(&Remote { endpoint, app }, command)) {
        Ok(text) => {
            print!("{}", printable_lines(&text));
            ExitCode::SUCCESS
        }
        Err(error) => proa_base::cli::fail("omahactl", &error),
    }
}

/// Does one command; what to print.
async fn run(remote: &Remote, command: &Command) -> Result<String, Error> {
    match command {
        Command::Release(args) => match words(&args.words).as_slice() {
            ["add", files @ ..] => release::add(remote, args, files).await,
            ["list"] => {
                Ok(told(args.json, &remote.get("releases").await?, |all| show::releases(all, args.no_legend)))
            }
            ["remove", version] => {
                remote.delete(&format!("releases/{}", name(version)?)).await?;
                Ok(format!("removed release {version}\n"))
            }
            words => Err(usage::wrong("release", words)),
        },
        Command::Channel(args) => match words(&args.words).as_slice() {
            ["list"] => {
                Ok(told(args.json, &remote.get("channels").await?, |all| show::channels(all, args.no_legend)))
            }
            ["set", channel, version] => set_channel(remote, channel, version).await,
            ["remove", channel] => {
                remote.delete(&format!("channels/{}", name(channel)?)).await?;
                Ok(format!("removed channel {channel}\n"))
            }
            words => Err(usage::wrong("channel", words)),
        },
        Command::Group(args) => group(remote, args).await,
        Command::Instance(args) => match words(&args.words).as_slice() {
            ["list"] => Ok(told(args.json, &remote.get("instances").await?, |all| {
                show::instances(all, args.no_legend)
            })),
            ["list", group] => {
                let found = remote.get(&format!("instances?group={}", name(group)?)).await?;
                Ok(told(args.json, &found, |all| show::instances(all, args.no_legend)))
            }
            ["show", machine] => {
                let found = remote.get(&format!("instances/{}", name(machine)?)).await?;
                Ok(told(args.json, &found, |one| show::instance(one, args.no_legend)))
            }
            ["remove", machine] => {
                remote.delete(&format!("instances/{}", name(machine)?)).await?;
                Ok(format!("removed the record of machine {machine}\n"))
            }
            words => Err(usage::wrong("instance", words)),
        },
        Command::Failed(args) => match words(&args.words).as_slice() {
            ["list"] => {
                Ok(told(args.json, &remote.get("failed").await?, |all| show::failed(all, args.no_legend)))
            }
            ["clear", version] => {
                remote.delete(&format!("failed/{}", name(version)?)).await?;
                Ok(format!("version {version} can be offered again\n"))
            }
            words => Err(usage::wrong("failed", words)),
        },
    }
}

/// What the server has said, as people read it or as it is.
fn told(as_json: bool, value: &Value, text: impl FnOnce(&Value) -> String) -> String {
    if as_json { format!("{}\n", printable(&value.to_string())) } else { text(value) }
}

pub async fn set_channel(remote: &Remote, channel: &str, version: &str) -> Result<String, Error> {
    // The plus of a build is the only character of a version that a path must not have.
    name(version)?;
    let path = format!("channels/{}", name(channel)?);
    let done = remote.call(Method::PUT, &path, Some(&json!({"version": version}))).await?;
    let mut text = format!("channel {channel} now points to {version}\n");
    if done["new_group"] == true {
        text.push_str(&format!(
            "created group {channel}, which follows this channel: one machine updates first, then 10 \
             at a time\n"
        ));
    }
    // Whoever publishes what mends a failure must hear that nobody gets it yet, and whoever
    // goes back that some have the newer one already.
    Ok(text + &show::notes(&remote.get("groups").await?, channel, version))
}

async fn group(remote: &Remote, args: &args::Group) -> Result<String, Error> {
    let words = words(&args.words);
    let path = |group: &str| Ok::<_, Error>(format!("groups/{}", name(group)?));
    match words.as_slice() {
        ["list"] => {
            Ok(told(args.json, &remote.get("groups").await?, |all| show::groups(all, args.no_legend)))
        }
        ["show", group] => Ok(told(args.json, &remote.get(&path(group)?).await?, show::group)),
        [verb @ ("add" | "set"), group, settings @ ..] => {
            let pair = |word: &&str| match word.split_once('=') {
                Some((setting, value)) => Ok((setting.to_owned(), Value::from(value))),
                None => Err(Error::Setting((*word).to_owned())),
            };
            let settings: serde_json::Map<String, Value> =
                settings.iter().map(pair).collect::<Result<_, _>>()?;
            let body = json!({"new": *verb == "add", "settings": settings});
            remote.call(Method::PUT, &path(group)?, Some(&body)).await?;
            Ok(told(args.json, &remote.get(&path(group)?).await?, show::group))
        }
        [verb @ ("pause" | "resume" | "clear"), group] => {
            remote.call(Method::POST, &format!("{}/{verb}", path(group)?), None).await?;
            Ok(told(args.json, &remote.get(&path(group)?).await?, show::group))
        }
        ["halt", group, reason @ ..] => {
            let reason =
                if reason.is_empty() { "halted by an operator".to_owned() } else { reason.join(" ") };
            let body = json!({"reason": reason});
            remote.call(Method::POST, &format!("{}/halt", path(group)?), Some(&body)).await?;
            Ok(told(args.json, &remote.get(&path(group)?).await?, show::group))
        }
        ["remove", group] => {
            remote.delete(&path(group)?).await?;
            Ok(format!("removed group {group}\n"))
        }
        words => Err(usage::wrong("group", words)),
    }
}

fn words(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// A word as a part of a path.
fn name(word: &str) -> Result<String, Error> {
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:+".contains(&byte);
    if word.is_empty() || word.len() > 64 || word.starts_with('.') || !word.bytes().all(is_good) {
        return Err(Error::Name(word.to_owned()));
    }
    Ok(word.replace('+', "%2B"))
}
