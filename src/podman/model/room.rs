//! When images that nothing uses give way.

/// The part of a disk that images leave free, in percent.
const FREE_PERCENT: u64 = 15;

/// On a large disk this is enough, in bytes: several large images.
const ENOUGH_BYTES: u64 = 10 << 30;

/// Whether a file system of `size_bytes` with `free_bytes` left has too little room for
/// another image.
pub fn is_short(size_bytes: u64, free_bytes: u64) -> bool {
    free_bytes < (size_bytes / 100 * FREE_PERCENT).min(ENOUGH_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_leave_room_for_the_store() {
        const GIB: u64 = 1 << 30;
        let cases =
            [(4 * GIB, GIB, false), (4 * GIB, GIB / 2, true), (4096 * GIB, 11 * GIB, false), (0, 0, false)];
        for (size, free, want) in cases {
            assert_eq!(is_short(size, free), want, "{free} of {size}");
        }
    }
}
