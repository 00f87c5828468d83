//! Finds the bytes of a FAT16 or FAT32 file system that belong to no file.
//!
//! Filling the free space with a file would miss the ends of clusters, and clusters that a power cut has orphaned.
//! Another power cut would also leave the partition full.
//!
//! Source: Microsoft's FAT specification, sections 3, 4 and 6.

use std::io;
use std::ops::Range;

const ENTRY_BYTES: usize = 32;
const DELETED: u8 = 0xe5;
/// The attribute of the volume label, which the parts of a long name have too.
const LABEL: u8 = 0x08;
const DIRECTORY: u8 = 0x10;
/// The number of the first data cluster.
const FIRST: usize = 2;

fn number(bytes: &[u8], offset: usize, length: usize) -> usize {
    bytes[offset..offset + length].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

struct Walk {
    table: Vec<u8>,
    /// 2 or 4.
    entry_bytes: usize,
    cluster_bytes: usize,
    /// The number of bytes in use at the start of each cluster.
    used: Vec<usize>,
}

impl Walk {
    /// Marks `length` bytes of a chain as used, and returns the clusters that were unused before.
    fn mark(&mut self, mut cluster: usize, mut length: usize) -> Vec<usize> {
        let mut new = Vec::new();
        // A damaged chain may be a cycle.
        for _ in 0..self.used.len() {
            let Some(used) = self.used.get_mut(cluster).filter(|_| cluster >= FIRST) else { break };
            new.extend((*used == 0).then_some(cluster));
            *used = length.min(self.cluster_bytes).max(*used);
            length = length.saturating_sub(self.cluster_bytes);
            cluster = number(&self.table, cluster * self.entry_bytes, self.entry_bytes) & 0x0fff_ffff;
        }
        new
    }
}

/// The unused ranges, in ascending order. `read` returns a number of bytes at an offset.
///
/// The files `PROA*.TMP` count as unused: power cuts leave them, and they may share clusters with other files.
pub fn unused(read: impl Fn(u64, usize) -> io::Result<Vec<u8>>) -> io::Result<Vec<Range<u64>>> {
    let boot = read(0, 512)?;
    let field = |offset, length| number(&boot, offset, length);
    let either = |short, long| Some(field(short, 2)).filter(|it| *it != 0).unwrap_or(field(long, 4));
    let (sector_bytes, root_bytes) = (field(11, 2), field(17, 2) * ENTRY_BYTES);
    let (cluster_bytes, table_start) = (sector_bytes * field(13, 1), sector_bytes * field(14, 2));
    let table_bytes = sector_bytes * either(22, 36);
    let root_start = table_start + field(16, 1) * table_bytes;
    let data_start = root_start + root_bytes.next_multiple_of(sector_bytes.max(1));
    let clusters =
        (sector_bytes * either(19, 32)).saturating_sub(data_start).checked_div(cluster_bytes).unwrap_or(0);
    // As in Linux. The number of clusters tells FAT12 from FAT16.
    let entry_bytes = if field(22, 2) == 0 { 4 } else { 2 };
    if boot[510..] != [0x55, 0xaa]
        || clusters < 4085
        || table_bytes < (clusters + FIRST) * entry_bytes
        || table_bytes > 64 << 20
    {
        return Err(io::Error::other("expected a FAT16 or FAT32 file system"));
    }
    let offset = |cluster: usize| (data_start + (cluster - FIRST) * cluster_bytes) as u64;
    let mut walk = Walk {
        table: read(table_start as u64, table_bytes)?,
        entry_bytes,
        cluster_bytes,
        used: vec![0; clusters + FIRST],
    };
    let extent = |cluster| (offset(cluster), cluster_bytes);
    let mut directories = match entry_bytes {
        2 => vec![(root_start as u64, root_bytes)],
        _ => walk.mark(field(44, 4), usize::MAX).into_iter().map(extent).collect(),
    };
    while let Some((start, length)) = directories.pop() {
        for entry in read(start, length)?.as_chunks::<ENTRY_BYTES>().0 {
            let is_temporary = entry.starts_with(b"PROA") && entry[8..11] == *b"TMP";
            if matches!(entry[0], 0 | DELETED | b'.') || entry[11] & LABEL != 0 || is_temporary {
                continue;
            }
            let high = if entry_bytes == 4 { number(entry, 20, 2) } else { 0 };
            let cluster = high << 16 | number(entry, 26, 2);
            if entry[11] & DIRECTORY == 0 {
                walk.mark(cluster, number(entry, 28, 4));
            } else {
                directories.extend(walk.mark(cluster, usize::MAX).into_iter().map(extent));
            }
        }
    }
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for (cluster, used) in
        walk.used.into_iter().enumerate().skip(FIRST).filter(|(_, used)| *used < cluster_bytes)
    {
        let range = offset(cluster) + used as u64..offset(cluster + 1);
        match ranges.last_mut().filter(|last| last.end == range.start) {
            Some(last) => last.end = range.end,
            None => ranges.push(range),
        }
    }
    Ok(ranges)
}
