//! Remembers which records of [requests](flowstone_protocol::requests) a partition has stored.
//!
//! Attempts of one request may cut its records into different batches. So a batch counts as a range of sequence numbers:
//!
//! ```text
//!   stored:   [0 .. 3]     [6 .. 7]
//!   sent:       [1 2]                  a duplicate, with the offset of record 1
//!                     [4 5]            appended
//!                 [2 .. 5]             refused; the sender splits it
//! ```
//!
//! Requests are kept apart from producers, because each is used once, and they would soon evict all of those.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use flowstone_protocol::internal::RequestBatch;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, RaftIndex, Timestamp};
use flowstone_replication::{Admission, MachineEntry};

/// Maximum number of batches that one partition remembers. Each takes some 35 bytes of every checkpoint.
const BATCHES_MAX: usize = 100_000;

/// A request's id, and the first sequence number of one of its batches.
type Key = (i64, i32);

/// It is `None` while the partition has no request, which is the usual case.
#[derive(Debug, Default)]
pub(super) struct Requests(Option<Box<Table>>);

#[derive(Debug, Default)]
struct Table {
    committed: BTreeMap<Key, RequestBatch>,
    /// The keys of `committed`, in the order of the log.
    oldest_first: VecDeque<Key>,
    /// The leader's batches that are not committed yet.
    proposed: BTreeMap<Key, (RequestBatch, RaftIndex)>,
    /// The leader's: an offset, and a time at which all batches below it were committed.
    noticed: Option<(i64, Timestamp)>,
}

fn key_of(batch: &RequestBatch) -> Key {
    (batch.id, batch.first_sequence)
}

fn batch_of(header: &BatchHeader, base_offset: Offset) -> RequestBatch {
    RequestBatch {
        id: header.producer_id.get(),
        fingerprint: header.producer_epoch.get().into(),
        first_sequence: header.base_sequence.get(),
        last_sequence: header.last_sequence().get(),
        base_offset: base_offset.get(),
        timestamp: header.max_timestamp.get(),
    }
}

impl Requests {
    /// Decides whether the batch of a request may be appended.
    pub(super) fn admit(&self, header: &BatchHeader) -> Admission {
        let Some(table) = &self.0 else { return Admission::Append };
        let sent = batch_of(header, Offset::ZERO);
        let of_request = (sent.id, 0)..=(sent.id, i32::MAX);
        // The answer for a committed batch waits for no entry.
        let committed = table.committed.range(of_request.clone()).map(|(_, batch)| (*batch, RaftIndex::default()));
        for (stored, index) in committed.chain(table.proposed.range(of_request).map(|(_, proposed)| *proposed)) {
            if stored.fingerprint != sent.fingerprint {
                let message = format!(
                    "this `Idempotency-Key` was used for the records stored from offset {} on; this request has other \
                     records: repeat a request unchanged, and give each new change a key of its own",
                    stored.base_offset
                );
                return Admission::Refuse(Error::new(ErrorCode::ProducerFenced, message));
            }
            if stored.first_sequence <= sent.first_sequence && sent.last_sequence <= stored.last_sequence {
                let base_offset =
                    Offset::new(stored.base_offset + i64::from(sent.first_sequence - stored.first_sequence));
                return Admission::Duplicate { base_offset, index, timestamp: Timestamp::new(stored.timestamp) };
            }
            if stored.first_sequence <= sent.last_sequence && sent.first_sequence <= stored.last_sequence {
                let message = "an earlier attempt has stored a part of this batch; send smaller batches";
                return Admission::Refuse(Error::new(ErrorCode::OutOfOrderSequence, message));
            }
        }
        Admission::Append
    }

    /// Notes a batch that the leader has appended.
    pub(super) fn appended(&mut self, entry: &MachineEntry<'_>) {
        let batch = batch_of(entry.header, entry.base_offset);
        self.0.get_or_insert_default().proposed.insert(key_of(&batch), (batch, entry.index));
    }

    pub(super) fn committed(&mut self, entry: &MachineEntry<'_>) {
        self.add(batch_of(entry.header, entry.base_offset));
    }

    fn add(&mut self, batch: RequestBatch) {
        let (table, key) = (self.0.get_or_insert_default(), key_of(&batch));
        table.proposed.remove(&key);
        // A mirror copies a batch again if its source had forgotten the request.
        if table.committed.contains_key(&key) {
            return;
        }
        table.committed.insert(key, batch);
        table.oldest_first.push_back(key);
        if table.oldest_first.len() > BATCHES_MAX
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.committed.remove(&oldest);
        }
    }

    pub(super) fn may_expire(&self) -> bool {
        self.0.is_some()
    }

    /// Returns an offset below which all batches are older than `expiration`, once in each such period. Only the leader
    /// calls this.
    pub(super) fn expired(&mut self, now: Timestamp, expiration: Duration) -> Option<i64> {
        let table = self.0.as_mut()?;
        let end = table.committed[table.oldest_first.back()?].base_offset + 1;
        let (below, since) = *table.noticed.get_or_insert((end, now));
        (since.after(expiration) <= now).then(|| {
            table.noticed = Some((end, now));
            below
        })
    }

    pub(super) fn forget_below(&mut self, offset: i64) {
        let Some(table) = &mut self.0 else { return };
        while let Some(oldest) = table.oldest_first.pop_front_if(|key| table.committed[&*key].base_offset < offset) {
            table.committed.remove(&oldest);
        }
        self.0.take_if(|table| table.committed.is_empty() && table.proposed.is_empty());
    }

    /// Discards what only a leader keeps.
    pub(super) fn step_down(&mut self) {
        if let Some(table) = &mut self.0 {
            (table.proposed, table.noticed) = Default::default();
        }
        self.0.take_if(|table| table.committed.is_empty());
    }

    pub(super) fn checkpoint(&self) -> Vec<RequestBatch> {
        self.0.iter().flat_map(|table| table.oldest_first.iter().map(|key| table.committed[key])).collect()
    }

    pub(super) fn restored(checkpoint: Vec<RequestBatch>) -> Self {
        let mut requests = Self::default();
        checkpoint.into_iter().for_each(|batch| requests.add(batch));
        requests
    }
}
