//! Appends that go to the disk past the page cache.
//!
//! A log is read only when a member starts, so the kernel soon gives its pages to others. It would then
//! read each from the disk before a part of it is overwritten, while a client waits. A direct write needs
//! no page. It is of whole blocks, so the beginning of the last block is kept here and written again,
//! as the page cache would do.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

/// What the place, the length and the memory of a write are multiples of; so is a segment's size.
const BLOCK_BYTES: usize = 4096;

/// The end of what was appended to one file.
#[derive(Debug, Default)]
pub struct Tail {
    /// Where the last append ended.
    end: Option<u64>,
    /// What lies before that in its block.
    begun: Vec<u8>,
    /// Has the blocks of a write; kept for its capacity.
    buffer: Vec<u8>,
}

impl Tail {
    /// Writes `bytes` at `offset`, and zeros up to the end of their last block.
    pub(super) fn append(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let before = offset as usize % BLOCK_BYTES;
        let start = offset - before as u64;
        if self.end.take() != Some(offset) {
            set_flags(file, 0);
            self.begun.resize(before, 0);
            file.read_exact_at(&mut self.begun, start)?;
            // SAFETY: plain numbers, and the file is open. Else each write has to drop its own pages.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
            set_flags(file, libc::O_DIRECT);
        }
        let used = before + bytes.len();
        let blocks = aligned(&mut self.buffer, used.next_multiple_of(BLOCK_BYTES));
        blocks[..before].copy_from_slice(&self.begun);
        blocks[before..used].copy_from_slice(bytes);
        blocks[used..].fill(0);
        match file.write_all_at(blocks, start) {
            // The disk has larger blocks, or the file system takes the flag and no such writes.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                set_flags(file, 0);
                file.write_all_at(blocks, start)?;
            }
            written => written?,
        }
        blocks[used - used % BLOCK_BYTES..used].clone_into(&mut self.begun);
        self.end = Some(offset + bytes.len() as u64);
        Ok(())
    }
}

/// So many bytes of a buffer, from the beginning of a block of memory on.
fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    if buffer.len() < length + BLOCK_BYTES {
        *buffer = vec![0; length + BLOCK_BYTES];
    }
    let address = buffer.as_ptr().addr();
    &mut buffer[address.next_multiple_of(BLOCK_BYTES) - address..][..length]
}

/// If a file system refuses direct writes, the same blocks go through its page cache.
fn set_flags(file: &File, flags: libc::c_int) {
    // SAFETY: plain numbers, and the file is open.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Of a file that was used before, with a reader that fills the page cache in between.
        #[test]
        fn an_append_changes_nothing_before_it_and_nothing_behind_its_blocks(
            appends in prop::collection::vec(
                (prop_oneof![1..9000usize, Just(2048), Just(4096)], prop::bool::weighted(0.2)), 1..12),
        ) {
            let file = tempfile::NamedTempFile::new()?;
            let mut want = vec![0xEE; 32 * BLOCK_BYTES];
            file.as_file().write_all_at(&want, 0)?;
            let (mut tail, mut offset) = (Tail::default(), 0);
            for (byte, (length, is_opened_again)) in (1..).zip(appends) {
                if is_opened_again {
                    tail = Tail::default();
                }
                tail.append(file.as_file(), &vec![byte; length], offset as u64)?;
                want[offset..][..length].fill(byte);
                offset += length;
                want[offset..offset.next_multiple_of(BLOCK_BYTES)].fill(0);
                prop_assert!(std::fs::read(file.path())? == want, "after append {byte}");
            }
        }
    }
}
