//! Turns the counters of the partitions that this broker leads into loads, and finds those that the controller lacks.
//!
//! A load is an estimate of processor time. The costs below are derived from measured figures, as
//! `docs/internals/autopilot.md` shows. Their ratios decide the balance, so a faster machine needs no other ones.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_autopilot::PartitionReport;
use flowstone_broker_node::metrics::partitions::Work;
use flowstone_protocol::{Term, TopicPartition};

/// Microseconds that a leader spends on a client's batch, apart from its bytes.
const APPEND_US: f64 = 37.0;
/// Microseconds that a follower spends on a batch, apart from its bytes.
const FOLLOW_US: f64 = 29.0;
/// Microseconds for one message to a reader or a follower, apart from its bytes.
const SEND_US: f64 = 10.0;
/// Microseconds for a byte that a replica receives and stores.
const BYTE_IN_US: f64 = 0.000_8;
/// Microseconds for a byte that a leader sends.
const BYTE_OUT_US: f64 = 0.000_33;

/// The present state of a partition that this broker leads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) tp: TopicPartition,
    pub(crate) term: Term,
    pub(crate) bytes: u64,
    pub(crate) followers: usize,
    pub(crate) work: Work,
}

#[derive(Debug)]
struct Metered {
    term: Term,
    bytes: u64,
    /// The counters at the start of the current interval, and that time.
    since: (Work, Instant),
    /// Loads of the leader and of a follower; `None` until this broker has led for an interval, or an estimate is made.
    loads: Option<(u32, u32)>,
    /// Whether a report has had these figures.
    is_reported: bool,
}

/// The figures of the partitions that this broker leads.
#[derive(Debug, Default)]
pub(crate) struct Meter(HashMap<TopicPartition, Metered>);

impl Meter {
    /// Takes the readings of all led partitions. A load changes only after `span_min`, since a shorter time is noisy.
    pub(crate) fn read(&mut self, readings: impl Iterator<Item = Reading>, span_min: Duration, now: Instant) {
        let mut known = std::mem::take(&mut self.0);
        for Reading { tp, term, bytes, followers, work } in readings {
            let new = Metered { term, bytes, since: (work, now), loads: None, is_reported: false };
            let mut metered = known.remove(&tp).unwrap_or(new);
            let before = (metered.term, metered.bytes, metered.loads);
            let elapsed = now.saturating_duration_since(metered.since.1);
            if elapsed >= span_min {
                metered.loads = Some(loads(work.since(metered.since.0), followers, elapsed));
                metered.since = (work, now);
            }
            (metered.term, metered.bytes) = (term, bytes);
            // In another term, another broker may have led and reported in between.
            metered.is_reported &= before == (term, bytes, metered.loads);
            self.0.insert(tp, metered);
        }
    }

    /// Gives each partition without a load that of the time so far, if that is at least `span_min`, so that its size is
    /// reported. Its interval goes on. Call this right after [`Self::read`], with the same readings and time.
    pub(crate) fn estimate(&mut self, readings: &[Reading], span_min: Duration, now: Instant) {
        for reading in readings {
            let Some(metered) = self.0.get_mut(&reading.tp).filter(|it| it.loads.is_none()) else { continue };
            let elapsed = now.saturating_duration_since(metered.since.1);
            if elapsed >= span_min {
                metered.loads = Some(loads(reading.work.since(metered.since.0), reading.followers, elapsed));
                metered.is_reported = false;
            }
        }
    }

    /// Returns the rows of a report: all, or those that have changed. A partition whose load is not known yet is only in a
    /// complete report. Otherwise each change of its leader would look like a pause of its clients.
    pub(crate) fn take_rows(&mut self, is_complete: bool) -> Vec<PartitionReport> {
        let due = self.0.iter_mut().filter(|(_, it)| is_complete || (!it.is_reported && it.loads.is_some()));
        let rows = due.map(|(tp, metered)| {
            metered.is_reported = true;
            let (leader_load, follower_load) = metered.loads.unwrap_or_default();
            PartitionReport { tp: *tp, bytes: metered.bytes, leader_load, follower_load }
        });
        rows.collect()
    }
}

/// Returns the microseconds per second that `work` in the time `elapsed` costs the leader, and each follower.
fn loads(work: Work, followers: usize, elapsed: Duration) -> (u32, u32) {
    let (batches, bytes) = (work.batches_in as f64, work.bytes_in as f64);
    let replicating = followers as f64 * (batches * SEND_US + bytes * BYTE_OUT_US);
    let reading = work.reads as f64 * SEND_US + work.bytes_out as f64 * BYTE_OUT_US;
    let leader = batches * APPEND_US + bytes * BYTE_IN_US + replicating + reading;
    let follower = batches * FOLLOW_US + bytes * BYTE_IN_US;
    let per_second = |microseconds: f64| (microseconds / elapsed.as_secs_f64()).round() as u32;
    (per_second(leader), per_second(follower))
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn loads_match_the_figures_that_they_are_derived_from() {
        let small = Work { batches_in: 1_000, reads: 1_000, ..Work::default() };
        assert_eq!(loads(small, 0, SECOND).0, 47_000);
        let (leader, follower) = loads(small, 2, SECOND);
        assert!((f64::from(leader + 2 * follower) / 47_000.0 - 557.0 / 210.0).abs() < 0.05);
        let written = Work { bytes_in: 2_500_000_000, ..Work::default() };
        assert_eq!(loads(written, 0, 2 * SECOND), (1_000_000, 1_000_000));
        assert_eq!(loads(Work { bytes_out: 3_000_000_000, ..Work::default() }, 2, SECOND), (990_000, 0));
    }

    #[test]
    fn estimate_reports_a_new_leader_early_and_leaves_its_interval_alone() {
        let (start, mut meter) = (Instant::now(), Meter::default());
        let tp = TopicPartition::new(TopicId::new(7), PartitionId::new(0));
        // Seconds, batches so far; the load in a report of changes.
        for (seconds, batches_in, expected) in [(0, 0, None), (3, 3, Some(37)), (6, 50, None), (30, 60, Some(74))] {
            let (work, now) = (Work { batches_in, ..Work::default() }, start + seconds * SECOND);
            let readings = [Reading { tp, term: Term::new(1), bytes: 10, followers: 0, work }];
            meter.read(readings.into_iter(), 30 * SECOND, now);
            meter.estimate(&readings, 2 * SECOND, now);
            assert_eq!(meter.take_rows(false).pop().map(|row| row.leader_load), expected, "at {seconds} s");
        }
    }

    #[test]
    fn report_has_only_what_has_changed_and_was_measured() {
        let (start, mut meter) = (Instant::now(), Meter::default());
        let tp = TopicPartition::new(TopicId::new(7), PartitionId::new(0));
        // Seconds, term (0 if another broker leads), size, batches so far; the size and load in a report of changes.
        let steps = [
            (0, 1, 10, 5, None),
            (1, 1, 10, 6, None),
            (10, 1, 20, 15, Some((20, 37))),
            (20, 1, 20, 25, None),
            (21, 1, 30, 99, Some((30, 37))),
            (30, 1, 30, 25, Some((30, 0))),
            (40, 1, 30, 25, None),
            (50, 3, 30, 25, Some((30, 0))),
            (60, 0, 30, 25, None),
            (70, 5, 40, 90, None),
            (80, 5, 40, 110, Some((40, 74))),
        ];
        for (seconds, term, bytes, batches_in, expected) in steps {
            let work = Work { batches_in, ..Work::default() };
            let reading = (term > 0).then_some(Reading { tp, term: Term::new(term), bytes, followers: 0, work });
            meter.read(reading.into_iter(), 5 * SECOND, start + seconds * SECOND);
            assert_eq!(
                meter.take_rows(false).pop().map(|row| (row.bytes, row.leader_load)),
                expected,
                "at {seconds} s"
            );
            assert_eq!(meter.take_rows(true).len(), usize::from(term > 0));
        }
    }
}
