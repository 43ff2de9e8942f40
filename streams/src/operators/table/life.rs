//! Decides which changes of an expiring key make up its value, whatever the order in which they arrive.
//!
//! Changes count at their `seen`. Those that are less than the time to live apart form a *span*, as the records of a
//! session do. The value is that of the last span. Another partition may still fill the gap before that span, so the
//! changes are kept while there is more than one.
//!
//! ```text
//!   time to live 50:   10 ............ 100     two spans; the value has only 100
//!   then 55 arrives:   10 ..... 55 ... 100     one span; the value has all three
//! ```

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Apply;
use crate::engine::Bytes;
use crate::error::BoxError;
use crate::plan::{Effect, Rule};
use crate::topic::Codec;

/// The last byte of a snapshot that has only a value.
const PLAIN: u8 = 0;
/// The last byte of a snapshot that has a [`Life`] and a value.
const WITH_LIFE: u8 = 1;

/// The bytes of a value or a change, with a time in the span to which they belong.
type Part = (i64, Option<ByteBuf>);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Life {
    /// The first and the last time of each span, in order.
    spans: Vec<(i64, i64)>,
    /// The value from when there was only one span.
    base: Option<Part>,
    /// The changes since then, in the order of their arrival.
    changes: Vec<Part>,
}

fn encoded<V>(codec: Codec<V>, value: Option<&V>) -> Result<Option<ByteBuf>, BoxError> {
    let mut bytes = Vec::new();
    value.map(|value| (codec.encode)(value, &mut bytes).map(|()| bytes.into())).transpose()
}

fn decoded<V>(codec: Codec<V>, bytes: Option<&ByteBuf>) -> Result<Option<V>, BoxError> {
    bytes.map(|bytes| (codec.decode)(bytes)).transpose()
}

/// Returns what a journal keeps of a value that does not expire.
pub(super) fn plain_snapshot(mut value: Vec<u8>) -> Vec<u8> {
    value.push(PLAIN);
    value
}

/// Reads what [`plain_snapshot`] or [`Life::snapshot`] has written. An app may have gained or lost its expiry since.
pub(super) fn from_snapshot<V>(
    codec: Codec<V>,
    snapshot: Option<&[u8]>,
) -> Result<(Option<Life>, Option<V>), BoxError> {
    match snapshot.and_then(<[u8]>::split_last) {
        None => Ok((None, None)),
        Some((&PLAIN, value)) => Ok((None, Some((codec.decode)(value)?))),
        Some((_, both)) => {
            let (life, value): (Life, Option<ByteBuf>) = rmp_serde::from_slice(both)?;
            Ok((Some(life), decoded(codec, value.as_ref())?))
        }
    }
}

impl Life {
    /// Returns the life of a key from before the expiry. Its value counts as changed all the time up to `time`.
    pub(super) fn up_to<V>(time: i64, value: Option<&V>) -> Self {
        Self { spans: value.map(|_| (i64::MIN / 2, time)).into_iter().collect(), ..Self::default() }
    }

    /// Returns the time of the last change; `None` if there is no span.
    pub(super) fn last(&self) -> Option<i64> {
        self.spans.last().map(|(_, last)| *last)
    }

    /// Returns the time of the last change in the first span.
    pub(super) fn first_end(&self) -> Option<i64> {
        self.spans.first().map(|(_, last)| *last)
    }

    pub(super) fn has_gap(&self) -> bool {
        self.spans.len() > 1
    }

    /// Returns about how much memory the life takes.
    pub(super) fn bytes(&self) -> usize {
        let parts = self.base.iter().chain(&self.changes);
        parts.map(|(_, bytes)| size_of::<Part>() + bytes.as_ref().map_or(0, |bytes| bytes.len())).sum()
    }

    /// Returns what a journal keeps of an expiring value.
    pub(super) fn snapshot<V>(&self, codec: Codec<V>, value: Option<&V>) -> Result<Bytes, BoxError> {
        let mut bytes = rmp_serde::to_vec(&(self, encoded(codec, value)?))?;
        bytes.push(WITH_LIFE);
        Ok(Some(bytes))
    }

    /// Adds a change. `value` is that of the last span, before and after.
    pub(super) fn add<V>(
        &mut self,
        (Rule { time_to_live, effect }, codec, apply): (Rule, Codec<V>, &Apply<V>),
        value: &mut Option<V>,
        (seen, change): (i64, Option<&[u8]>),
    ) -> Result<(), BoxError> {
        if effect == Effect::Replaces {
            self.spans = vec![(seen, seen.max(self.last().unwrap_or(seen)))];
            return apply(value, change);
        }
        let from = self.spans.partition_point(|(_, last)| last + time_to_live <= seen);
        let to = self.spans.partition_point(|(first, _)| *first < seen + time_to_live);
        let (joined, is_last) = (to - from, to == self.spans.len());
        if let ([(first, _)], 0) = (&self.spans[..], joined) {
            self.base = Some((*first, encoded(codec, value.as_ref())?));
        }
        let (first, last) = self.spans.drain(from..to).fold((seen, seen), |a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.spans.insert(from, (first, last));
        if is_last && joined > 1 {
            let base = self.base.as_ref().filter(|(time, _)| *time >= first);
            *value = decoded(codec, base.and_then(|(_, bytes)| bytes.as_ref()))?;
            for (_, bytes) in self.changes.iter().filter(|(time, _)| *time >= first) {
                apply(value, bytes.as_ref().map(|bytes| &bytes[..]))?;
            }
        } else if is_last && joined == 0 {
            *value = None;
        }
        if is_last {
            apply(value, change)?;
        }
        if !self.has_gap() {
            (self.base, self.changes) = (None, Vec::new());
            return Ok(());
        }
        if let Some((time, earlier)) = self.changes.last_mut()
            && effect == Effect::Merges
            && (first..=last).contains(time)
        {
            let mut sum = decoded(codec, earlier.as_ref())?;
            apply(&mut sum, change)?;
            if sum.is_some() {
                *earlier = encoded(codec, sum.as_ref())?;
                return Ok(());
            }
        }
        self.changes.push((seen, change.map(ByteBuf::from)));
        Ok(())
    }

    /// Drops the spans whose last change is at `time` or before. No later change may be able to join them.
    pub(super) fn forget(&mut self, time: i64) {
        self.spans.retain(|(_, last)| *last > time);
        let kept_from = if self.has_gap() { self.spans[0].0 } else { i64::MAX };
        self.base.take_if(|(time, _)| *time < kept_from);
        self.changes.retain(|(time, _)| *time >= kept_from);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn value_has_the_changes_of_the_last_span_in_any_order_of_arrival() {
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        let apply: Apply<Vec<u8>> = Arc::new(|value, change| {
            value.get_or_insert_default().extend(change.unwrap_or_default());
            Ok(())
        });
        for turn in 0..2000 {
            let rule = Rule { time_to_live: 10, effect: [Effect::Merges, Effect::Folds][turn % 2] };
            let arrivals: Vec<u8> = (0..12).map(|_| random.random_range(0..90)).collect();
            let (mut life, mut value) = (Life::default(), None);
            for (index, seen) in arrivals.iter().enumerate() {
                life.add((rule, crate::bytes(), &apply), &mut value, (i64::from(*seen), Some(&[*seen]))).unwrap();
                let mut sorted = arrivals[..=index].to_vec();
                sorted.sort_unstable();
                let first = sorted.chunk_by(|a, b| b - a < 10).last().unwrap()[0];
                let expected: Vec<u8> = arrivals[..=index].iter().copied().filter(|seen| *seen >= first).collect();
                assert_eq!(value.as_ref(), Some(&expected), "{arrivals:?}");
                if let Some(firm) = arrivals[index + 1..].iter().min().filter(|_| random.random_bool(0.5)) {
                    life.forget(i64::from(*firm) - 10);
                }
            }
        }
    }
}
