//! [`ErasureLedger`]: what the clients of a run with erasures tell its judge.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Offset, RaftIndex, Timestamp};

pub(super) const NO_VALUE: u32 = u32::MAX;

/// What was written, and what was erased.
#[derive(Debug, Default)]
pub(crate) struct ErasureLedger {
    /// The keys and values of each batch, by its timestamp and checksum. A tombstone has [`NO_VALUE`].
    pub(super) batches: BTreeMap<(Timestamp, u32), Vec<(Bytes, u32)>>,
    pub(super) values: u32,
    /// Offset below which each key may lose its records, because a request may have taken effect.
    pub(super) allowed: BTreeMap<Bytes, Offset>,
    pub(super) promises: Vec<Promise>,
    /// The broker, its life, its progress and the number of promises at each search of a disk.
    pub(super) searched: BTreeSet<(usize, u64, RaftIndex, usize)>,
}

/// An acknowledged erasure.
#[derive(Debug)]
pub(super) struct Promise {
    pub(super) key: Bytes,
    /// The high watermark when the request began.
    pub(super) end: Offset,
    /// The step for which the status waits; 0 if there was nothing to erase.
    pub(super) index: RaftIndex,
}

impl ErasureLedger {
    pub(super) fn add_tombstones(&mut self, header: &BatchHeader, keys: Vec<Bytes>) {
        self.batches.insert((header.max_timestamp, header.crc), keys.into_iter().map(|key| (key, NO_VALUE)).collect());
    }

    pub(super) fn allow(&mut self, keys: Vec<Bytes>, end: Offset) {
        for key in keys {
            let allowed = self.allowed.entry(key).or_default();
            *allowed = end.max(*allowed);
        }
    }
}
