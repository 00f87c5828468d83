//! `proa-install`: put the system that runs on another disk.
//!
//! Thin by rule: what it does is in `proa-boot`.

use argh::{ArgsInfo, FromArgs};
use proa_base::{cmdline, exposure, flags, machine::advertised_address, settings::review};
use proa_base::{text::decode_any, usage::Usage};
use proa_boot::{InstallError, Installation, known_key, list_disks, make_key, take_key_out};
use proa_etcd_server::{
    config::Discovery,
    overhear::{Closer, overhear},
};
use proa_key::Keys;
use std::{
    error::Error,
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
    process::ExitCode,
};

use crate::{Applet, init::KNOWN};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "proa-install", link: "/usr/bin/proa-install", main, usage };

/// Install the running system to another disk of this machine. All machines installed from the same medium
/// get the same cluster key, which enables authentication.
#[derive(FromArgs, ArgsInfo, Debug)]
struct Install {
    /// the target disk, such as /dev/nvme0n1
    #[argh(positional)]
    disk: Option<PathBuf>,
    /// list this machine's disks and their contents, then exit
    #[argh(switch)]
    list: bool,
    /// kernel parameters for the installed system, in quotes; they are saved in cmdline.txt on its boot
    /// partition (default: those of the running system)
    #[argh(option)]
    cmdline: Option<String>,
    /// erase the disk even if it is not empty
    #[argh(switch)]
    overwrite: bool,
    /// install without a cluster key, and with proa.open; anyone who can reach the machine then has root access to its cluster
    #[argh(switch)]
    open: bool,
}

fn usage() -> Usage {
    proa_base::usage::of::<Install>(APPLET.name).with_examples(&[
        "proa-install --list",
        "proa-install --cmdline 'etcd.discovery=lan://mycluster?size=3' /dev/nvme0n1",
    ])
}

fn main(args: Vec<String>) -> ExitCode {
    let words = flags::normalise(&args, &["list", "overwrite", "open"]);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let asked = match Install::from_args(&[APPLET.name], &words) {
        Ok(asked) => asked,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    if let Some(wrong) = asked.cmdline.as_deref().and_then(wrong) {
        eprintln!("{}: --cmdline: {wrong}", APPLET.name);
        return ExitCode::FAILURE;
    }
    if asked.list {
        println!("{}", list_disks());
        return ExitCode::SUCCESS;
    }
    let Some(disk) = &asked.disk else {
        eprintln!("{}: specify the disk to install to\n{}", APPLET.name, list_disks());
        return ExitCode::FAILURE;
    };
    match run(&asked, disk) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let code = proa_base::cli::fail(APPLET.name, &*error);
            if let Some(InstallError::NoDisk(_)) = error.downcast_ref() {
                eprintln!("{}", list_disks());
            }
            code
        }
    }
}

fn wrong(words: &str) -> Option<String> {
    let fault = proa_boot::check_words(words).err();
    let words = cmdline::parse(words);
    if let Some(word) = words.iter().find(|word| word.key != "proa.key" && proa_admin_model::holds_key(word))
    {
        // A parameter without a value is the key itself, which must not be printed.
        let name = if word.value.is_some() && word.key.len() < 32 { &word.key } else { "" };
        let hint = "did you mean proa.key? Write proa.key=KEY, without spaces";
        return Some(format!("cluster key under the unknown parameter name {name:?}; {hint}"));
    }
    let fault = fault.or_else(|| review(&KNOWN, &words).into_iter().next());
    // With a bad one the store of the new machine would not start.
    let key = cmdline::last(&words, "proa.key").map(str::parse::<Keys>);
    fault.or_else(|| key?.err().map(|error| format!("proa.key: {error}")))
}

fn run(asked: &Install, disk: &Path) -> Result<(), Box<dyn Error>> {
    let installation = Installation::plan(disk, asked.overwrite)?;
    let (words, named) = match asked.cmdline.as_deref().map(take_key_out).transpose()? {
        None => (None, None),
        Some((words, named)) => (Some(words), named),
    };
    // Who says what he wants gets that.
    let keys = match (asked.open, named) {
        (true, Some(_)) => return Err("--open and proa.key= cannot be used together".into()),
        (true, None) => None,
        (false, Some(named)) => Some(named),
        (false, None) => Some(usual_keys(words.as_deref())?),
    };
    let words = if asked.open { Some(opened(words)) } else { words };
    installation.run(words.as_deref(), keys.as_ref(), |text| println!("{text}"))?;
    match keys {
        None => {
            println!("authentication is disabled: anyone who can reach this machine's store has root access")
        }
        Some(keys) => println!("authentication is enabled: the machine belongs to cluster {}", keys.names()),
    }
    println!("installed Proa on {}; remove the installation medium and reboot", disk.display());
    Ok(())
}

/// The parameters of a machine that is installed with `--open`: `words` or else this system's, and `proa.open`.
fn opened(words: Option<String>) -> String {
    with_open(&words.unwrap_or_else(|| decode_any(&fs::read("/boot/cmdline.txt").unwrap_or_default())))
}

fn with_open(text: &str) -> String {
    let is_replaced =
        |word: &cmdline::Word| word.key == exposure::PARAMETER || proa_admin_model::holds_key(word);
    let lines = text.lines().map(|line| match cmdline::partition(line, is_replaced) {
        (rest, removed) if !removed.is_empty() => rest,
        _ => line.to_owned(),
    });
    Vec::from_iter(lines.chain([exposure::PARAMETER.to_owned()])).join("\n")
}

/// The key that this system has, or one that is made for a new cluster. A machine with these `words`
/// would stay outside of a cluster that runs and goes by something else.
fn usual_keys(words: Option<&str>) -> Result<Keys, Box<dyn Error>> {
    let known = known_key()?;
    let line = words.map_or_else(|| fs::read_to_string("/proc/cmdline").unwrap_or_default(), str::to_owned);
    let discovery = cmdline::last(&cmdline::parse(&line), "etcd.discovery").map(str::parse::<Discovery>);
    if let (Some(Ok(Discovery { cluster, .. })), Ok(IpAddr::V4(here))) = (discovery, advertised_address()) {
        // Where beacons cannot be heard, nobody says anything against it.
        let closer = overhear(here, &cluster, known.as_ref()).unwrap_or_default();
        let takes_open = known.as_ref().is_some_and(|known| known.takes_open);
        if let Some(refusal) = closer.and_then(|closer| refusal(&cluster, closer, takes_open)) {
            return Err(refusal.into());
        }
    }
    if let Some(known) = known {
        return Ok(known);
    }
    let made = make_key()?;
    println!(
        "generated a cluster key and saved it for further installations in key.txt on this \
         system's boot partition"
    );
    Ok(made)
}

/// Why no machine with our key, or a new one, is added to the cluster with this name.
fn refusal(cluster: &str, closer: Closer, takes_open: bool) -> Option<String> {
    match closer {
        Closer::OurKey => None,
        Closer::Nothing if takes_open => None,
        Closer::Nothing => Some(format!(
            "cluster {cluster} on this network is unauthenticated, so a machine with a key \
             cannot join it; install with --open, or first enable authentication with `proa-key \
             set` on its machines"
        )),
        Closer::AnotherKey => Some(format!(
            "cluster {cluster} on this network uses a key that this system does not have; copy \
             it from /var/lib/proa/key on any of its machines to key.txt, next to cmdline.txt"
        )),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_open_installation_has_the_parameter_and_no_key() {
        let key = proa_key::ClusterKey::from_random([1; 16]).reveal();
        let text = format!("# a  stick\na=1 proa.key={key} proa.open=false");
        assert_eq!(super::with_open(&text), "# a  stick\na=1\nproa.open");
    }

    #[test]
    fn a_key_under_a_misspelt_name_is_refused_and_not_printed() {
        let key = proa_key::ClusterKey::from_random([1; 16]).reveal();
        assert_eq!(super::wrong(&format!("proa.key={key}")), None);
        for name in
            ["PROA.KEY=", "Proa.key=", "proa_key=", "proa-key=", "proa.kye=", "proa.key = ", "proa.key:"]
        {
            let error = super::wrong(&format!("quiet {name}{key}")).expect(name);
            assert!(error.contains("did you mean proa.key?") && !error.contains(&key[..9]), "{error}");
        }
    }
}
