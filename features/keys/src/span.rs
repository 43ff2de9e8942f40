//! [`Span`]: the offsets that a run, a table or a whole index covers, and what it may lack of them.

use bytes::{Buf, BufMut, TryGetError};
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{LeaderEpoch, Offset};

use crate::entry::OFFSET_MAX;
use crate::strays::Strays;

/// The part of the log from `from` to before `to`, as the index has read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: Offset,
    pub(crate) to: Offset,
    /// Leader epoch of the last batch. A log with this epoch at this offset has the same records before it.
    pub(crate) epoch: LeaderEpoch,
    /// Offset below which entries may be missing because of retention. It is at most `to`.
    pub(crate) start: Offset,
    /// Offset below which entries may be missing because of compaction.
    pub(crate) thinned_to: Offset,
    /// Offset below which compaction may have removed every entry of a deleted key.
    pub(crate) dropped_to: Offset,
    /// Offset up to which the log was compacted whenever entries were read. No entry is superseded below it.
    pub(crate) clean_to: Offset,
    /// Offset that the index must reach before it answers. Compaction may have removed a record in favour of one
    /// below this offset, so until then a key could seem to be absent.
    pub(crate) sound_from: Offset,
    /// Number of records whose key is null or belongs to another partition.
    pub(crate) misplaced: u64,
    /// Least number of partitions by which `misplaced` was counted.
    pub(crate) partitions: i32,
    pub(crate) strays: Strays,
}

impl Span {
    /// Returns the empty span of a log that begins at `offset`.
    pub(crate) fn at(offset: Offset) -> Self {
        Self {
            from: offset,
            to: offset,
            epoch: LeaderEpoch::NONE,
            start: offset,
            thinned_to: Offset::ZERO,
            dropped_to: Offset::ZERO,
            clean_to: OFFSET_MAX,
            sound_from: Offset::ZERO,
            misplaced: 0,
            partitions: i32::MAX,
            strays: Strays::default(),
        }
    }

    /// Returns the empty span that follows this one.
    pub(crate) fn after(&self) -> Self {
        Self { epoch: self.epoch, start: self.start, ..Self::at(self.to) }
    }

    /// Joins this span with the one that follows it.
    pub(crate) fn and(self, next: Self) -> Self {
        assert_eq!(self.to, next.from, "the spans of an index have no gaps");
        Self {
            from: self.from,
            to: next.to,
            epoch: next.epoch,
            start: self.start.max(next.start),
            thinned_to: self.thinned_to.max(next.thinned_to),
            dropped_to: self.dropped_to.max(next.dropped_to),
            clean_to: self.clean_to.min(next.clean_to),
            sound_from: self.sound_from.max(next.sound_from),
            misplaced: self.misplaced.saturating_add(next.misplaced),
            partitions: self.partitions.min(next.partitions),
            strays: self.strays.and(next.strays),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.from == self.to
    }

    /// Returns the offset from which there is an entry for each key of each batch that was ever written.
    pub(crate) fn complete_from(&self) -> Offset {
        self.start.max(self.thinned_to).max(self.dropped_to)
    }

    /// Returns whether the span is stored with its [`Strays`]. Those of a murmur2 topic follow from its other fields.
    pub(crate) fn stores_strays(&self) -> bool {
        !self.strays.are_by(KeyPartitioner::Murmur2)
    }

    pub(crate) fn encode(&self, into: &mut impl BufMut) {
        let Self {
            from,
            to,
            epoch,
            start,
            thinned_to,
            dropped_to,
            clean_to,
            sound_from,
            misplaced,
            partitions,
            strays,
        } = *self;
        for offset in [from, to, start, thinned_to, dropped_to, clean_to, sound_from] {
            into.put_i64_le(offset.get());
        }
        into.put_i32_le(epoch.get());
        into.put_i32_le(partitions);
        into.put_u64_le(misplaced);
        if self.stores_strays() {
            into.put_slice(&[strays.partitioners, u8::from(strays.are_possible)]);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8], has_strays: bool) -> Result<Self, TryGetError> {
        let mut offsets = [Offset::ZERO; 7];
        for offset in &mut offsets {
            *offset = Offset::new(bytes.try_get_i64_le()?);
        }
        let [from, to, start, thinned_to, dropped_to, clean_to, sound_from] = offsets;
        let epoch = LeaderEpoch::new(bytes.try_get_i32_le()?);
        let (partitions, misplaced) = (bytes.try_get_i32_le()?, bytes.try_get_u64_le()?);
        let strays = match has_strays {
            true => Strays { partitioners: bytes.try_get_u8()?, are_possible: bytes.try_get_u8()? != 0 },
            false => Strays::by(KeyPartitioner::Murmur2, misplaced > 0 && partitions > 1),
        };
        Ok(Self { from, to, epoch, start, thinned_to, dropped_to, clean_to, sound_from, misplaced, partitions, strays })
    }
}
