//! Monitors the free disk space of the data directory's file system. While less than `storage.free_bytes_min` is free,
//! the broker refuses produce requests, so that writes do not fail on a full disk. It accepts produce requests again
//! when there is enough space.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_storage::Disk;

/// Interval between measurements of the free disk space. No write fails halfway if the disk fills up in between: the
/// log reserves space before writing, and returns `DISK_FULL` if it cannot.
const INTERVAL: Duration = Duration::from_millis(500);

/// Free disk space of the data directory's file system, as last measured.
#[derive(Clone, Debug)]
pub struct DiskSpace {
    state: Arc<DiskUsage>,
}

#[derive(Debug)]
struct DiskUsage {
    free_bytes_min: u64,
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    reserved_bytes: AtomicU64,
    full: AtomicBool,
}

impl DiskSpace {
    pub fn new(free_bytes_min: u64) -> Self {
        let state = DiskUsage {
            free_bytes_min,
            free_bytes: AtomicU64::new(u64::MAX),
            total_bytes: AtomicU64::new(0),
            reserved_bytes: AtomicU64::new(0),
            full: AtomicBool::new(false),
        };
        Self { state: Arc::new(state) }
    }

    /// Stores a measurement of the file system's free space, in bytes, and logs when the disk becomes full or has space
    /// again.
    pub fn observe(&self, free: u64) {
        self.state.free_bytes.store(free, Ordering::Relaxed);
        let full = free < self.state.free_bytes_min;
        if self.state.full.swap(full, Ordering::Relaxed) != full {
            if full {
                tracing::error!(
                    free_bytes = free,
                    min = self.state.free_bytes_min,
                    "the disk is full: produce requests are refused; free disk space, lower retention, or delete \
                     topics"
                );
            } else {
                tracing::info!(free_bytes = free, "disk space is available again: produce requests are accepted");
            }
        }
    }

    /// Checks that the free disk space is above the configured minimum.
    ///
    /// # Errors
    /// `DISK_FULL` while the free disk space is below `storage.free_bytes_min`.
    pub fn check(&self) -> Result<(), Error> {
        if !self.is_full() {
            return Ok(());
        }
        Err(Error::new(
            ErrorCode::DiskFull,
            format!(
                "the broker's disk has {} bytes left, below `storage.free_bytes_min` ({}): writes are refused, reads \
                 still work; free disk space, lower `retention.ms` or `retention.bytes`, or delete topics; \
                 `flowstone cluster health` names the queues whose holds keep records from retention",
                self.free_bytes(),
                self.state.free_bytes_min
            ),
        ))
    }

    pub fn is_full(&self) -> bool {
        self.state.full.load(Ordering::Relaxed)
    }

    pub fn free_bytes(&self) -> u64 {
        self.state.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total size of the file system in bytes; 0 before the first measurement.
    pub fn total_bytes(&self) -> u64 {
        self.state.total_bytes.load(Ordering::Relaxed)
    }

    /// Returns the unused bytes that the file system reserves for others. As in `df`, they count neither as used nor as
    /// free.
    pub fn reserved_bytes(&self) -> u64 {
        self.state.reserved_bytes.load(Ordering::Relaxed)
    }

    /// Measures the disk space every [`INTERVAL`], until the task is aborted.
    pub async fn watch(self, disk: Arc<dyn Disk>, path: PathBuf) {
        let mut ticks = beat::interval(INTERVAL);
        loop {
            ticks.tick().await;
            self.measure(Arc::clone(&disk), path.clone()).await;
        }
    }

    /// Measures the disk space once. If that fails, the last figures stay.
    pub async fn measure(&self, disk: Arc<dyn Disk>, path: PathBuf) {
        // On a blocking thread, because the system call may hang on a failing disk.
        let asking = tokio::task::spawn_blocking(move || {
            let sizes = rustix::fs::statvfs(&path).map_or([0, 0], |stat| {
                [stat.f_blocks, stat.f_bfree.saturating_sub(stat.f_bavail)].map(|it| it.saturating_mul(stat.f_frsize))
            });
            (disk.available_bytes(&path), sizes)
        });
        if let Ok((Ok(free), [total, reserved])) = asking.await {
            self.state.reserved_bytes.store(reserved, Ordering::Relaxed);
            self.state.total_bytes.store(total, Ordering::Relaxed);
            self.observe(free);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producing_stops_below_minimum_and_resumes() {
        let disk_space = DiskSpace::new(100);
        assert!(disk_space.check().is_ok());
        disk_space.observe(99);
        let error = disk_space.check().expect_err("full");
        assert_eq!(error.code, ErrorCode::DiskFull);
        assert!(error.message.contains("99 bytes left"), "{}", error.message);
        disk_space.observe(100);
        assert!(disk_space.check().is_ok());
    }
}
