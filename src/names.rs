//! Keeps the C library from looking up names of hosts and users.
//!
//! It would load the modules that `/etc/nsswitch.conf` names, and those of another version than
//! this binary is linked with end the process. Our programs ask for hosts themselves
//! (`proa_transport::host`). Libraries that are linked in find nothing here: that of the
//! message bus, which would take bus addresses with names, and the groups of whoever is at the
//! other end.

use std::ffi::{c_char, c_int, c_void};

/// "Non-recoverable failure in name resolution". Source: netdb.h.
const EAI_FAIL: c_int = -4;

/// Takes the place of getaddrinfo(3) and finds nothing.
#[unsafe(no_mangle)]
extern "C" fn getaddrinfo(
    _host: *const c_char,
    _service: *const c_char,
    _hints: *const c_void,
    _found: *mut *mut c_void,
) -> c_int {
    EAI_FAIL
}

/// The C library has it in one file with the above, so that it has to be here, too.
#[unsafe(no_mangle)]
extern "C" fn freeaddrinfo(_found: *mut c_void) {}

/// Takes the place of getpwuid_r(3) and knows no user.
///
/// # Safety
/// `found` can be written to.
#[unsafe(no_mangle)]
unsafe extern "C" fn getpwuid_r(
    _user: u32,
    _entry: *mut c_void,
    _buffer: *mut c_char,
    _bytes: usize,
    found: *mut *mut c_void,
) -> c_int {
    // SAFETY: as the caller promises.
    unsafe { found.write(std::ptr::null_mut()) };
    0
}

/// Takes the place of getgrouplist(3) and fails.
#[unsafe(no_mangle)]
extern "C" fn getgrouplist(
    _user: *const c_char,
    _group: u32,
    _groups: *mut u32,
    _count: *mut c_int,
) -> c_int {
    -1
}
