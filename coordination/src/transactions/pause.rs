//! Holds back commit markers while a backup captures the partitions, so that the backup has each transaction whole or
//! not at all.
//!
//! Coordinators go on deciding and answering during a pause. Only the markers of the new commits wait:
//!
//! ```text
//!   decided before the pause   markers are written; the backup waits for them     whole in the backup
//!   decided during the pause   no marker is written until the pause ends          open in the backup, so aborted
//! ```
//!
//! Abort markers never wait, because a restore aborts open transactions anyway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::TopicPartition;
use parking_lot::Mutex;

use super::endings::Ending;
use super::state::{Decision, TransactionTable};

/// The pause of the transaction coordinators on one broker. Kept only in memory.
#[derive(Debug, Default)]
pub struct Pause {
    /// The paused coordinators, by their partition of `__transaction_state`. Take this lock after the lock of a
    /// transaction table.
    paused: Mutex<BTreeMap<TopicPartition, Paused>>,
}

#[derive(Debug)]
struct Paused {
    /// Time after which markers no longer wait, even if the controller does not end the pause.
    until: Instant,
    /// Commits that were decided before the pause, and whose markers were not all written then.
    earlier: BTreeMap<Arc<str>, Decision>,
    /// Whether the markers of a later commit were let through.
    is_broken: bool,
}

impl Pause {
    /// Pauses the coordinator of the partition `tp`, at most until the time `until`. `table` is its committed state,
    /// which the caller must hold locked: no commit that `table` lacks may have begun to write markers.
    pub fn begin(&self, tp: TopicPartition, table: &TransactionTable, until: Instant) {
        let decided = table.preparing().filter_map(|(id, it)| Some((Arc::clone(id), it.decision()?)));
        let earlier = decided.filter(|(_, decision)| decision.commit).collect();
        self.paused.lock().insert(tp, Paused { until, earlier, is_broken: false });
    }

    /// Returns whether every commit from before the pause has all its markers and offsets written.
    pub fn is_drained(&self, tp: TopicPartition, table: &TransactionTable) -> bool {
        let is_written =
            |(id, decision): (&Arc<str>, &Decision)| table.get(id).and_then(|it| it.decision()) != Some(*decision);
        self.paused.lock().get(&tp).is_some_and(|paused| paused.earlier.iter().all(is_written))
    }

    /// Ends the pause. Returns the partitions whose coordinators have held back every later commit.
    pub fn end(&self) -> Vec<TopicPartition> {
        let paused = std::mem::take(&mut *self.paused.lock());
        paused.into_iter().filter(|(_, paused)| !paused.is_broken).map(|(tp, _)| tp).collect()
    }

    /// Returns whether the markers of a decided transaction may be written now. A pause that has lasted too long lets
    /// them through, and is broken from then on.
    pub(super) fn admits(&self, (tp, _, id, decision): &Ending, now: Instant) -> bool {
        let mut paused = self.paused.lock();
        let Some(paused) = paused.get_mut(tp) else { return true };
        if !decision.commit || paused.earlier.get(id) == Some(decision) {
            return true;
        }
        paused.is_broken |= now >= paused.until;
        paused.is_broken
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use flowstone_protocol::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};

    use super::super::commands::{Addition, AdditionKind, TransactionCommand};
    use super::super::endings::Endings;
    use super::super::state::TransactionVersion;
    use super::super::table_tests::tp;
    use super::super::upkeep::begin_decided;
    use super::*;
    use crate::coordinator::StateMachine;

    const SECOND: Duration = Duration::from_secs(1);

    fn submit(table: &mut TransactionTable, command: TransactionCommand) {
        let (records, reply) = table.decide(command, Timestamp::new(1));
        reply.expect("accepted");
        for record in records {
            table.apply(record, table.applied().next()).expect("its own record");
        }
    }

    /// Runs a transaction with one partition up to its decision.
    fn decide(table: &mut TransactionTable, id: &str, commit: bool) {
        let (producer, epoch) = (ProducerId::new(table.applied().get() + 10), ProducerEpoch::new(0));
        submit(table, TransactionCommand::Init { id: id.into(), timeout: SECOND, fresh: producer });
        let kind = AdditionKind::Implicit;
        let addition = Addition { id: id.into(), producer, epoch, partition: Some(tp(1)), group: None, kind };
        submit(table, TransactionCommand::Add(vec![addition]));
        let (id, version, fresh) = (id.into(), TransactionVersion::V2, producer);
        submit(table, TransactionCommand::End { id, producer, epoch, commit, begins_next: false, version, fresh });
    }

    /// Returns the transactional ids whose markers may be written.
    fn begun(table: &TransactionTable, pause: &Pause, now: Instant) -> Vec<String> {
        let (turns, _) = begin_decided(&mut Endings::new(9), (tp(0), LeaderEpoch::new(1)), table, (pause, now));
        turns.iter().map(|turn| turn.ending.2.to_string()).collect()
    }

    #[test]
    fn pause_holds_back_later_commits_and_waits_for_earlier_ones() {
        let (mut table, pause, now) = (TransactionTable::new(Arc::default()), Pause::default(), Instant::now());
        decide(&mut table, "earlier", true);
        pause.begin(tp(0), &table, now + SECOND);
        decide(&mut table, "later", true);
        decide(&mut table, "aborted", false);
        assert_eq!(begun(&table, &pause, now), ["aborted", "earlier"]);
        assert!(!pause.is_drained(tp(0), &table));
        let decision = table.get("earlier").and_then(|it| it.decision()).expect("decided");
        submit(&mut table, TransactionCommand::Written { id: "earlier".into(), decision, next: Vec::new() });
        assert!(pause.is_drained(tp(0), &table));
        assert_eq!(pause.end(), [tp(0)]);
        assert_eq!(begun(&table, &pause, now), ["aborted", "later"]);
    }

    #[test]
    fn long_pause_breaks_only_if_a_commit_waits() {
        let (mut table, pause, now) = (TransactionTable::new(Arc::default()), Pause::default(), Instant::now());
        pause.begin(tp(0), &table, now);
        assert!(begun(&table, &pause, now + SECOND).is_empty());
        assert_eq!(pause.end(), [tp(0)]);
        pause.begin(tp(0), &table, now);
        decide(&mut table, "later", true);
        assert_eq!(begun(&table, &pause, now + SECOND), ["later"]);
        assert_eq!(pause.end(), []);
    }
}
