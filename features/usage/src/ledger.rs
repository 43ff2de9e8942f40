//! Cuts a broker's run into periods, and keeps each until it is stored.

use std::collections::VecDeque;
use std::mem::take;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, Timestamp, TopicId};

use crate::period::{Activity, EndedRun, Ending, HOUR_MS, Period, Row, Span};

/// Maximum number of rows in a period. It keeps a record below 1 MiB.
const PERIOD_ROWS_MAX: usize = 500;
/// Number of earlier periods that stay while they cannot be stored. Older ones are dropped, which leaves a gap.
const UNSTORED_MAX: usize = 200;
/// Periods end each hour, so one that is longer than this shows that the clock has jumped. It leaves a gap, because the
/// skipped time would otherwise count as time without use.
const PERIOD_MS_MAX: i64 = 3 * HOUR_MS;

/// The periods of one run that are not in `__usage` yet.
#[derive(Debug)]
pub struct Ledger {
    /// The open period. Its end is set when it is closed.
    open: Span,
    /// The topics that have appeared in the open period.
    appeared: Vec<Row>,
    /// The runs whose end was noticed in the open period.
    ended_runs: Vec<EndedRun>,
    /// Oldest first.
    unstored: VecDeque<Period>,
}

impl Ledger {
    /// Begins the first period of a run.
    pub fn new(broker: BrokerId, run: u64, now: Timestamp) -> Self {
        let open =
            Span { broker: broker.get(), run, from_ms: now.get(), ending: Ending::Open.into(), ..Span::default() };
        Self { open, appeared: Vec::new(), ended_runs: Vec::new(), unstored: VecDeque::new() }
    }

    /// Notes that `topic` was created, restored, undeleted or promoted.
    pub fn note_appeared(&mut self, topic: TopicId, now: Timestamp) {
        let (topic_id, activity) = (Bytes::copy_from_slice(&topic.to_bytes()), Activity::Appears.into());
        self.appeared.push(Row { topic_id, activity, last_ms: now.get(), ..Row::default() });
    }

    /// Notes that the metadata no longer has this run of another broker.
    pub fn note_ended(&mut self, broker: BrokerId, run: u64, now: Timestamp) {
        self.ended_runs.push(EndedRun { broker: broker.get(), run, at_ms: now.get() });
    }

    /// Ends the open period, which has `rows`, and begins the next.
    pub fn close(&mut self, mut rows: Vec<Row>, now: Timestamp, ending: Ending) {
        self.unstored.drain(..self.unstored.len().saturating_sub(UNSTORED_MAX));
        self.open = self.open_until(now);
        rows.extend(take(&mut self.appeared));
        while rows.len() > PERIOD_ROWS_MAX {
            self.push(rows.split_off(rows.len() - PERIOD_ROWS_MAX), Ending::Continued);
        }
        self.push(rows, ending);
        self.open.from_ms = now.get();
    }

    fn push(&mut self, rows: Vec<Row>, ending: Ending) {
        let span = Span { ending: ending.into(), ..self.open };
        self.unstored.push_back(Period { span, rows, ended_runs: take(&mut self.ended_runs) });
        self.open.sequence += 1;
    }

    /// Returns the open period's span with `now` as its end. It skips a number if the clock has jumped.
    fn open_until(&self, now: Timestamp) -> Span {
        let has_jumped = now.get().saturating_sub(self.open.from_ms) > PERIOD_MS_MAX;
        Span { to_ms: now.get(), sequence: self.open.sequence + u64::from(has_jumped), ..self.open }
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
        let open = Period { span: self.open_until(now), rows, ended_runs: self.ended_runs.clone() };
        self.unstored.iter().cloned().chain([open]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(ledger: &Ledger) -> Vec<(u64, i64, i64, Ending, usize)> {
        let shape = |Period { span, rows, .. }| (span.sequence, span.from_ms, span.to_ms, span.ending(), rows.len());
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
    fn jump_of_the_clock_leaves_a_gap() {
        let (mut ledger, later) = (Ledger::new(BrokerId::new(1), 7, Timestamp::new(0)), 1_000 * HOUR_MS);
        let since = |ledger: &Ledger, now_ms| {
            let periods = ledger.periods(Vec::new(), Timestamp::new(now_ms));
            crate::known_since(&Vec::from_iter(periods.iter().map(|period| period.span)), &[], now_ms)
        };
        assert_eq!([since(&ledger, HOUR_MS), since(&ledger, later)], [0, later]);
        ledger.close(Vec::new(), Timestamp::new(later), Ending::Continued);
        assert_eq!(since(&ledger, later + HOUR_MS), later);
    }

    #[test]
    fn oldest_periods_are_dropped_while_none_can_be_stored() {
        let mut ledger = Ledger::new(BrokerId::new(1), 7, Timestamp::new(0));
        (0..UNSTORED_MAX + 3).for_each(|_| ledger.close(Vec::new(), Timestamp::new(1), Ending::Continued));
        assert_eq!(ledger.oldest().map(|period| period.span.sequence), Some(2));
    }
}
