//! Reads a snapshot file on the operator's computer.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use digest_io::IoWrapper;
use proa_backup_model::contents::Contents;
use proa_etcd_api::mvccpb::KeyValue;
use proa_etcd_store::snapshot::bolt::{BadFile, Bolt, Bytes};
use proa_machine_api::Result;
use prost::Message;
use sha2::{Digest, Sha256};

/// A snapshot is a bbolt database followed by its SHA-256.
const CHECKSUM_BYTES: u64 = 32;

struct Database {
    file: File,
    size_bytes: u64,
}

impl Bytes for Database {
    fn len(&self) -> u64 {
        self.size_bytes
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> std::result::Result<(), String> {
        self.file.read_exact_at(out, offset).map_err(|error| error.to_string())
    }
}

/// Verifies a snapshot and reads its keys.
pub fn inspect(path: &str) -> Result<Contents> {
    let mut file = File::open(path)?;
    let size_bytes = file.metadata()?.len().saturating_sub(CHECKSUM_BYTES);
    let (mut digest, mut checksum) = (IoWrapper(Sha256::new()), Vec::new());
    io::copy(&mut (&file).take(size_bytes), &mut digest)?;
    file.read_to_end(&mut checksum)?;
    if digest.0.finalize()[..] != checksum {
        return Err(
            "it is damaged, truncated or not a snapshot; expected a file from etcdctl snapshot save".into()
        );
    }
    let mut contents = Contents::default();
    Bolt::open(&Database { file, size_bytes })?.each("key", &mut |_, record| {
        let record = KeyValue::decode(record).map_err(|error| BadFile::Io(error.to_string()))?;
        // A tombstone has only a key.
        contents.apply(&String::from_utf8_lossy(&record.key), (record.version > 0).then_some(&record.value));
        Ok(())
    })?;
    Ok(contents)
}
