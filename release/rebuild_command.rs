//! `proa-release rebuild`.

use std::path::{self, PathBuf};

use argh::{ArgsInfo, FromArgs};
use proa_release::error::{Error, file};
use proa_release::{inspect, rebuild};

use crate::feed_command::lifetime_s;

/// Rebuild a feed's newest releases with Debian's current packages, check them in QEMU, and add them to the feed.
/// Without updates, the feed is only renewed.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "rebuild")]
pub struct Rebuild {
    /// the feed's directory
    #[argh(positional)]
    directory: PathBuf,
    /// the key directory; the root key is not needed
    #[argh(option, arg_name = "dir")]
    keys: PathBuf,
    /// skip the checks in QEMU
    #[argh(switch)]
    no_check: bool,
    /// days until the feed expires (default 14)
    #[argh(option, default = "14")]
    expires_days: u16,
}

impl Rebuild {
    pub fn run(self) -> Result<(), Error> {
        let absolute = |path: &PathBuf| path::absolute(path).map_err(file("resolving", path));
        let cache = xdg::BaseDirectories::with_prefix("proa").get_cache_home();
        let cache = cache.ok_or_else(|| Error::Argument("there is no cache directory; set HOME".into()))?;
        let rebuild = rebuild::Rebuild {
            feed: absolute(&self.directory)?,
            keys: absolute(&self.keys)?,
            work: cache.join("rebuild"),
            is_checked: !self.no_check,
            lifetime_s: lifetime_s(self.expires_days)?,
        };
        print!("{}", inspect::feed(&rebuild.run()?));
        Ok(())
    }
}
