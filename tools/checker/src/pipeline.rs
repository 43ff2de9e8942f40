//! Checks consume-transform-produce pipelines for exactly-once processing: each input offset must contribute to exactly
//! one output value.

use crate::anomaly::Kind;
use crate::history::{Consumed, Derived, History};
use crate::ids::{LogId, ValueId};
use flowstone_protocol::Offset;

impl History {
    /// Records that a pipeline computed `value` from the offsets `from..to` of `source`. If `ReadCommitted` consumers
    /// receive two values with overlapping input ranges, the checker reports a [`Kind::Duplicate`].
    pub fn derived(&mut self, value: ValueId, source: LogId, from: Offset, to: Offset) {
        self.derived.push(Derived { value, source, from: from.get(), to: to.get() });
    }

    /// Records that a pipeline has processed the offsets `from..to` of `source`. Call this after all output was read.
    /// The checker reports a [`Kind::LostWrite`] for input whose output never reached a `ReadCommitted` consumer.
    pub fn consumed(&mut self, source: LogId, from: Offset, to: Offset) {
        self.consumed.push(Consumed { source, from: from.get(), to: to.get() });
    }

    /// Returns the values that the consume-transform-produce pipeline computed from the input log `source`, ordered by
    /// input offset. Includes only values that a `ReadCommitted` reader has received.
    fn made_of(&self, source: LogId) -> Vec<Derived> {
        let given = self.derived.iter().filter(|it| it.source == source && self.is_read_committed(it.value));
        let mut made: Vec<Derived> = given.copied().collect();
        made.sort_unstable_by_key(|it| (it.from, it.to, it.value));
        made
    }

    /// Finds input records that a consume-transform-produce pipeline processed twice or never. Returns tuples of
    /// anomaly kind, input log, offset and description.
    pub(crate) fn pipeline_anomalies(&self) -> Vec<(Kind, LogId, i64, String)> {
        let mut found = Vec::new();
        let mut sources: Vec<LogId> = self.derived.iter().map(|it| it.source).collect();
        sources.sort_unstable();
        sources.dedup();
        for source in sources {
            let made = self.made_of(source);
            let mut furthest: Option<Derived> = None;
            for it in made.iter().filter(|it| it.from < it.to) {
                if let Some(before) = furthest.filter(|before| it.from < before.to) {
                    let detail = format!(
                        "values {} and {} were derived from overlapping input: offsets {} to {}, and {} to {}",
                        before.value, it.value, before.from, before.to, it.from, it.to
                    );
                    found.push((Kind::Duplicate, source, it.from, detail));
                }
                furthest = furthest.filter(|before| before.to >= it.to).or(Some(*it));
            }
        }
        for Consumed { source, from, to } in &self.consumed {
            let mut at = *from;
            for it in self.made_of(*source) {
                if it.from > at {
                    break;
                }
                at = at.max(it.to);
            }
            if at < *to {
                let detail = format!("offsets {at} to {to} were consumed, but no value derived from them was read");
                found.push((Kind::LostWrite, *source, at, detail));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flowstone_protocol::PartitionId;

    use super::*;
    use crate::history::{Isolation, Observed, SenderKind};

    /// Simulates a consume-transform-produce pipeline, and returns the kinds of anomalies that the checker finds. The
    /// pipeline is expected to process the input offsets `0..to`. It produces one output value for each range of input
    /// offsets in `ranges`.
    fn found(ranges: &[(i64, i64)], to: i64) -> Vec<Kind> {
        let mut history = History::new();
        let (source, sink) = (history.log("in", PartitionId::new(0)), history.log("out", PartitionId::new(0)));
        let sender = history.sender(SenderKind::IDEMPOTENT);
        let reader = history.reader(Isolation::ReadCommitted);
        history.assigned(reader, sink, Offset::ZERO);
        for (number, (from, to)) in ranges.iter().enumerate() {
            let value = history.send(sender, sink, Duration::ZERO);
            history.derived(value, source, Offset::new(*from), Offset::new(*to));
            history.read(reader, sink, Offset::new(number as i64), Observed::Value(value));
        }
        // This output value does not count, because no reader received it.
        let unseen = history.send(sender, sink, Duration::ZERO);
        history.derived(unseen, source, Offset::ZERO, Offset::new(100));
        history.consumed(source, Offset::ZERO, Offset::new(to));
        history.judge().counts.into_keys().collect()
    }

    #[test]
    fn offsets_processed_once_are_clean() {
        assert_eq!(found(&[(0, 3), (3, 3), (3, 10)], 10), []);
        assert_eq!(found(&[(4, 10), (0, 4)], 8), []);
    }

    #[test]
    fn offsets_processed_twice_or_never_are_found() {
        assert_eq!(found(&[(0, 5), (4, 10)], 10), [Kind::Duplicate]);
        assert_eq!(found(&[(0, 10), (2, 3), (5, 6)], 10), [Kind::Duplicate]);
        assert_eq!(found(&[(0, 3), (5, 10)], 10), [Kind::LostWrite]);
        assert_eq!(found(&[(0, 3)], 4), [Kind::LostWrite]);
        assert_eq!(found(&[], 1), [Kind::LostWrite]);
    }
}
