//! Converts between the states of records and the ranges of an entry.

use flowstone_protocol::internal::delivery_range::State;
use flowstone_protocol::internal::{DeliveryDeath, DeliveryLock, DeliveryRange, DeliveryWait};
use flowstone_protocol::{Offset, Timestamp};

use crate::record::{LockId, OpenRecord, Phase};

/// Joins consecutive records with the same state into ranges.
#[derive(Debug, Default)]
pub struct RangeWriter<'a> {
    ranges: Vec<DeliveryRange>,
    /// First record of the last range; `None` if that range is finished.
    last: Option<&'a OpenRecord>,
}

impl<'a> RangeWriter<'a> {
    /// Adds a record, or a finished one for `None`. Offsets must ascend.
    pub fn push(&mut self, offset: Offset, record: Option<&'a OpenRecord>) {
        let key = record.and_then(|it| it.key);
        if let Some(range) = self.ranges.last_mut()
            && range.first + i64::from(range.count) == offset.get()
            && self.last.map(shared) == record.map(shared)
        {
            range.count += 1;
            range.keys.extend(key);
            return;
        }
        self.last = record;
        self.ranges.push(DeliveryRange {
            first: offset.get(),
            count: 1,
            deliveries: record.map_or(0, |it| it.deliveries),
            has_expired: record.is_some_and(|it| it.has_expired),
            keys: key.into_iter().collect(),
            state: record.map_or(Some(State::Finished(true)), |it| state(&it.phase)),
        });
    }

    /// Returns the ranges, by offset.
    pub fn finish(self) -> Vec<DeliveryRange> {
        self.ranges
    }
}

/// Returns what the records of a range have in common.
fn shared(record: &OpenRecord) -> (u32, bool, bool, &Phase) {
    (record.deliveries, record.has_expired, record.key.is_some(), &record.phase)
}

fn state(phase: &Phase) -> Option<State> {
    Some(match phase {
        Phase::Available => return None,
        Phase::Locked { id, is_kafka } => State::Locked(DeliveryLock { id: id.0, is_kafka: *is_kafka }),
        Phase::Waiting { until, length_ms } => {
            State::Waiting(DeliveryWait { until: until.get(), length_ms: *length_ms })
        }
        Phase::Dying { rejection } => {
            State::Dying(DeliveryDeath { rejection: rejection.as_deref().map(str::to_owned) })
        }
    })
}

/// Returns the phase of a range's records; `None` if they are finished.
pub(crate) fn phase(range: &DeliveryRange) -> Option<Phase> {
    Some(match &range.state {
        None => Phase::Available,
        Some(State::Locked(lock)) => Phase::Locked { id: LockId(lock.id), is_kafka: lock.is_kafka },
        Some(State::Waiting(wait)) => Phase::Waiting { until: Timestamp::new(wait.until), length_ms: wait.length_ms },
        Some(State::Dying(death)) => Phase::Dying { rejection: death.rejection.as_deref().map(Into::into) },
        Some(State::Finished(_)) => return None,
    })
}
