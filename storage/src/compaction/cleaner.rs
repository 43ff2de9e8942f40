//! [`Cleaner`]: decides which records a compaction pass keeps. It knows no files, so it also serves for the archive.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean};
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, BatchHeader, ControlType, Offset, ProducerId, Timestamp};

use super::offset_map::{self, OffsetMap};
use crate::cleanness::Cleanness;
use crate::erasure::Erasures;
use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::testing::injected_bugs::{Bug, is_injected};

/// An aborted transaction and its offset range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AbortedTransaction {
    /// Id of the producer that began the transaction.
    pub producer: ProducerId,
    /// Offset of the transaction's first batch.
    pub first: Offset,
    /// Offset of the transaction's abort marker.
    pub marker: Offset,
}

/// Transactions of a log that have ended, according to its state machine. Compaction removes the records of the aborted
/// ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settled {
    last_stable: Offset,
    /// Aborted transactions, sorted by producer and then by first offset.
    aborted: Vec<AbortedTransaction>,
    /// Offsets of the abort markers, ascending.
    markers: Vec<Offset>,
}

impl Settled {
    /// Collects the transaction outcomes that compaction needs. `last_stable` is the last stable offset: compaction
    /// changes nothing at or above it, and every transaction below it has ended. `aborted` lists the aborted
    /// transactions. Compaction keeps their abort markers, because readers still need these markers.
    pub fn new(last_stable: Offset, mut aborted: Vec<AbortedTransaction>) -> Self {
        aborted.sort_unstable();
        let mut markers: Vec<_> = aborted.iter().map(|transaction| transaction.marker).collect();
        markers.sort_unstable();
        Self { last_stable, aborted, markers }
    }

    /// Makes compaction change nothing at or above `end` either.
    #[must_use]
    pub fn below(self, end: Offset) -> Self {
        Self { last_stable: self.last_stable.min(end), ..self }
    }

    /// Returns the last stable offset.
    pub fn last_stable(&self) -> Offset {
        self.last_stable
    }

    /// Returns whether a producer's batch at `offset` is part of an aborted transaction.
    pub fn is_aborted(&self, producer: ProducerId, offset: Offset) -> bool {
        let after = self.aborted.partition_point(|at| (at.producer, at.first) <= (producer, offset));
        let before = after.checked_sub(1).map(|at| self.aborted[at]);
        before.is_some_and(|at| at.producer == producer && offset < at.marker)
    }

    fn needs_marker(&self, offset: Offset) -> bool {
        self.markers.binary_search(&offset).is_ok()
    }
}

/// What a compaction pass does with a batch.
#[derive(Debug)]
pub enum Fate {
    /// The batch is kept as it is.
    Stays,
    /// The batch is replaced by this one, which has the same offsets.
    Becomes(Bytes),
    /// The batch is removed.
    Goes,
}

impl From<Cleaned> for Fate {
    fn from(cleaned: Cleaned) -> Self {
        match cleaned {
            Cleaned::Same => Self::Stays,
            Cleaned::Changed(batch) => Self::Becomes(batch),
            Cleaned::Nothing => Self::Goes,
        }
    }
}

/// The decisions of one compaction pass. First it notes the keys of the dirty batches, then it judges all batches.
#[derive(Debug)]
pub struct Cleaner {
    settled: Settled,
    tombstones_kept: Duration,
    /// Time by which tombstones are removed.
    now: Timestamp,
    /// Time from which `tombstones_kept` counts for new tombstones.
    kept_from: Timestamp,
    /// Offset up to which the log was compacted before this pass.
    clean_to: Offset,
    keys: OffsetMap,
    /// Offset up to which this pass has collected the newest offset of each record key.
    noted_to: Offset,
    /// Producers with an open transaction from which this pass has kept at least one record so far. The pass must keep
    /// the commit markers of these transactions.
    with_data: HashSet<ProducerId>,
    /// Offset below which this or an earlier pass has removed expired tombstones or transaction markers.
    dropped_to: Offset,
    horizon: Timestamp,
    /// Set if the pass removes the records of these keys, and no others.
    erasures: Option<Erasures>,
}

impl Cleaner {
    /// Counts the time of new tombstones from `stamp`, if that is later than the pass's time. A pass goes by the earliest
    /// clock. If that one is behind, a horizon from it would be over as soon as the clock is corrected.
    pub fn keep_tombstones_from(&mut self, stamp: Timestamp) {
        self.kept_from = stamp.max(self.now);
    }

    /// Begins a pass at the time `now` over a log that is as clean as `before`.
    pub fn new(before: Cleanness, settled: Settled, tombstones_kept: Duration, now: Timestamp) -> Self {
        Self {
            settled,
            tombstones_kept,
            now,
            kept_from: now,
            clean_to: before.clean_to,
            keys: OffsetMap::new(0, 0, 0),
            noted_to: before.clean_to,
            with_data: HashSet::new(),
            dropped_to: before.dropped_to,
            horizon: Timestamp::NONE,
            erasures: None,
        }
    }

    /// Begins a pass that removes only erased records. It notes no keys, and leaves the log as clean as `before`.
    pub fn erasing(before: Cleanness, erasures: Erasures) -> Self {
        let settled = Settled::new(Offset::ZERO, Vec::new());
        Self { erasures: Some(erasures), ..Self::new(before, settled, Duration::ZERO, Timestamp::NONE) }
    }

    /// Returns how much memory is needed to note `keys` keys.
    pub fn bytes_for(keys: u64) -> u64 {
        (keys.saturating_add(keys / 2).saturating_add(4)).saturating_mul(offset_map::ENTRY_BYTES as u64)
    }

    /// Allocates the memory for the keys, which are hashed with `seed`. Call it before [`Self::note`].
    pub fn allocate(&mut self, memory_bytes: u64, seed: u64) {
        self.keys = OffsetMap::new(u64::MAX, memory_bytes, seed);
    }

    /// Returns whether a batch has keys that [`Self::note`] must see.
    pub fn needs_keys_of(&self, header: &BatchHeader) -> bool {
        let is_data = !header.attributes.is_control() && header.record_count > 0;
        let is_aborted =
            header.attributes.is_transactional() && self.settled.is_aborted(header.producer_id, header.base_offset);
        is_data && !is_aborted && header.next_offset() > self.clean_to
    }

    /// Notes the newest offset of each key of a batch. Returns false if the memory is full: then note no more, and
    /// leave the rest to the next pass.
    pub fn note(&mut self, batch: Bytes) -> Result<bool, BatchError> {
        let mut records = records(batch, DECOMPRESSED_BYTES_MAX)?;
        while let Some(record) = records.next_view() {
            let record = record?;
            if record.offset >= self.clean_to
                && let Some(key) = record.key
                && !self.keys.insert(key, record.offset)
            {
                self.noted_to = record.offset;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Records that all keys below `offset` are noted.
    pub fn mark_noted(&mut self, offset: Offset) {
        self.noted_to = self.noted_to.max(offset);
    }

    /// Returns the offset below which all keys are noted. The log is clean up to there once the pass has ended.
    pub fn noted_to(&self) -> Offset {
        self.noted_to
    }

    /// Returns the offset below which this or an earlier pass has removed expired tombstones or transaction markers.
    pub fn dropped_to(&self) -> Offset {
        self.dropped_to
    }

    /// Returns the time from which all tombstones and markers that were kept so far may be removed; -1 for none.
    pub fn horizon(&self) -> Timestamp {
        self.horizon
    }

    /// Decides what remains of a batch. Call it for each batch in order, from the log's first one on.
    ///
    /// ```text
    /// | batch or record                     | is kept                                                               |
    /// |-------------------------------------|-----------------------------------------------------------------------|
    /// | no-op of the log itself             | always: it begins an epoch, and epochs are checked                    |
    /// | other control batch of the log      | never: the checkpoint contains its effect                             |
    /// | marker of a transaction             | while readers need it or the transaction has records; after that,     |
    /// |                                     | until its horizon                                                     |
    /// | batch of an aborted transaction     | never                                                                 |
    /// | record with a key                   | until a later record has the same key                                 |
    /// | tombstone (key without a value)     | until a later record has the same key; also removed after its batch's |
    /// |                                     | horizon, but not by the first pass that reads it                      |
    /// | record without a key                | always: no other record replaces it                                   |
    /// ```
    /// The horizon is the time from which a tombstone or marker may be removed. `control` is the batch's type if it is
    /// one of the log's own control batches.
    ///
    /// The pass collects the newest offset of each key, but may stop early if its key map fills up. Records after that
    /// point are kept.
    pub fn fate_of(&mut self, header: &BatchHeader, control: Option<i16>, batch: &[u8]) -> Result<Fate, BatchError> {
        if let Some(ctype) = control {
            return Ok(if ctype == ControlType::NoOp.id() { Fate::Stays } else { Fate::Goes });
        }
        if let Some(erasures) = &self.erasures {
            return Ok(if header.record_count == 0 { Fate::Goes } else { erasures.clean(header, batch)?.into() });
        }
        let now = self.now;
        let noted_to = self.noted_to;
        let horizon = self.kept_from.after(self.tombstones_kept);
        let is_due = header.attributes.has_delete_horizon() && header.base_timestamp <= now;
        // A batch that was copied from another replica may have that replica's horizon. The records that its tombstones
        // delete are removed in this pass at the earliest, and must be gone before the tombstones are removed.
        let is_new = header.next_offset() > self.clean_to;
        let is_over = is_due && !is_new;
        let is_noted = header.next_offset() <= noted_to;
        let cleaned = if header.attributes.is_control() {
            let has_data = self.with_data.remove(&header.producer_id);
            if !is_noted || has_data || self.settled.needs_marker(header.base_offset) {
                return Ok(Fate::Stays);
            }
            if is_over {
                self.dropped_to = self.dropped_to.max(header.next_offset());
                return Ok(Fate::Goes);
            }
            clean(&Bytes::copy_from_slice(batch), DECOMPRESSED_BYTES_MAX, Horizon::Always(horizon), |_| true)?
        } else if header.record_count == 0 {
            return Ok(Fate::Goes);
        } else {
            let is_transactional = header.attributes.is_transactional();
            if is_noted && is_transactional && self.settled.is_aborted(header.producer_id, header.base_offset) {
                return Ok(Fate::Goes);
            }
            let (keys, dropped_to) = (&self.keys, &mut self.dropped_to);
            let horizon = if is_noted { Horizon::OfTombstones(horizon) } else { Horizon::Untouched };
            let cleaned = clean(&Bytes::copy_from_slice(batch), DECOMPRESSED_BYTES_MAX, horizon, |record| {
                let Some(key) = record.key else { return true };
                if is_injected(Bug::KeepOlderRecords) && keys.newest(key) == Some(record.offset) {
                    return false;
                }
                if is_injected(Bug::DropTombstones) && record.value.is_none() {
                    return false;
                }
                if keys.newest(key).is_some_and(|newest| newest > record.offset) {
                    return false;
                }
                let goes = is_over && record.value.is_none();
                if goes {
                    *dropped_to = (*dropped_to).max(record.offset.next());
                }
                !goes
            })?;
            if is_transactional && cleaned != Cleaned::Nothing {
                self.with_data.insert(header.producer_id);
            }
            cleaned
        };
        let stays = match &cleaned {
            Cleaned::Same => Some(*header),
            Cleaned::Changed(batch) => Some(BatchHeader::parse(batch)?),
            Cleaned::Nothing => None,
        };
        let is_to_go =
            |stays: &BatchHeader| stays.attributes.has_delete_horizon() && (stays.base_timestamp > now || is_new);
        if let Some(stays) = stays.filter(is_to_go) {
            self.horizon = self.horizon.max(stays.base_timestamp);
        }
        Ok(cleaned.into())
    }
}
