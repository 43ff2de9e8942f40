//! Decides what one request erases in one partition.
//!
//! | the key has | tombstone | the erasure ends |
//! |---|---|---|
//! | records | a new one; in a mirror its newest | after the tombstone |
//! | records only in other forms | none | with the last of these forms |
//! | no record | none, since that would store the key | where the log begins to be complete |
//! | unknown records | none | at the high watermark |
//!
//! In a stopped partition of a mirror, every erasure ends at the high watermark. No tombstone will arrive there.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::erased::MARK;
use flowstone_protocol::{BatchError, Compression, Error, ErrorCode, Offset, RecordBatchBuilder, Timestamp, pb};
use flowstone_replication::Erased;
use flowstone_storage::{ErasedKey, ErasureChange, Finding, KeyHash};

/// What a plan must know of its partition, from after the search.
#[derive(Clone, Debug)]
pub struct Partition {
    /// The leader's erasures, and how far it is compacted.
    pub erased: Erased,
    /// Offset below which records were trimmed or lost. A disk, a backup or a mirror may still have them.
    pub removed_to: Offset,
    /// The end of the committed records.
    pub high_watermark: Offset,
    /// Whether only a copier may write.
    pub is_mirror: bool,
    /// Whether it is a mirror whose copier has stopped copying it.
    pub is_stopped: bool,
    /// The topic's `delete.retention.ms`.
    pub tombstones_kept: Duration,
}

/// A checked request to erase keys.
#[derive(Debug)]
pub struct Plan<'a> {
    request: &'a pb::EraseKeysRequest,
    partition: Partition,
    /// Positions of the keys that are refused with all their forms.
    refused: HashSet<usize>,
}

impl<'a> Plan<'a> {
    /// Checks `request`.
    pub fn new(request: &'a pb::EraseKeysRequest, partition: Partition) -> Result<Self, Error> {
        let (keys, invalid) = (&request.keys, |why: &str| Err(Error::new(ErrorCode::InvalidRequest, why)));
        if keys.len() > ErasureChange::KEYS_MAX {
            return invalid(&format!("the request has more than {} keys; send several", ErasureChange::KEYS_MAX));
        }
        if keys.iter().map(|it| &it.key[..]).collect::<HashSet<_>>().len() < keys.len() {
            return invalid("the request has a key twice; send each key once");
        }
        if keys.iter().filter_map(|it| it.form_of).any(|at| keys.get(at as usize).is_none_or(|it| it.form_of.is_some()))
        {
            return invalid("`form_of` must be the position of a key that has no `form_of` itself");
        }
        if keys.iter().filter_map(|it| it.last_tombstone).any(|at| !(0..partition.high_watermark.get()).contains(&at)) {
            return invalid("`last_tombstone` is no offset of this partition; search for the keys again");
        }
        if partition.is_stopped {
            return Ok(Self { request, partition, refused: HashSet::new() });
        }
        if partition.is_mirror && request.is_search_incomplete {
            let why = "the topic is a mirror, which erases only up to a tombstone, and the search for one has not \
                       ended; try again";
            return Err(Error::new(ErrorCode::TopicReadOnly, why));
        }
        let lacks_tombstone =
            |at: &usize| partition.is_mirror && keys[*at].records > 0 && keys[*at].last_tombstone.is_none();
        let refused = (0..keys.len()).filter(lacks_tombstone).map(|at| written_as(keys, at)).collect();
        Ok(Self { request, partition, refused })
    }

    /// Returns why the key at this position is not erased.
    pub fn refusal(&self, at: usize) -> Option<Error> {
        self.refused.contains(&written_as(&self.request.keys, at)).then(lacking_tombstone)
    }

    /// Returns the keys for which the caller must append a tombstone.
    pub fn tombstones(&self) -> Vec<&'a [u8]> {
        self.request
            .keys
            .iter()
            .filter(|it| it.records > 0 && !self.partition.is_mirror)
            .map(|it| &it.key[..])
            .collect()
    }

    /// Returns the erasure that each key of the request needs. `appended` has the offsets of [`Self::tombstones`].
    pub fn erasures(&self, appended: impl IntoIterator<Item = Offset>, now: Timestamp) -> Vec<Option<ErasedKey>> {
        if self.partition.is_stopped {
            return self.up_to_the_end(now);
        }
        let (keys, mut appended) = (&self.request.keys, appended.into_iter());
        let tombstone = |key: &pb::KeyToErase| match key.records {
            0 => None,
            _ if self.partition.is_mirror => key.last_tombstone.map(Offset::new),
            _ => appended.next(),
        };
        let tombstones: Vec<Option<Offset>> = keys.iter().map(tombstone).collect();
        let mut forms = vec![(0_u64, None); keys.len()];
        for (key, tombstone) in keys.iter().zip(&tombstones) {
            if let Some(at) = key.form_of {
                let (records, last) = forms[at as usize];
                forms[at as usize] = (records.saturating_add(key.records), last.max(*tombstone));
            }
        }
        let erasure = |at: usize| {
            let (key, (records, last)) = (KeyHash::of(&keys[at].key), forms[at]);
            let Some(tombstone) = tombstones[at].or(last) else { return self.without_records(key, now) };
            let records = u32::try_from(records.saturating_add(keys[at].records)).ok();
            let finding = Finding { at: Some(now), records: records.filter(|_| !self.request.is_search_incomplete) };
            let tombstone_until = Some(now.after(self.partition.tombstones_kept));
            Some(ErasedKey { key, end: tombstone.next(), tombstone_until, finding })
        };
        (0..keys.len()).map(|at| erasure(at).filter(|_| self.refusal(at).is_none())).collect()
    }

    /// Also erases the keys without records, because the copier confirms its source's order only if all have an erasure.
    fn up_to_the_end(&self, now: Timestamp) -> Vec<Option<ErasedKey>> {
        let keys = &self.request.keys;
        let mut records: Vec<u64> = keys.iter().map(|key| key.records).collect();
        for key in keys {
            if let Some(at) = key.form_of {
                records[at as usize] = records[at as usize].saturating_add(key.records);
            }
        }

        let end = self.partition.high_watermark;
        let erasures = keys.iter().zip(records).map(|(key, records)| {
            let records = u32::try_from(records).ok().filter(|_| !self.request.is_search_incomplete);
            let finding = Finding { at: Some(now), records };
            let erased = ErasedKey { key: KeyHash::of(&key.key), end, tombstone_until: None, finding };
            (end > Offset::ZERO).then_some(erased)
        });
        erasures.collect()
    }

    fn without_records(&self, key: KeyHash, now: Timestamp) -> Option<ErasedKey> {
        let Partition { erased, removed_to, high_watermark, .. } = &self.partition;
        let earlier = erased.erasures.of(key);
        let (end, records) = match earlier {
            // A later end would remove the earlier tombstone before its time.
            Some(it) if it.tombstone_until.is_some() => (erased.dropped_to.max(*removed_to), Some(0)),
            _ if self.request.is_search_incomplete => (*high_watermark, None),
            _ => (erased.clean_to.max(erased.dropped_to).max(*removed_to), Some(0)),
        };
        // A repeated request keeps the evidence of the one that found records.
        let evidence = earlier.map(|it| it.finding).filter(|it| records.is_some() && !it.is_nothing());
        let (end, finding) = (end.min(*high_watermark), evidence.unwrap_or(Finding { at: Some(now), records }));
        (end > erased.erasures.end_of(key)).then_some(ErasedKey { key, end, tombstone_until: None, finding })
    }
}

/// Returns the position of the key as people write it.
fn written_as(keys: &[pb::KeyToErase], at: usize) -> usize {
    keys[at].form_of.map_or(at, |of| of as usize)
}

/// Returns the refusal of a mirror that has records of a key, but no tombstone. Its copier would stop for good if the
/// source had a record that the mirror lacks, and no later one of that key.
pub fn lacking_tombstone() -> Error {
    let why = "the topic is a mirror, and has no tombstone of this key; erase the key at the source, wait until the \
               mirror has caught up, and then erase it here";
    Error::new(ErrorCode::TopicReadOnly, why)
}

/// Returns a batch with tombstones of the first `keys`, as many as fit into `bytes_max` but at least one, and their number.
pub fn tombstones(keys: &[&[u8]], now: Timestamp, bytes_max: usize) -> Result<(Bytes, usize), BatchError> {
    let (mut batch, mark) = (RecordBatchBuilder::new(Compression::None), Some(MARK));
    for &key in keys {
        if !batch.is_empty()
            && batch.estimated_bytes() + RecordBatchBuilder::record_bytes_max(Some(key), None, mark) > bytes_max
        {
            break;
        }
        batch.append(now, Some(key), None, mark)?;
    }
    let count = batch.record_count() as usize;
    Ok((batch.build(), count))
}
