//! The kernel's random numbers.

use std::io;

/// So many random bytes, at most 256; waits until the kernel has good ones.
///
/// # Errors
/// The system's.
pub fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    // SAFETY: writes at most as many bytes into the array as it has.
    let status = unsafe { libc::getentropy(bytes.as_mut_ptr().cast(), BYTES) };
    if status == 0 { Ok(bytes) } else { Err(io::Error::last_os_error()) }
}
