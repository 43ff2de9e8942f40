//! The records of a shuffle's topic: values on their way to the partition of their key, and the times of the writers.
//!
//! ```text
//!   value:  0 | time, 8 bytes | MessagePack of (seen - time, value)
//!   mark:   1 | time, 8 bytes | MessagePack of (the writer's input, its partition, its partition count)
//! ```

use super::{Destination, Moment, RECORD_BYTES_MAX, Raw, Scope};
use crate::error::{BoxError, Result};
use crate::key::{self, Key};
use crate::plan::InputId;
use crate::store::KEY_BYTES_MAX;
use crate::topic::{Data, short_name};

const VALUE: u8 = 0;
const MARK: u8 = 1;
/// Most partitions that a mark may claim for its input.
const PARTITIONS_MAX: usize = 1 << 20;

/// Says that all later values from one partition of a writer's input have a `seen` of at least `time`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) input: String,
    pub(super) partition: usize,
    pub(super) partitions: usize,
    pub(super) time: i64,
}

/// Splits a record's value into kind, time and the rest.
#[inline]
fn split(raw: Raw<'_>) -> Option<(u8, i64, &[u8])> {
    let (kind, rest) = raw.value?.split_first()?;
    let (time, rest) = rest.split_first_chunk()?;
    // The bounds leave space to add durations.
    Some((*kind, i64::from_be_bytes(*time).clamp(i64::MIN / 2, i64::MAX / 2), rest))
}

/// Returns the time of a shuffle's record.
pub(super) fn time(raw: Raw<'_>) -> i64 {
    split(raw).map_or(0, |(_, time, _)| time)
}

/// Sends a value to the partition of its key.
pub(crate) fn write<K: Key, V: Data>(scope: &mut Scope, topic: InputId, key: &K, value: &V) -> Result<()> {
    let (Moment { time, seen }, buffer) = (scope.moment, &mut scope.buffer);
    buffer.clear();
    key.encode(buffer);
    let key_bytes = buffer.len();
    if key_bytes > KEY_BYTES_MAX {
        return scope.reject(long_key(key_bytes));
    }
    buffer.push(VALUE);
    buffer.extend_from_slice(&time.to_be_bytes());
    if let Err(error) = rmp_serde::encode::write_named(buffer, &(seen - time, value)) {
        return scope.reject(format_args!("its value cannot be encoded: {error}"));
    }
    let (key, value) = buffer.split_at(key_bytes);
    if buffer.len() > RECORD_BYTES_MAX {
        let reason =
            format!("key {} has {} bytes, and a shuffle takes {RECORD_BYTES_MAX}", key::shown(key), buffer.len());
        return scope.reject(reason);
    }
    let partition = scope.layout.partition_for(topic, key);
    scope.outbox.push(Destination::Shuffle { topic, partition }, key, Some(value));
    Ok(())
}

/// Returns the reason to refuse a key that no store would take.
pub(super) fn long_key(bytes: usize) -> String {
    format!("its key has {bytes} bytes, and {KEY_BYTES_MAX} is the limit")
}

/// Decodes what [`write`] has written. The error is a whole reason to refuse the record.
pub(crate) fn read<K: Key, V: Data>(raw: Raw<'_>) -> Result<(K, V, Moment), String> {
    let decode = || -> Result<_, BoxError> {
        let Some((VALUE, time, rest)) = split(raw) else { return Err("no app has written it".into()) };
        let (behind, value): (i64, V) = rmp_serde::from_slice(rest)?;
        Ok((K::decode(raw.key.unwrap_or_default())?, value, Moment { time, seen: time.saturating_add(behind) }))
    };
    decode().map_err(|error| format!("it is no shuffled `{}`: {error}", short_name::<V>()))
}

impl Mark {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![MARK];
        bytes.extend_from_slice(&self.time.to_be_bytes());
        let writer = (&self.input, self.partition, self.partitions);
        rmp_serde::encode::write(&mut bytes, &writer).expect("text and numbers can be written to memory");
        bytes
    }

    /// Returns `None` if the record is no mark.
    #[inline]
    pub(super) fn decode(raw: Raw<'_>) -> Option<Self> {
        let (MARK, time, rest) = split(raw)? else { return None };
        let (input, partition, partitions): (String, usize, usize) = rmp_serde::from_slice(rest).ok()?;
        (partition < partitions && partitions <= PARTITIONS_MAX).then_some(Self { input, partition, partitions, time })
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn mutated_records_are_refused_or_within_bounds() {
        let mark = Mark { input: "orders".into(), partition: 2, partitions: 6, time: 1000 };
        let mut value = vec![VALUE, 0, 0, 0, 0, 0, 0, 0, 9];
        rmp_serde::encode::write_named(&mut value, &(3, vec!["a", "b"])).unwrap();
        let raw = |value| Raw { offset: 0, timestamp: 0, key: Some(b"k"), value: Some(value) };
        let originals = [mark.encode(), value];
        assert_eq!(Mark::decode(raw(&originals[0])), Some(mark));
        assert_eq!(read::<String, Vec<String>>(raw(&originals[1])).unwrap().2.seen, 12);
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        for turn in 0..20_000 {
            let mut bytes = originals[turn % 2].clone();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..bytes.len());
                bytes[at] = random.random();
            }
            bytes.truncate(random.random_range(0..bytes.len() * 3));
            let raw = Raw { offset: 0, timestamp: 0, key: Some(b"k"), value: Some(&bytes) };
            let (mark, value) = (Mark::decode(raw), read::<String, Vec<String>>(raw));
            assert!(mark.is_none() || value.is_err());
            assert!(mark.is_none_or(|mark| mark.partition < mark.partitions && mark.partitions <= PARTITIONS_MAX));
            assert!(time(raw).checked_add(1 << 58).is_some());
        }
    }
}
