//! The dry run of a repair: reads the source as a repair would, and appends nothing.

use flowstone_protocol::Offset;

use super::PartitionCopy;
use crate::batches::{Rules, convert};
use crate::source::Fetched;
use crate::stop::Stop;

impl PartitionCopy {
    /// Handles a fetch as if the mirror had got all offsets before `dry_end`. A doubtful gap has the keys compared,
    /// which covers the rest of the log.
    pub(super) fn look_ahead(&mut self, fetched: &Fetched, dry_end: Offset, rules: Rules) {
        let end = dry_end.max(self.next);
        let (pieces, stop) = convert(fetched, self.position(), end, rules);
        self.dry_end = Some(pieces.last().map_or(end, |piece| piece.offsets.end));
        self.source_stable = fetched.last_stable;
        match stop {
            Some(Stop::MayMissTombstones) => self.compare_keys(),
            Some(stop) => self.stop(stop),
            None => {}
        }
    }
}
