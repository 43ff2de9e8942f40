//! [`Progress`]: how far queues and consumer groups had got when a backup began.
//!
//! A finished job or a committed offset stands for effects in other partitions: a dead letter, or a client's records. So
//! all brokers capture the progress before any of them takes a cut, and also before transactions pause:
//!
//! 1. The pause begins.
//! 2. A worker commits a transaction, and gets its answer. The markers wait, so a restore aborts that transaction.
//! 3. The worker accepts its job. A backup with this progress would have neither the job nor its result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_coordination::groups::state::Group;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::internal::{Deliveries, ProducersCheckpoint};
use flowstone_protocol::{ReplicaId, Term, TopicPartition};
use flowstone_storage::Checkpoint;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use prost::Message;

/// The groups of a group coordinator at one moment, by name.
pub(super) type Groups = BTreeMap<Arc<str>, Arc<Group>>;
/// One term of one leader. Progress counts only if a majority confirms that term later: a deposed leader's may be old.
pub(super) type Leadership = (TopicPartition, ReplicaId, Term);

/// What one broker has captured in the first step of a backup.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Names of the topics that queues read, from the controller's metadata.
    pub(super) queue_topics: BTreeSet<String>,
    pub(super) queues: BTreeMap<Leadership, Vec<Deliveries>>,
    pub(super) groups: BTreeMap<Leadership, Groups>,
}

/// Returns the names of the topics that queues read.
///
/// A cluster without queues needs the step too: its first queue may finish a job between two cuts.
pub(super) fn wanted(table: &MetadataTable) -> BTreeSet<String> {
    table.queue_table().all().flat_map(|queue| queue.topics.keys().cloned()).collect()
}

/// Decodes the state of a user's partition from a checkpoint that this process has just made.
pub(super) fn state_of(cut: &Checkpoint) -> ProducersCheckpoint {
    ProducersCheckpoint::decode(cut.machine.clone())
        .unwrap_or_else(|error| unreachable!("a replica has made a malformed checkpoint: {error}"))
}

impl Progress {
    /// Takes the `later` state of each queue in which a transaction has finished jobs since. The backup has that
    /// transaction's records, so its jobs must not run again. A partition without a later state misses the backup.
    pub(super) fn add_commits(&mut self, mut later: Self) {
        self.queues.retain(|leadership, states| {
            let Some(later) = later.queues.remove(leadership) else { return false };
            for state in later {
                match states.binary_search_by_key(&state.queue, |earlier| earlier.queue) {
                    Ok(at) if states[at].commits != state.commits => states[at] = state,
                    Err(at) if state.commits > 0 => states.insert(at, state),
                    _ => {}
                }
            }
            true
        });
    }

    /// Sets the queues in `cut` back to their captured states. Returns false if those are missing. `topic` is the name
    /// of its topic; `None` if that was deleted meanwhile.
    pub(super) fn rewind_queues(&mut self, leadership: Leadership, topic: Option<&str>, cut: &mut Checkpoint) -> bool {
        let mut state = state_of(cut);
        let earlier = match self.queues.remove(&leadership) {
            Some(earlier) => earlier,
            // A queue that is newer than the backup's beginning continues from its start.
            None if state.queues.is_empty() || topic.is_some_and(|it| !self.queue_topics.contains(it)) => Vec::new(),
            None => return is_injected(Bug::ProgressOfNewLeader),
        };
        if state.queues != earlier {
            state.queues = earlier;
            cut.machine = state.encode_to_vec().into();
        }
        true
    }

    /// Sets a coordinator's `groups` back to their captured offsets. Returns `None` if those are missing.
    ///
    /// A group stays as it is if a transaction has ended in it since: that transaction is in the backup, and needs its
    /// offsets. So does a mirror's group, since the backup's metadata may already have the recovery point of its offsets.
    pub(super) fn rewind_groups(&mut self, leadership: Leadership, groups: Groups) -> Option<Groups> {
        let mut earlier = self.groups.remove(&leadership)?;
        let rewound = groups.into_iter().filter_map(|(name, group)| {
            let earlier = earlier.remove(&name);
            let stays = group.settled_at() != earlier.as_ref().and_then(|it| it.settled_at())
                || group.offsets.values().all(|offset| offset.is_copied)
                || is_injected(Bug::PlainOffsetsAfterPause);
            Some((name, if stays { group } else { earlier? }))
        });
        Some(rewound.collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::format_tests::tp;
    use super::*;

    #[test]
    fn only_a_queue_in_which_a_transaction_has_committed_gets_its_later_state() {
        let progress = |states: &[(u64, u64, i64)]| {
            let state = |&(queue, commits, next): &(u64, u64, i64)| Deliveries {
                queue,
                commits,
                next,
                ..Deliveries::default()
            };
            let queues = [((tp(0), ReplicaId::new(1), Term::new(1)), Vec::from_iter(states.iter().map(state)))].into();
            Progress { queues, ..Progress::default() }
        };
        let mut captured = progress(&[(2, 7, 5), (3, 7, 5)]);
        captured.add_commits(progress(&[(1, 1, 9), (2, 7, 9), (3, 8, 9), (4, 0, 9)]));
        assert_eq!(captured.queues, progress(&[(1, 1, 9), (2, 7, 5), (3, 8, 9)]).queues);
        captured.add_commits(Progress::default());
        assert!(captured.queues.is_empty());
    }

    #[test]
    fn cut_gets_the_queues_that_its_leader_had_before() {
        let at = |next: Option<i64>| Vec::from_iter(next.map(|next| Deliveries { next, ..Deliveries::default() }));
        let state = |next| ProducersCheckpoint { queues: at(next), restored_to: 3, ..ProducersCheckpoint::default() };
        let leadership = |term| (tp(0), ReplicaId::new(1), Term::new(term));
        // The topic, the term and the queue's offset in the first step, and that offset in the cut of term 2 and in the
        // backup. The last is `None` if the partition misses the backup.
        let rows = [
            ("jobs", 2, Some(5), Some(9), Some(Some(5))),
            ("jobs", 2, None, Some(9), Some(None)),
            ("jobs", 2, Some(5), None, Some(Some(5))),
            ("jobs", 1, Some(5), Some(9), None),
            ("jobs", 1, None, None, Some(None)),
            ("unread", 1, None, Some(9), Some(None)),
        ];
        for row @ (topic, term, first, in_cut, wanted) in rows {
            let (queue_topics, queues) = (["jobs".to_owned()].into(), [(leadership(term), at(first))].into());
            let mut progress = Progress { queue_topics, queues, ..Progress::default() };
            let mut cut =
                Checkpoint { machine: state(in_cut).encode_to_vec().into(), ..Checkpoint::creation(Bytes::new()) };
            let found = progress.rewind_queues(leadership(2), Some(topic), &mut cut).then(|| state_of(&cut));
            assert_eq!(found, wanted.map(state), "{row:?}");
        }
    }
}
