//! Cuts a broker's run into periods, and keeps each until it is stored.

use std::collections::VecDeque;
use std::mem::take;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, Timestamp, TopicId};

use crate::period::{Activity, Ending, Period, Row, Span};

/// Maximum number of rows in a period. It keeps a record below 1 MiB.
const PERIOD_ROWS_MAX: usize = 500;
/// Number of earlier periods that stay while they cannot be stored. Older ones are dropped, which leaves a gap.
const UNSTORED_MAX: usize = 200;

/// The periods of one run that are not in `__usage` yet.
#[derive(Debug)]
pub struct Ledger {
    /// The open period, without its end.
    open: Span,
    /// The topics that have appeared in the open period.
    appeared: Vec<Row>,
    /// Oldest first.
    unstored: VecDeque<Period>,
}

impl Ledger {
    /// Begins the first period of a run.
    pub fn new(broker: BrokerId, run: u64, now: Timestamp) -> Self {
        let open =
            Span { broker: broker.get(), run, from_ms: now.get(), ending: Ending::Open.into(), ..Span::default() };
        Self { open, appeared: Vec::new(), unstored: VecDeque::new() }
    }

    /// Notes that `topic` was created, restored or undeleted.
    pub fn note_appeared(&mut self, topic: TopicId, now: Timestamp) {
        let (topic_id, activity) = (Bytes::copy_from_slice(&topic.to_bytes()), Activity::Appears.into());
        self.appeared.push(Row { topic_id, activity, last_ms: now.get(), ..Row::default() });
    }

    /// Ends the open period, which has `rows`, and begins the next.
    pub fn close(&mut self, mut rows: Vec<Row>, now: Timestamp, ending: Ending) {
        self.unstored.drain(..self.unstored.len().saturating_sub(UNSTORED_MAX));
        rows.extend(take(&mut self.appeared));
        while rows.len() > PERIOD_ROWS_MAX {
            self.push(rows.split_off(rows.len() - PERIOD_ROWS_MAX), now, Ending::Continued);
        }
        self.push(rows, now, ending);
        self.open.from_ms = now.get();
    }

    fn push(&mut self, rows: Vec<Row>, now: Timestamp, ending: Ending) {
        self.unstored.push_back(Period { span: Span { to_ms: now.get(), ending: ending.into(), ..self.open }, rows });
        self.open.sequence += 1;
    }

    /// Returns the period that is to be stored next.
    pub fn oldest(&self) -> Option<&Period> {
        self.unstored.front()
    }

    /// Forgets the period with the number `sequence`, which is in `__usage` now.
    pub fn note_stored(&mut self, sequence: u64) {
        self.unstored.retain(|period| period.span.sequence != sequence);
    }

    /// Returns all periods that are not stored, oldest first. The last is the open one, which has `rows` so far.
    pub fn periods(&self, mut rows: Vec<Row>, now: Timestamp) -> Vec<Period> {
        rows.extend_from_slice(&self.appeared);
        let open = Period { span: Span { to_ms: now.get(), ..self.open }, rows };
        self.unstored.iter().cloned().chain([open]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(ledger: &Ledger) -> Vec<(u64, i64, i64, Ending, usize)> {
        let shape = |Period { span, rows }| (span.sequence, span.from_ms, span.to_ms, span.ending(), rows.len());
        ledger.periods(Vec::new(), Timestamp::new(99)).into_iter().map(shape).collect()
    }

    #[test]
    fn large_table_becomes_several_periods_of_which_only_the_last_says_that_the_broker_has_stopped() {
        let mut ledger = Ledger::new(BrokerId::new(1), 7, Timestamp::new(10));
        ledger.note_appeared(TopicId::new(1), Timestamp::new(15));
        assert_eq!(shape(&ledger), [(0, 10, 99, Ending::Open, 1)]);
        ledger.close(vec![Row::default(); PERIOD_ROWS_MAX], Timestamp::new(20), Ending::Stopped);
        let (second, open) = ((1, 10, 20, Ending::Stopped, 1), (2, 20, 99, Ending::Open, 0));
        assert_eq!(shape(&ledger), [(0, 10, 20, Ending::Continued, PERIOD_ROWS_MAX), second, open]);
        ledger.note_stored(0);
        assert_eq!(shape(&ledger), [second, open]);
    }

    #[test]
    fn oldest_periods_are_dropped_while_none_can_be_stored() {
        let mut ledger = Ledger::new(BrokerId::new(1), 7, Timestamp::new(0));
        (0..UNSTORED_MAX + 3).for_each(|_| ledger.close(Vec::new(), Timestamp::new(1), Ending::Continued));
        assert_eq!(ledger.oldest().map(|period| period.span.sequence), Some(2));
    }
}
