//! The files that an image build leaves in its folder.

use crate::{disk, error::Error};
use std::path::{Path, PathBuf};

/// The disk, and the same as it is downloaded.
const DISK: &str = "proa.img";
const PACKED_DISK: &str = "proa.img.zst";

/// A folder with the kernel, the initrd and the disk of one image.
#[derive(Clone, Debug)]
pub struct Image {
    dir: PathBuf,
    disk: PathBuf,
}

impl Image {
    /// The image in `dir`.
    ///
    /// # Errors
    /// [`Error::NoImage`] with the first file that is missing.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let has = |name: &&str| dir.join(name).is_file();
        let disk = [DISK, PACKED_DISK].into_iter().find(has);
        match (["vmlinuz", "initrd"].into_iter().find(|name| !has(name)), disk) {
            (None, Some(disk)) => Ok(Self { dir: dir.to_owned(), disk: dir.join(disk) }),
            (missing, _) => Err(Error::NoImage { dir: dir.to_owned(), missing: missing.unwrap_or(DISK) }),
        }
    }

    /// The image with a disk that machines can be made from: it is unpacked to `dir` if the
    /// image has it only as it is downloaded.
    ///
    /// # Errors
    /// [`Error::Io`] when it is damaged, or when there is no room for it.
    pub fn unpacked(self, dir: &Path) -> Result<Self, Error> {
        if !self.disk.ends_with(PACKED_DISK) {
            return Ok(self);
        }
        let disk = dir.join(DISK);
        disk::unpack(&self.disk, &disk)?;
        Ok(Self { disk, ..self })
    }

    /// The kernel, a bzImage.
    pub fn kernel(&self) -> PathBuf {
        self.dir.join("vmlinuz")
    }

    /// The initial RAM disk: the binary as `/init`.
    pub fn initrd(&self) -> PathBuf {
        self.dir.join("initrd")
    }

    /// The disk.
    pub fn disk(&self) -> PathBuf {
        self.disk.clone()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_missing_file_and_its_cure_are_named() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("vmlinuz"), "").unwrap();
        let line = Image::open(dir.path()).unwrap_err().to_string();
        assert!(line.ends_with("initrd is missing; run `make image` to build it"), "{line}");
        fs::write(dir.path().join("initrd"), "").unwrap();
        let line = Image::open(dir.path()).unwrap_err().to_string();
        assert!(line.ends_with("proa.img is missing; run `make image` to build it"), "{line}");
        fs::write(dir.path().join("proa.img"), "").unwrap();
        assert!(Image::open(dir.path()).is_ok());
    }

    #[test]
    fn a_packed_disk_is_unpacked_elsewhere() {
        let (dir, run) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let disk = [b"begin".to_vec(), vec![0; 3 << 20], b"end".to_vec()].concat();
        for name in ["vmlinuz", "initrd"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        fs::write(dir.path().join(PACKED_DISK), zstd::encode_all(&*disk, 1).unwrap()).unwrap();
        let image = Image::open(dir.path()).unwrap().unpacked(run.path()).unwrap();
        assert_eq!(image.disk(), run.path().join(DISK));
        assert_eq!(fs::read(image.disk()).unwrap(), disk);
        fs::write(dir.path().join(PACKED_DISK), "damaged").unwrap();
        let run = tempfile::tempdir().unwrap();
        assert!(Image::open(dir.path()).unwrap().unpacked(run.path()).is_err());
    }
}
