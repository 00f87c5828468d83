//! `proa-release`: makes releases, on the machine that publishes them.

mod feed_command;
mod rebuild_command;

use argh::{ArgsInfo, FromArgs};
use proa_base::cli;
use proa_release::{
    ARCHITECTURE, bases, disk,
    error::{Error, file},
    inspect, key_folder, keys, metadata, payload, sbom, seal,
};
use proa_update_model::version::Version;
use ring::signature::Ed25519KeyPair;
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::SystemTime,
};

/// Lower than any release.
const ANY_VERSION: &str = "0";

const EXAMPLES: &[&str] = &[
    "proa-release bases --keys keys public build/releases",
    "proa-release disk --boot 1+64 --slot-a 65+192 --slot-b 257+192 --state 449+512 proa.img",
    "proa-release feed --keys keys --add build/dist --security --fix openssl public",
    "proa-release inspect release.json",
    "proa-release keygen keys",
    "proa-release linked build/linked",
    "proa-release metadata --app ID --version 1.1.0 --slot slot --payload full --key keys/release.pk8 -o release.json",
    "proa-release payload --new slot --rsa-key keys/payload-key.pem -o full",
    "proa-release rebuild --keys keys public",
    "proa-release renew --root-key /media/usb/root.pk8 keys",
    "proa-release rotate --trusted keys.json --key old.pk8 --new-key new.pk8 --key-set next.json -o signed.json",
    "proa-release sbom --root build/root --debian DIR --linked build/linked --version 1.1.0 -o sbom.spdx.json",
    "proa-release seal --version 1.1.0 slot",
    "proa-release sign-image --key release.pk8 --trusted keys.json --disk-bytes 1042284544 -o proa.img.sig proa.img.zst",
];

/// Build and sign OS releases.
#[derive(FromArgs, ArgsInfo)]
struct Arguments {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Bases(Bases),
    Disk(Disk),
    Feed(feed_command::Feed),
    Inspect(Inspect),
    Keygen(Keygen),
    Linked(Linked),
    Metadata(Metadata),
    Payload(Payload),
    Rebuild(rebuild_command::Rebuild),
    Renew(Renew),
    Rotate(Rotate),
    Sbom(Sbom),
    Seal(Seal),
    SignImage(SignImage),
}

/// Restore the slots of a feed's recent releases, so that the next release gets deltas from them.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "bases")]
struct Bases {
    /// the feed's directory
    #[argh(positional)]
    feed: PathBuf,
    /// the directory of the releases
    #[argh(positional)]
    releases: PathBuf,
    /// the key directory
    #[argh(option, arg_name = "dir")]
    keys: PathBuf,
}

/// Sign a compressed disk image for the unattended installer.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "sign-image")]
struct SignImage {
    /// the compressed image
    #[argh(positional)]
    image: PathBuf,
    /// its uncompressed size
    #[argh(option)]
    disk_bytes: u64,
    /// a private release key
    #[argh(option)]
    key: Vec<PathBuf>,
    /// the key set in the installer's initrd
    #[argh(option)]
    trusted: PathBuf,
    /// the signature file to write
    #[argh(option, short = 'o')]
    output: PathBuf,
}

/// Write the partition table of a disk image. Specify each partition as START+LENGTH in MiB.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "disk")]
struct Disk {
    /// the disk image, which must already have its final size
    #[argh(positional)]
    path: PathBuf,
    /// the boot partition
    #[argh(option)]
    boot: disk::Extent,
    /// the slot that contains the system
    #[argh(option)]
    slot_a: disk::Extent,
    /// the slot that receives the first update
    #[argh(option)]
    slot_b: disk::Extent,
    /// the state partition, mounted at /var
    #[argh(option)]
    state: disk::Extent,
    /// mark slot A as bootable
    #[argh(switch)]
    bootable: bool,
}

/// Generate signing keys, and the public keys that go into the image.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "keygen")]
struct Keygen {
    /// the key directory
    #[argh(positional)]
    path: PathBuf,
    /// generate only a release key, as the file PATH, for use with rotate
    #[argh(switch)]
    release_key_only: bool,
}

/// Append the dm-verity hash tree to a squashfs and print the root hash.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "seal")]
struct Seal {
    /// the squashfs file, which becomes a slot image
    #[argh(positional)]
    slot: PathBuf,
    /// version of the system in the slot
    #[argh(option)]
    version: Version,
}

/// Create and sign a release's metadata.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "metadata")]
struct Metadata {
    /// application ID, in braces
    #[argh(option)]
    app: String,
    /// version of the release
    #[argh(option)]
    version: Version,
    /// the sealed slot image
    #[argh(option)]
    slot: PathBuf,
    /// a payload; repeat it for each one, and pass one --from for each delta, in the same order
    #[argh(option)]
    payload: Vec<PathBuf>,
    /// release.json of the base release of a delta
    #[argh(option)]
    from: Vec<PathBuf>,
    /// oldest version that may install this release (default 0)
    #[argh(option, default = "ANY_VERSION.parse().expect(\"a version\")")]
    minimum: Version,
    /// days until the release expires (default 365)
    #[argh(option, default = "365")]
    expires_days: u64,
    /// private signing key; repeat it to meet the key set's threshold
    #[argh(option)]
    key: Vec<PathBuf>,
    /// key set that the machines trust, against which the release is verified (default: keys.json next to
    /// the first --key)
    #[argh(option)]
    trusted: Option<PathBuf>,
    /// a signed key set from rotate; repeat it for each one, oldest first
    #[argh(option)]
    keys: Vec<PathBuf>,
    /// output file
    #[argh(option, short = 'o')]
    output: PathBuf,
}

/// Create a full or delta update payload.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "payload")]
struct Payload {
    /// slot image of the new release
    #[argh(option)]
    new: PathBuf,
    /// slot image of the base release; omit it for a full payload
    #[argh(option)]
    old: Option<PathBuf>,
    /// RSA key that signs the payload
    #[argh(option)]
    rsa_key: PathBuf,
    /// compression level from 1 to 19 (default 19); level 3 is ten times faster, for tests
    #[argh(option, default = "payload::LEVEL")]
    level: i32,
    /// output file
    #[argh(option, short = 'o')]
    output: PathBuf,
}

/// Rotate the release key in a key directory. Machines receive the new key with the next release.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "renew")]
struct Renew {
    /// the key directory
    #[argh(positional)]
    path: PathBuf,
    /// the root key (default: root.pk8 in the key directory)
    #[argh(option, arg_name = "file")]
    root_key: Option<PathBuf>,
    /// add or replace the root key; the file is created if it does not exist
    #[argh(option, arg_name = "file")]
    new_root_key: Option<PathBuf>,
    /// also replace the RSA payload key, after which machines of Proa 0.2 can no longer update
    #[argh(switch)]
    new_payload_key: bool,
}

/// Create the successor of a key set that has several keys. Keys of both sets sign it.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "rotate")]
struct Rotate {
    /// key set that the machines trust
    #[argh(option)]
    trusted: PathBuf,
    /// root key of the trusted set, and its release keys if it has no root key or Proa 0.2 still runs
    #[argh(option)]
    key: Vec<PathBuf>,
    /// private key of the new set; repeat it for each key, including those that are kept
    #[argh(option)]
    new_key: Vec<PathBuf>,
    /// number of signatures that the new set requires (default 1)
    #[argh(option, default = "1")]
    threshold: usize,
    /// output file for the new set, to be included in new images
    #[argh(option)]
    key_set: PathBuf,
    /// output file for the signed set, to be included in releases
    #[argh(option, short = 'o')]
    output: PathBuf,
}

/// Save the components that are compiled into the binary, for the SBOM. The image build runs this in the repository.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "linked")]
struct Linked {
    /// the output directory
    #[argh(positional)]
    directory: PathBuf,
}

/// Generate the SBOM of an image, or install its license texts. The image build runs this.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "sbom")]
struct Sbom {
    /// the image's root file system
    #[argh(option)]
    root: PathBuf,
    /// directory of the unpacked Debian packages
    #[argh(option)]
    debian: PathBuf,
    /// directory that the command linked has written
    #[argh(option)]
    linked: PathBuf,
    /// version of the image
    #[argh(option)]
    version: String,
    /// copy the license texts to usr/share/licenses in the root file system
    #[argh(switch)]
    install_licenses: bool,
    /// creation time to record, in Unix seconds (default 0)
    #[argh(option, default = "0")]
    created: u64,
    /// output file for the SBOM, in SPDX JSON format
    #[argh(option, short = 'o')]
    output: Option<PathBuf>,
}

/// Describe a slot image, a payload, a release.json, a feed or a key set.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "inspect")]
struct Inspect {
    /// the file to describe
    #[argh(positional)]
    file: PathBuf,
}

fn main() -> ExitCode {
    proa_base::version::set_commit(option_env!("PROA_COMMIT"));
    let usage = proa_base::usage::of::<Arguments>("proa-release").with_examples(EXAMPLES);
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let arguments: Arguments = match cli::parse(&usage, words) {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    match run(arguments.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => cli::fail(usage.name, &error),
    }
}

fn run(command: Command) -> Result<(), Error> {
    match command {
        Command::Bases(Bases { feed, releases, keys }) => {
            bases::restore(&feed, &keys, ARCHITECTURE, &releases)?
        }
        Command::Disk(Disk { path, boot, slot_a, slot_b, state, bootable }) => {
            disk::write(&path, &disk::Parts { boot, slot_a, slot_b, state, is_bootable: bootable })?;
        }
        Command::Feed(arguments) => arguments.run()?,
        Command::Inspect(arguments) => print!("{}", inspect::inspect(&arguments.file)?),
        Command::Keygen(arguments) if arguments.release_key_only => {
            keys::generate_release_key(&arguments.path)?;
        }
        Command::Keygen(Keygen { path, .. }) => {
            let fingerprint = key_folder::generate(&path)?.fingerprint();
            println!("created NEW signing keys in {}, with the fingerprint {fingerprint}", path.display());
            println!("machines installed with other keys refuse the releases that these sign");
            println!("back up the directory, and keep {} offline", key_folder::ROOT_KEY);
        }
        Command::Linked(arguments) => sbom::linked::save(&arguments.directory)?,
        Command::Rebuild(arguments) => arguments.run()?,
        Command::Metadata(arguments) => metadata(arguments)?,
        Command::Payload(arguments) => payload(&arguments)?,
        Command::Renew(Renew { path, root_key, new_root_key, new_payload_key }) => {
            let renewal =
                key_folder::Renewal { root_key, new_root_key, replaces_payload_key: new_payload_key };
            let keys = key_folder::renew(&path, &renewal)?;
            println!(
                "created key set {}; new images include it, and machines receive it with the next release",
                keys.epoch
            );
            println!("its fingerprint is {}", keys.fingerprint());
        }
        Command::Rotate(arguments) => rotate(&arguments)?,
        Command::Sbom(arguments) => sbom(&arguments)?,
        Command::SignImage(SignImage { image, disk_bytes, key, trusted, output }) => {
            let keys: Vec<_> = key.iter().map(|path| keys::release_key(path)).collect::<Result<_, _>>()?;
            let trusted = metadata::read_key_set(&trusted)?;
            write(&output, metadata::sign_image(&image, disk_bytes, &keys, &trusted)?.as_bytes())?;
        }
        Command::Seal(arguments) => println!("{}", seal::seal(&arguments.slot, &arguments.version)?),
    }
    Ok(())
}

fn payload(arguments: &Payload) -> Result<(), Error> {
    if !payload::LEVELS.contains(&arguments.level) {
        return Err(Error::Argument(format!(
            "--level {}: expected 1 to {}",
            arguments.level,
            payload::LEVEL
        )));
    }
    let key = keys::PayloadKey::read(&arguments.rsa_key)?;
    let new = seal::Slot::read(&arguments.new)?;
    let old = arguments.old.as_deref().map(seal::Slot::read).transpose()?;
    write(&arguments.output, &payload::make(&new, old.as_ref(), &key, arguments.level)?)
}

fn metadata(arguments: Metadata) -> Result<(), Error> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now_unix_s =
        now.map_err(|_| Error::Argument("the system clock is set before 1970".to_owned()))?.as_secs();
    let wanted = metadata::Wanted {
        app: arguments.app,
        version: arguments.version,
        expires_unix_s: now_unix_s.saturating_add(arguments.expires_days.saturating_mul(86_400)),
        minimum: arguments.minimum,
        slot: &arguments.slot,
        payloads: arguments.payload,
        origins: arguments.from,
    };
    let beside = || arguments.key.first().map(|key| key.with_file_name(key_folder::KEY_SET));
    let trusted = arguments.trusted.clone().or_else(beside);
    let trusted =
        trusted.ok_or_else(|| Error::Argument("--key is required to sign the release".to_owned()))?;
    let trusted = metadata::read_key_set(&trusted)?;
    let chain: Result<_, _> = arguments.keys.iter().map(|path| metadata::read_envelope(path)).collect();
    let release = metadata::release(wanted)?;
    let json = metadata::sign(&release, &release_keys(&arguments.key)?, chain?, &trusted)?;
    write(&arguments.output, json.as_bytes())
}

fn rotate(arguments: &Rotate) -> Result<(), Error> {
    let trusted = metadata::read_key_set(&arguments.trusted)?;
    let (old, new) = (release_keys(&arguments.key)?, release_keys(&arguments.new_key)?);
    let (next, json) = metadata::rotate(&trusted, &old, &new, arguments.threshold)?;
    write(&arguments.output, json.as_bytes())?;
    write(&arguments.key_set, &next.render())
}

fn sbom(arguments: &Sbom) -> Result<(), Error> {
    let Sbom { root, debian, linked, version, install_licenses, created, output } = arguments;
    let build = sbom::Build { root, debian, linked, version };
    if *install_licenses {
        build.install_licenses()?;
    }
    match output {
        Some(path) => write(path, build.sbom(*created)?.as_bytes()),
        None if *install_licenses => Ok(()),
        None => Err(Error::Argument("specify --output or --install-licenses".to_owned())),
    }
}

fn release_keys(paths: &[PathBuf]) -> Result<Vec<Ed25519KeyPair>, Error> {
    paths.iter().map(|path| keys::release_key(path)).collect()
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    fs::write(path, bytes).map_err(file("writing", path))
}
