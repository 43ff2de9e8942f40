//! The records of a shuffle's topic: values on their way to the partition of their key, and the times of the writers.
//!
//! ```text
//!   value:      0 | time, 8 bytes | MessagePack of (seen - time, value)
//!   mark:       1 | firm time, 8 bytes | MessagePack of (the writer's input, its partition, its partition count)
//!                 | MessagePack of (provisional time, time at which it was caught up), which may be missing
//!   tentative:  2 | time, 8 bytes | id, 8 bytes | MessagePack of (seen - time, value)
//! ```
//!
//! A withdrawn value is in a header, as in an output: of its correction, or else of a tombstone.

use super::fetch::ERASURE;
use super::{Destination, Moment, Outlet, RECORD_BYTES_MAX, Raw, Scope, Standing, Times, header_bytes};
use crate::error::{BoxError, Result};
use crate::key::{self, Key};
use crate::packing;
use crate::plan::InputId;
use crate::store::KEY_BYTES_MAX;
use crate::timestamp::NO_TIME;
use crate::topic::{Data, short_name};

const VALUE: u8 = 0;
const MARK: u8 = 1;
const TENTATIVE: u8 = 2;
/// Most partitions that a mark may claim for its input.
const PARTITIONS_MAX: usize = 1 << 20;

/// Says that all later values from one partition of a writer's input have a `seen` of at least the firm time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) input: String,
    pub(super) partition: usize,
    pub(super) partitions: usize,
    pub(super) times: Times,
}

/// Splits a record's value into kind, time and the rest.
#[inline]
fn split(raw: Raw<'_>) -> Option<(u8, i64, &[u8])> {
    let (kind, rest) = raw.value?.split_first()?;
    let (time, rest) = rest.split_first_chunk()?;
    Some((*kind, bounded(i64::from_be_bytes(*time)), rest))
}

/// Leaves space to add durations.
#[inline]
fn bounded(time: i64) -> i64 {
    time.clamp(i64::MIN / 2, i64::MAX / 2)
}

/// Returns the time of a shuffle's record.
pub(super) fn time(raw: Raw<'_>) -> i64 {
    split(raw).map_or(0, |(_, time, _)| time)
}

/// Sends a value to the partition of its key.
pub(crate) fn write<K: Key, V: Data>(scope: &mut Scope, topic: InputId, key: &K, value: &V) -> Result<()> {
    write_to(scope, (topic, None), key, value)
}

/// Sends a value to each partition.
pub(crate) fn write_to_all<K: Key, V: Data>(scope: &mut Scope, topic: InputId, key: &K, value: &V) -> Result<()> {
    (0..scope.layout.partitions[topic]).try_for_each(|partition| write_to(scope, (topic, Some(partition)), key, value))
}

fn write_to<K: Key, V: Data>(
    scope: &mut Scope,
    (topic, partition): (InputId, Option<i32>),
    key: &K,
    value: &V,
) -> Result<()> {
    let mut headers = scope.headers();
    if scope.passes_erasure() {
        headers.push((ERASURE.to_vec(), None));
    }
    let (Moment { time, seen, standing }, buffer) = (scope.moment, &mut scope.buffer);
    buffer.clear();
    key.encode(buffer);
    let key_bytes = buffer.len();
    if key_bytes > KEY_BYTES_MAX {
        return scope.reject(long_key(key_bytes));
    }
    buffer.push(if standing == Standing::Firm { VALUE } else { TENTATIVE });
    buffer.extend_from_slice(&time.to_be_bytes());
    buffer.extend(standing.id().into_iter().flat_map(u64::to_be_bytes));
    if let Err(error) = packing::encode::<(i64, V)>(&(seen - time, value), buffer) {
        return scope.reject(format_args!("its value cannot be encoded: {error}"));
    }
    let ((key, value), bytes) = (buffer.split_at(key_bytes), buffer.len() + header_bytes(&headers));
    if bytes > RECORD_BYTES_MAX {
        let reason = format!("key {} has {bytes} bytes, and a shuffle takes {RECORD_BYTES_MAX}", key::shown(key));
        return scope.reject(reason);
    }
    let to =
        Destination::Shuffle { topic, partition: partition.unwrap_or_else(|| scope.layout.partition_for(topic, key)) };
    scope.outbox.push_as(standing, to, (key, Some(value)), headers, |more| bytes + more <= RECORD_BYTES_MAX);
    Ok(())
}

/// Passes on what a record of a shuffle holds: a value, a withdrawal, or a withdrawal and its correction.
#[inline]
pub(crate) fn pass_on<K: Key, V: Data>(scope: &mut Scope, raw: Raw<'_>, out: &Outlet<K, V>) -> Result<()> {
    let step = scope.step;
    let pass = |scope: &mut Scope, raw, standing: Standing| {
        scope.step = step;
        match read(raw) {
            Ok((key, value, moment)) => {
                let standing = moment.standing.id().map_or(Standing::Firm, |id| standing.with_id(id));
                scope.at(Moment { standing, ..moment }, |scope| out.push(scope, key, value))
            }
            Err(reason) => scope.reject(reason),
        }
    };
    let is_firm = raw.value.and_then(<[u8]>::first) == Some(&VALUE);
    let earlier = if is_firm { None } else { scope.corrected().flatten() };
    let Some(earlier) = earlier.as_deref() else { return pass(scope, raw, Standing::Firm) };
    pass(scope, Raw { value: Some(earlier), ..raw }, Standing::Withdrawal(0))?;
    if raw.value.is_some() { pass(scope, raw, Standing::Correction(0)) } else { Ok(()) }
}

pub(crate) fn is_mark(raw: Raw<'_>) -> bool {
    Mark::decode(raw).is_some()
}

/// Returns whether a record is a value with these types.
pub(crate) fn is_readable<K: Key, V: Data>(raw: Raw<'_>) -> bool {
    read::<K, V>(raw).is_ok()
}

/// Returns the reason to refuse a key that no store would take.
pub(super) fn long_key(bytes: usize) -> String {
    format!("its key has {bytes} bytes, and {KEY_BYTES_MAX} is the limit")
}

/// Decodes what [`write`] has written. The error is a whole reason to refuse the record.
fn read<K: Key, V: Data>(raw: Raw<'_>) -> Result<(K, V, Moment), String> {
    let decode = || -> Result<_, BoxError> {
        let parts = split(raw).and_then(|(kind, time, rest)| match (kind, rest.split_first_chunk()) {
            (VALUE, _) => Some((time, Standing::Firm, rest)),
            (TENTATIVE, Some((id, rest))) => Some((time, Standing::Tentative(u64::from_be_bytes(*id)), rest)),
            _ => None,
        });
        let (time, standing, rest) = parts.ok_or("no app has written it")?;
        let (behind, value): (i64, V) = packing::decode(rest)?;
        let moment = Moment { time, seen: bounded(time.saturating_add(behind)), standing };
        Ok((K::decode(raw.key.unwrap_or_default())?, value, moment))
    };
    decode().map_err(|error| format!("it is no shuffled `{}`: {error}", short_name::<V>()))
}

impl Mark {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![MARK];
        bytes.extend_from_slice(&self.times.firm.to_be_bytes());
        let writer = (&self.input, self.partition, self.partitions);
        rmp_serde::encode::write(&mut bytes, &writer)
            .and_then(|()| rmp_serde::encode::write(&mut bytes, &(self.times.provisional, self.times.caught_up)))
            .expect("text and numbers can be written to memory");
        bytes
    }

    /// Returns `None` if the record is no mark.
    #[inline]
    pub(super) fn decode(raw: Raw<'_>) -> Option<Self> {
        let (MARK, firm, mut rest) = split(raw)? else { return None };
        let (input, partition, partitions): (String, usize, usize) = rmp_serde::from_read(&mut rest).ok()?;
        // STORED(0.2.0): Its marks end here.
        let (provisional, caught_up) = rmp_serde::from_slice(rest).unwrap_or((firm, NO_TIME));
        let times = Times { firm, provisional: bounded(provisional), caught_up: bounded(caught_up) };
        (partition < partitions && partitions <= PARTITIONS_MAX).then_some(Self { input, partition, partitions, times })
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn mutated_records_are_refused_or_within_bounds() {
        let times = Times { firm: 1000, provisional: 2000, caught_up: 3000 };
        let mark = Mark { input: "orders".into(), partition: 2, partitions: 6, times };
        let mut value = vec![VALUE, 0, 0, 0, 0, 0, 0, 0, 9];
        rmp_serde::encode::write_named(&mut value, &(3, vec!["a", "b"])).unwrap();
        let raw = |value| Raw { offset: 0, timestamp: 0, key: Some(b"k"), value: Some(value) };
        let tentative = [&[TENTATIVE], &value[1..9], &[7; 8], &value[9..]].concat();
        let originals = [mark.encode(), value, tentative];
        assert_eq!(Mark::decode(raw(&originals[0])), Some(mark));
        assert_eq!(read::<String, Vec<String>>(raw(&originals[1])).unwrap().2.seen, 12);
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        for turn in 0..30_000 {
            let mut bytes = originals[turn % 3].clone();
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
