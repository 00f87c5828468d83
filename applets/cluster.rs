//! `proa cluster`: runs `proa-qemu` from the package, which it downloads if only the binary is installed.

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use proa_base::cli;
use proa_update_download::publisher::{self, Publisher};
use proa_update_model::metadata::feed::role;

/// The word after `proa`.
pub const NAME: &str = "cluster";
const PROGRAM: &str = "proa-qemu";
/// The program's path in the package's archive.
const IN_ARCHIVE: &str = "proa/bin/proa-qemu";
const HELP: &str = "Usage: proa cluster [FLAG...]

Boot a demo cluster in QEMU. The first run downloads and verifies the newest stable release.
After that, --help lists the flags.

Environment:
  PROA_FEED              URL of the feed (default: that of this build's repository)
  PROA_FEED_FINGERPRINT  fingerprint of its keys, if they are another publisher's
";
const NO_IMAGE: &str = "there is no image, and this build knows no feed; set PROA_FEED to the URL of one, install \
                        Proa's package, or run `make run` in a checkout";

/// Replaces this process with `proa-qemu`.
pub fn start(arguments: Vec<String>) -> ExitCode {
    let beside = env::current_exe().unwrap_or_default().with_file_name(PROGRAM);
    let program = if beside.exists() {
        Ok(beside)
    } else if arguments.iter().any(|it| matches!(it.as_str(), "-h" | "--help")) {
        let Some(program) = cache().ok().and_then(|it| downloaded(&it)) else {
            print!("{HELP}");
            return ExitCode::SUCCESS;
        };
        Ok(program)
    } else {
        download()
    };
    let error = program.map_or_else(
        |error| error,
        |program| {
            let error = Command::new(&program).arg0("proa").arg(NAME).args(arguments).exec();
            format!("cannot run {}: {error}", program.display()).into()
        },
    );
    cli::fail("proa", &*error)
}

fn cache() -> Result<PathBuf, Box<dyn Error>> {
    let cache = xdg::BaseDirectories::with_prefix("proa").get_cache_home();
    Ok(cache.ok_or("there is no cache directory; set HOME")?.join("package"))
}

/// The program of the last download.
fn downloaded(cache: &Path) -> Option<PathBuf> {
    let is_complete =
        |path: &PathBuf| path.file_name().is_some_and(|it| !it.as_encoded_bytes().starts_with(b"."));
    let releases = fs::read_dir(cache).ok()?.flatten().map(|it| it.path());
    releases.filter(is_complete).map(|it| it.join(IN_ARCHIVE)).find(|it| it.exists())
}

fn download() -> Result<PathBuf, Box<dyn Error>> {
    if (env::consts::OS, env::consts::ARCH) != ("linux", "x86_64") {
        return Err("the demo cluster requires Linux on x86-64".into());
    }
    let (cache, runtime) = (cache()?, tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    // The last download stands in only for the publisher that it came from.
    let source = ["PROA_FEED", "PROA_FEED_FINGERPRINT"].map(|it| env::var(it).unwrap_or_default()).join(" ");
    let source_file = cache.with_extension("source");
    let is_same_source = source == " " || fs::read_to_string(&source_file).is_ok_and(|it| it == source);
    let mut publisher =
        match (runtime.block_on(Publisher::connect()), downloaded(&cache).filter(|_| is_same_source)) {
            (Ok(publisher), _) => publisher,
            (Err(error @ (publisher::Error::NoFeed | publisher::Error::Request(_))), Some(program)) => {
                eprintln!("proa: {error}; using the last download");
                return Ok(program);
            }
            (Err(publisher::Error::NoFeed), None) => return Err(NO_IMAGE.into()),
            (Err(error), _) => return Err(error.into()),
        };
    let (entry, file) = publisher.newest(role::ARCHIVE, env::consts::ARCH)?;
    let directory = cache.join(file.sha256.to_string());
    if !directory.exists() {
        println!(
            "downloading Proa {} ({} MiB) into {}",
            entry.version,
            file.size_bytes >> 20,
            cache.display()
        );
        let archive = runtime.block_on(publisher.download(&file))?;
        unpack(&archive, &cache, &directory)
            .map_err(|error| format!("cannot unpack {} into {}: {error}", file.name, cache.display()))?;
    }
    fs::write(source_file, source)?;
    Ok(directory.join(IN_ARCHIVE))
}

/// Unpacks an archive as `directory`, which then replaces everything else in `cache`.
fn unpack(archive: &[u8], cache: &Path, directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(cache)?;
    let lock = fs::File::open(cache)?;
    lock.lock()?;
    if directory.exists() {
        return Ok(());
    }
    let partial = tempfile::tempdir_in(cache)?;
    tar::Archive::new(zstd::Decoder::new(archive)?).unpack(partial.path())?;
    fs::rename(partial.path(), directory)?;
    let mut others = fs::read_dir(cache)?.flatten().map(|it| it.path()).filter(|it| it != directory);
    others.try_for_each(fs::remove_dir_all)
}
