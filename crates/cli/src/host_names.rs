//! Keeps a statically linked program from loading the host's name service modules.
//!
//! glibc loads each module that `/etc/nsswitch.conf` names, such as `mymachines` or `resolve`, and with it the host's own C library. If that
//! is of another version, the process dies of a signal.

/// Restricts lookups to `/etc/hosts` and DNS, which the linked library has built in. Must run while the process has one thread.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
pub fn begin() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        /// Declared in `<nss.h>`.
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    // SAFETY: both arguments are C strings that live for ever. It fails only for an unknown database or without memory.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// The host's modules fit a program that uses the host's C library.
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
pub const fn begin() {}
