//! The installation medium: `install.cpio`, which the boot loader appends to the initramfs, or the ISO.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_base::text::decode_any;
use proa_update_model::hash::Sha256;
use proa_update_model::metadata::{ImageManifest, KeySet};

use super::Result;
use crate::boot_partition::{WORDS_FILE, lines};
use crate::{disks::SYS_BLOCK, error::file, mounts::told, sys};

const DIRECTORY: &str = "/install";
const IMAGE: &str = "proa.img.zst";
const SIGNATURE: &str = "proa.img.sig";
/// The release keys, in the initrd.
const TRUSTED_KEYS: &str = "/keys.json";
const ISO_LABEL: &[u8; 13] = b"PROA_INSTALL ";
/// Source: ECMA-119, the volume identifier in the primary volume descriptor.
const ISO_LABEL_OFFSET: u64 = 0x8028;

/// The medium's files. Dropping it unmounts an ISO.
pub struct Medium {
    is_mounted: bool,
}

impl Medium {
    pub fn find() -> Result<Option<Self>> {
        let directory = Path::new(DIRECTORY);
        if directory.join(IMAGE).exists() {
            return Ok(Some(Self { is_mounted: false }));
        }
        let mut devices = fs::read_dir(SYS_BLOCK)?.flatten().map(|it| Path::new("/dev").join(it.file_name()));
        let Some(device) = devices.find(|device| is_iso(device)) else { return Ok(None) };
        fs::create_dir_all(directory)?;
        told(sys::mount(&device, directory, "iso9660", libc::MS_RDONLY, ""), "mount", &device)?;
        Ok(Some(Self { is_mounted: true }))
    }

    pub fn path(&self) -> &Path {
        Path::new(DIRECTORY)
    }

    /// The parameters in its `cmdline.txt`.
    pub fn parameters(&self) -> Result<String> {
        let text = decode_any(&fs::read(self.path().join(WORDS_FILE)).unwrap_or_default());
        let lines: std::result::Result<Vec<_>, _> = lines(&text).collect();
        Ok(lines.map_err(|error| format!("{WORDS_FILE}, {error}"))?.join(" "))
    }

    /// The compressed image and its uncompressed size. It is read only once, because a remote medium can change.
    pub fn verified_image(&self) -> Result<(Vec<u8>, u64)> {
        let read = |path: &Path| fs::read(path).map_err(file("read", path));
        let trusted = KeySet::parse(&read(Path::new(TRUSTED_KEYS))?)?;
        let manifest =
            ImageManifest::verify(&read(&self.path().join(SIGNATURE))?, &trusted).map_err(|error| {
                format!("{SIGNATURE} is invalid: {error}; use the initrd and the image of one build")
            })?;
        let image = read(&self.path().join(IMAGE))?;
        if Sha256::of(&image) != manifest.sha256 {
            return Err(
                format!("{IMAGE} does not match its signature; copy the installation files again").into()
            );
        }
        if !self.is_mounted {
            // Frees its memory for the decompression.
            fs::remove_file(self.path().join(IMAGE))?;
        }
        Ok((image, manifest.disk_bytes))
    }
}

impl Drop for Medium {
    fn drop(&mut self) {
        if self.is_mounted {
            // A failure only keeps the drive busy.
            let _ = sys::unmount(self.path());
        }
    }
}

/// Whether a device holds the installation ISO.
pub fn is_iso(device: &Path) -> bool {
    let mut label = [0; ISO_LABEL.len()];
    File::open(device).and_then(|it| it.read_exact_at(&mut label, ISO_LABEL_OFFSET)).is_ok()
        && label == *ISO_LABEL
}
