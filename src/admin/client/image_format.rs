//! Recognizes the files in which the OS is distributed.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_machine_api::{About, Result};

const SECTOR_BYTES: u64 = 512;
/// Source of both: the UEFI specification, "GPT Header".
const GPT_SIGNATURE: &[u8] = b"EFI PART";
const GPT_ALTERNATE_LBA_OFFSET: u64 = 32;

#[derive(Clone, Copy)]
pub enum Format {
    Raw,
    Zstd,
    Qcow2,
    Iso,
}

impl Format {
    /// Also refuses a truncated file, unless it must be unpacked to tell.
    pub fn detect(path: &Path) -> Result<Self> {
        let file = File::open(path).about(path.display())?;
        let signatures: [(u64, &[u8], Self); 4] = [
            (0, b"\x28\xb5\x2f\xfd", Self::Zstd),
            (0, b"QFI\xfb", Self::Qcow2),
            (0x8028, b"PROA_INSTALL", Self::Iso),
            (SECTOR_BYTES, GPT_SIGNATURE, Self::Raw),
        ];
        let (.., format) = signatures
            .into_iter()
            .find(|(offset, signature, _)| has_bytes(&file, *offset, signature))
            .ok_or_else(|| {
                format!("{}: expected proa.img, proa.img.zst, proa.qcow2 or proa.iso", path.display())
            })?;
        if matches!(format, Self::Raw | Self::Iso) {
            check_complete(path, path)?;
        }
        Ok(format)
    }
}

/// Checks that `disk`, which is `image` or was unpacked from it, ends with the backup of its partition table.
pub fn check_complete(disk: &Path, image: &Path) -> Result {
    let file = File::open(disk).about(disk.display())?;
    let mut lba = [0; 8];
    let is_complete = has_bytes(&file, SECTOR_BYTES, GPT_SIGNATURE)
        && file.read_exact_at(&mut lba, SECTOR_BYTES + GPT_ALTERNATE_LBA_OFFSET).is_ok()
        && has_bytes(&file, u64::from_le_bytes(lba).saturating_mul(SECTOR_BYTES), GPT_SIGNATURE);
    is_complete.then_some(()).ok_or_else(|| {
        format!("{}: the image is truncated or damaged; download it again", image.display()).into()
    })
}

fn has_bytes(file: &File, offset: u64, expected: &[u8]) -> bool {
    let mut bytes = vec![0; expected.len()];
    file.read_exact_at(&mut bytes, offset).is_ok() && bytes == expected
}
