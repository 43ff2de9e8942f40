//! Decides how far a log may be compacted while a queue or a table holds its records.

use flowstone_protocol::Offset;

use crate::log::Log;

impl Log {
    /// Returns the offset at which a pass must end if the records from `held` on are to stay. Returns `None` if no pass
    /// may run: each one rewrites the whole clean part, and would remove its tombstones.
    ///
    /// A replica that is copied or repaired needs logs that are equally clean. That goes first, up to the end of the
    /// segment that it reaches.
    pub fn compaction_end(&self, held: Offset) -> Option<Offset> {
        let needed = self.wanted_clean_to().max(self.compaction.cleaning.dropped_to).max(self.archive_clean_to());
        if needed <= self.clean_to() {
            return (held >= self.clean_to()).then_some(held);
        }
        let segment_end = self.sealed.iter().map(|segment| segment.end_offset).find(|end| *end >= needed);
        Some(segment_end.unwrap_or(needed).max(held))
    }
}
