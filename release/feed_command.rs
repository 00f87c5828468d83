//! `proa-release feed`.

use std::path::PathBuf;

use argh::{ArgsInfo, FromArgs};
use proa_release::feed::{self, Addition, Changes};
use proa_release::{error::Error, inspect};
use proa_update_model::version::Version;

/// Create or renew the signed feed that clusters follow. Without --add or --withdraw, it is only renewed.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "feed")]
pub struct Feed {
    /// the directory to host
    #[argh(positional)]
    directory: PathBuf,
    /// the key directory; the root key is not needed
    #[argh(option, arg_name = "dir")]
    keys: PathBuf,
    /// add the release in this directory, which has release.json, its payloads and any downloads from make dist
    #[argh(option, arg_name = "dir")]
    add: Option<PathBuf>,
    /// channel of the added release (default stable)
    #[argh(option)]
    channel: Option<String>,
    /// architecture of the added release (default x86_64)
    #[argh(option)]
    architecture: Option<String>,
    /// the added release has security fixes, so clusters install it without waiting two days
    #[argh(switch)]
    security: bool,
    /// a package that the added release fixes, such as "openssl 3.5.10-1"; repeat it for each one
    #[argh(option, arg_name = "package")]
    fix: Vec<String>,
    /// a further download of the added release, such as image=proa.img.zst; repeat it for each one
    #[argh(option, arg_name = "role=file")]
    file: Vec<String>,
    /// remove a release from all channels, and delete its files
    #[argh(option, arg_name = "version")]
    withdraw: Vec<Version>,
    /// days until the feed expires (default 14)
    #[argh(option, default = "14")]
    expires_days: u16,
}

/// The value of `--expires-days` in seconds.
pub fn lifetime_s(expires_days: u16) -> Result<u64, Error> {
    match expires_days {
        0 => Err(Error::Argument("--expires-days 0: expected at least 1".into())),
        days => Ok(u64::from(days) * 86_400),
    }
}

impl Feed {
    pub fn run(self) -> Result<(), Error> {
        let Self { directory, keys, add, channel, architecture, security, fix, file, withdraw, expires_days } =
            self;
        let describes = security || channel.is_some() || architecture.is_some() || fix.len() + file.len() > 0;
        if add.is_none() && describes {
            return Err(Error::Argument(
                "--channel, --architecture, --security, --fix and --file need --add".into(),
            ));
        }
        let split = |text: &String| match text.split_once('=') {
            Some((role, path)) => Ok((role.to_owned(), path.into())),
            None => Err(Error::Argument(format!("--file {text}: expected ROLE=FILE"))),
        };
        let files = file.iter().map(split).collect::<Result<_, _>>()?;
        let add = add.map(|directory| Addition {
            directory,
            channel: channel.unwrap_or_else(|| "stable".into()),
            architecture: architecture.unwrap_or_else(|| proa_release::ARCHITECTURE.into()),
            is_security: security,
            fixes: fix,
            files,
        });
        let (now_unix_s, lifetime_s) = (proa_base::utc::now_unix_s(), lifetime_s(expires_days)?);
        let feed = feed::write(&directory, &keys, &Changes { add, withdraw, now_unix_s, lifetime_s })?;
        print!("{}", inspect::feed(&feed));
        Ok(())
    }
}
