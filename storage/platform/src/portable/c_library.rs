//! Calls of the C library that rustix does not offer: the crate's only `unsafe` code.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};
use std::{mem, ptr};

/// Returns the processor time of this process.
pub(super) fn cpu_seconds() -> Option<f64> {
    // SAFETY: `rusage` consists of numbers, so zeros are valid. `getrusage` writes only to it.
    let usage = unsafe {
        let mut usage: libc::rusage = mem::zeroed();
        (libc::getrusage(libc::RUSAGE_SELF, &raw mut usage) == 0).then_some(usage)
    }?;
    Some([usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum())
}

/// Returns whether this process ignores `signal`.
pub(super) fn ignores(signal: c_int) -> bool {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the present one to it.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Returns the number of pages of the machine's memory.
pub(super) fn memory_pages() -> Option<u64> {
    // SAFETY: the call takes and returns a number.
    u64::try_from(unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) }).ok()
}

/// Returns the bytes of a short value of the kernel.
#[cfg(target_os = "macos")]
pub(super) fn sysctl(name: &CStr) -> Option<Vec<u8>> {
    let mut value = [0_u8; 64];
    let mut len = value.len();
    // SAFETY: `name` ends with a zero, and the call writes at most `len` bytes to `value`. It sets no new value.
    let result =
        unsafe { libc::sysctlbyname(name.as_ptr(), value.as_mut_ptr().cast(), &raw mut len, ptr::null_mut(), 0) };
    value.get(..len).filter(|_| result == 0).map(<[u8]>::to_vec)
}

/// Returns `None`: the names are those of macOS.
#[cfg(not(target_os = "macos"))]
pub(super) fn sysctl(_name: &CStr) -> Option<Vec<u8>> {
    None
}
