//! Returns unused memory of the program's memory allocator, which `cli/main.rs` installs.
//!
//! Batches travel in buffers of about 1 MiB that one thread allocates and another frees. glibc's allocator returns them
//! to the system at once, so that page faults take up to a third of the time. mimalloc reuses them. Its use of huge pages
//! is turned off, because they made an idle replica a third larger.

use std::time::Duration;

const RETURN_EVERY: Duration = Duration::from_secs(5);

/// Returns unused memory to the system now and then, and never ends. By itself, mimalloc does so only while it is busy.
pub(crate) async fn return_unused() {
    loop {
        tokio::time::sleep(RETURN_EVERY).await;
        mimalloc::collect(true);
    }
}
