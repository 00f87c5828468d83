//! The client-only build saves and verifies snapshots, but has no database to open one with.

use std::io::{self, Read};
use std::{fs::File, path::Path};

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

use crate::etcdctl::{Context, args::Args, failure::Failure};

const HASH_BYTES: u64 = 32;

/// Compares the file with the SHA-256 at its end.
pub fn check(path: &Path) -> Result<(), Failure> {
    let matches = || {
        let (file, mut hash, mut expected) = (File::open(path)?, IoWrapper(Sha256::new()), Vec::new());
        io::copy(&mut (&file).take(file.metadata()?.len().saturating_sub(HASH_BYTES)), &mut hash)?;
        (&file).read_to_end(&mut expected).map(|_| hash.0.finalize()[..] == expected)
    };
    let is_intact = matches().map_err(|error: io::Error| super::could_not("read", path, &error))?;
    is_intact.then_some(()).ok_or_else(|| Failure::error("the snapshot does not match its checksum"))
}

fn unavailable() -> Failure {
    Failure::error("the client-only build cannot open a database; run this command on a machine")
}

pub async fn status(_: &Context) -> Result<(), Failure> {
    Err(unavailable())
}

pub async fn restore(_: &Context) -> Result<(), Failure> {
    Err(unavailable())
}

pub fn defrag_offline(_: &Args) -> Result<(), Failure> {
    Err(unavailable())
}
