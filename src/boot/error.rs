//! Why a machine does not start, or a system is not installed.

use crate::{identity::IdentityError, mounts::MountError};
use proa_key::BadFile;
use proa_update_disk::{DiskError, SealError, SlotError};
use proa_update_model::layout;
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// Why the machine does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no disk with a system slot (partition type {}) was detected within {} s{seen}", layout::SLOT_TYPE, waited.as_secs())]
    NoDisk { waited: Duration, seen: String },
    #[error(
        "no slot is bootable; write the image to the disk again, or boot another system and \
         change a slot's flags with slotctl"
    )]
    NoSlot { why: Vec<String> },
    #[error("{} has no state partition (type {})", disk.display(), layout::STATE_TYPE)]
    NoState { disk: PathBuf },
    #[error("cannot use the state partition: its file system must be {}", layout::STATE_FILE_SYSTEM)]
    State(#[source] MountError),
    #[error("partition {number} of {} is in the partition table, but the kernel has no device for it", disk.display())]
    NoDevice { number: u32, disk: PathBuf },
    #[error("{0}")]
    Encryption(String),
    #[error("cannot install Proa: {0}")]
    Unattended(String),
    #[error("the boot record from the first stage is missing")]
    NoRecord(#[source] io::Error),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot {action}")]
    System { action: &'static str, source: io::Error },
}

/// Says what was being done when the system said no.
pub fn cannot(action: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::System { action, source }
}

/// Why nothing was installed. What is wrong with the order is found before anything is written.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum InstallError {
    #[error("proa-install must be run on a machine that has booted Proa")]
    NotRunning(#[source] io::Error),
    #[error("{} is not a disk on this machine; available disks", .0.display())]
    NoDisk(PathBuf),
    #[error("the running system is on {}; boot from another disk to install to this one", .0.display())]
    Running(PathBuf),
    #[error("{} is in use: one of its partitions is mounted", .0.display())]
    InUse(PathBuf),
    #[error("{} has {bytes}-byte sectors; only 512 and 4096 are supported", path.display())]
    Sectors { path: PathBuf, bytes: u32 },
    #[error("{} is too small: {have_mib} MiB, at least {need_mib} MiB required", path.display())]
    Small { path: PathBuf, have_mib: u64, need_mib: u64 },
    #[error("{} is not empty; use --overwrite to erase everything on it", .0.display())]
    NotEmpty(PathBuf),
    #[error("the system on {} has no {what}", disk.display())]
    Incomplete { disk: PathBuf, what: &'static str },
    #[error("this system has no cluster key to install")]
    Key(#[source] BadFile),
    #[error("verification failed: the data read from {} differs from what was written", .0.display())]
    Unread(PathBuf, #[source] io::Error),
    #[error("cannot {action} {}", path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Start(#[from] StartError),
}

/// Says what was done to which file when an error of the system's came.
pub fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> InstallError {
    move |source| InstallError::File { action, path: path.to_owned(), source }
}
