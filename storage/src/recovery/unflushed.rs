//! [`UnflushedLog`]: an opened log that waits for a flush of its file system, which many logs share at a start.

use flowstone_protocol::RaftIndex;

use crate::checkpoint::Checkpoint;
use crate::log::Log;

/// A log whose files may not be durable yet: see [`Log::open_unflushed`]. Dropping it is like a crash while opening.
#[derive(Debug)]
pub struct UnflushedLog {
    pub(super) log: Log,
    /// Indexes of the checkpoints to remove once the newest one is certainly durable.
    pub(super) useless: Vec<RaftIndex>,
}

impl UnflushedLog {
    /// Returns the log. Call this only after [`FileSystem::sync`](crate::FileSystem::sync) has succeeded, with a handle
    /// that is older than the opening and has never failed.
    pub fn flushed(self) -> Log {
        for applied in self.useless {
            // Ignore failures: nothing depends on the removal.
            let _ = self.log.disk.remove_file(&self.log.dir.join(Checkpoint::file_name(applied)));
        }
        self.log
    }
}
