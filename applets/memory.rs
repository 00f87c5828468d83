//! Where all programs get their memory, and RocksDB with them.
//!
//! A store's threads free what others have allocated. With the C library's allocator they wait for each
//! other then, and a request takes up to a tenth more of the processor.

use std::ffi::CStr;
use std::ptr::null_mut;

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// How long freed memory is kept for the next who wants some: of arenas to come, and of all there are.
const KEPT_FOR: [&CStr; 2] = [c"arenas.dirty_decay_ms", c"arena.4096.dirty_decay_ms"];

/// Starts a thread that returns freed memory to the system. Without it, jemalloc does that only when the same
/// arena is used again, so the memory of one large request may stay for hours.
pub fn purge_in_background() {
    set(c"max_background_threads", 1_usize);
    set(c"background_thread", true);
}

/// Sets an option of jemalloc. If that fails, memory is only returned later.
fn set<T: Copy>(name: &CStr, mut value: T) {
    let value = (&raw mut value).cast();
    // SAFETY: jemalloc reads no more than the given size, and rejects a size that the option does not have.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), value, size_of::<T>()) };
}

/// From now on gives freed memory back to the system at once, for a program that may take little.
pub fn keep_nothing() {
    for name in KEPT_FOR {
        set(name, 0_isize);
    }
}
