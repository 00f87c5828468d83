//! `proa-provision`: applies a machine's user data.

use std::process::ExitCode;

use argh::{ArgsInfo, FromArgs};
use proa_base::{cli, usage::Usage};
use proa_provision_agent::{encryption, every_boot, first_boot, instance};

use crate::{Applet, init::KNOWN};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "proa-provision", link: "/usr/bin/proa-provision", main, usage };

/// Apply this machine's user data. systemd runs all commands except skip and encrypt-disk.
#[derive(FromArgs, ArgsInfo)]
struct Arguments {
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand)]
enum Command {
    Skip(Skip),
    EncryptDisk(EncryptDisk),
    UnlockDisk(UnlockDisk),
    ConfirmParameters(ConfirmParameters),
    TrustRelease(TrustRelease),
    FirstBoot(FirstBoot),
    Prepare(Prepare),
    Commands(Commands),
    Metadata(Metadata),
}

/// Continue the boot without the user data that has failed. The keys that let you in are kept.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "skip")]
struct Skip {}

/// Encrypt a blank data disk, or attach one that the cluster key unlocks. It is unlocked at every boot.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "encrypt-disk")]
struct EncryptDisk {
    /// erase the device even if it has data
    #[argh(switch)]
    overwrite: bool,
    /// the disk or partition, such as /dev/sdb
    #[argh(positional)]
    device: String,
    /// its name in /dev/mapper
    #[argh(positional)]
    name: String,
}

/// Unlock one of this machine's encrypted data disks.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "unlock-disk")]
struct UnlockDisk {
    /// the UUID in its LUKS header
    #[argh(positional)]
    uuid: String,
}

/// Let this encrypted machine unlock itself with the kernel parameters that its boot partition has now.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "confirm-parameters")]
struct ConfirmParameters {}

/// Let the release in the other slot unlock this encrypted machine. The updater runs this.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "trust-release")]
struct TrustRelease {
    /// its root hash, followed by .verified, .unmeasured (for 0.2.0) or .unknown
    #[argh(positional)]
    release: String,
}

/// Fetch and apply the user data, and then start the system.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "first-boot")]
struct FirstBoot {}

/// Restrict access to the metadata service, and write the files in /run and /tmp.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "prepare")]
struct Prepare {}

/// Run the unit commands of a cloud-config.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "commands")]
struct Commands {}

/// Write the machine's addresses to /run/metadata/coreos.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "metadata")]
struct Metadata {}

fn usage() -> Usage {
    proa_base::usage::of::<Arguments>(APPLET.name).with_examples(&[
        "proa-provision skip",
        "proa-provision encrypt-disk /dev/sdb data",
        "proa-provision unlock-disk 0b6ee4f1-51a3-4c2d-9d60-7f1c2f6f2a11",
        "proa-provision confirm-parameters",
        "proa-provision trust-release HASH.verified",
        "proa-provision first-boot",
        "proa-provision prepare",
        "proa-provision commands",
        "proa-provision metadata",
    ])
}

fn main(args: Vec<String>) -> ExitCode {
    let result = match cli::parse(&usage(), proa_base::flags::normalise(&args, &["overwrite"]))
        .map(|Arguments { command }| command)
    {
        Err(status) => return status,
        Ok(_) if !proa_base::copied::is_machine() => Err("this command runs only on a Proa machine".into()),
        Ok(Command::Skip(_)) => first_boot::skip(),
        Ok(Command::EncryptDisk(EncryptDisk { overwrite, device, name })) => {
            encryption::add_disk(&device, &name, overwrite)
                .map(|path| println!("{device} is encrypted, and unlocked as {path}"))
        }
        Ok(Command::UnlockDisk(UnlockDisk { uuid })) => proa_boot::encryption::unlock_data_disk(&uuid),
        Ok(Command::ConfirmParameters(_)) => proa_boot::encryption::confirm_parameters(),
        Ok(Command::TrustRelease(TrustRelease { release })) => proa_boot::encryption::trust_release(&release),
        Ok(Command::FirstBoot(_)) => first_boot::run(&KNOWN),
        Ok(Command::Prepare(_)) => {
            let result = every_boot::prepare();
            instance::report_change();
            result
        }
        Ok(Command::Commands(_)) => every_boot::run_commands(),
        Ok(Command::Metadata(_)) => every_boot::write_metadata(),
    };
    result.map_or_else(|error| cli::fail(APPLET.name, &std::io::Error::other(error)), |()| ExitCode::SUCCESS)
}
