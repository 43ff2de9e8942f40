//! The commit index and the high watermark of a log.

use flowstone_protocol::{Offset, RaftIndex};

use super::Log;

impl Log {
    /// Marks all entries up to `index` as committed: moves the high watermark and frees the memory of these entries.
    /// Does nothing if `index` is already committed.
    ///
    /// # Panics
    /// Panics if `index` is above the log's last index.
    pub fn commit_to(&mut self, index: RaftIndex) {
        if index <= self.committed {
            return;
        }
        assert!(
            index <= self.last_index(),
            "cannot commit {index} in {}: the last index is {}",
            self.dir.display(),
            self.last_index()
        );
        let Some((index, end_offset)) = self.end_offset_of(index) else { return };
        if index <= self.committed {
            return;
        }
        self.committed = index;
        self.high_watermark = end_offset;
        self.tail.commit(index, self.active.end_index());
        self.assert_boundaries();
    }

    /// Returns `index` together with the offset after the log entry at `index`.
    ///
    /// If the index file of the entry's segment cannot be read, falls back to the last entry of the preceding segment:
    /// returns that entry's Raft index and the offset after it. Returns `None` if there is no preceding segment.
    fn end_offset_of(&mut self, index: RaftIndex) -> Option<(RaftIndex, Offset)> {
        if index == self.last_index() {
            return Some((index, self.end_offset));
        }
        if let Some(entry) = self.tail.get(index) {
            return Some((index, entry.end_offset));
        }
        match self.entry_meta(index) {
            Ok(meta) => Some((index, meta.last_offset.next())),
            Err(error) => {
                tracing::error!(%error, "cannot look up a committed entry: the high watermark does not advance");
                self.sealed
                    .iter()
                    .rev()
                    .find(|segment| segment.end_index <= index)
                    .map(|segment| (RaftIndex::new(segment.end_index.get() - 1), segment.end_offset))
            }
        }
    }
}
