//! Decides where a partition continues that has lost all its replicas.
//!
//! ```text
//!   before   0 ......... known offset ..... unknown end
//!   after    | lost      | new records, in a far higher leader epoch
//! ```

use flowstone_protocol::{LeaderEpoch, Offset, PartitionId, Term, TopicPartition};
use flowstone_replication::RECOVERED_TERMS;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::known_mirrors::progress_in;
use super::table::{MetadataTable, Topic};

/// Highest offset at which an empty log begins. No log has grown that far, but a client may commit any number.
pub const START_MAX: Offset = Offset::new(1 << 52);

/// How far a partition is known to have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reached {
    /// Offset after the last record that is known to have existed.
    pub offset: Offset,
    pub epoch: LeaderEpoch,
    /// The source of `offset`, for people: "backup 7". Empty while that is 0.
    pub witness: String,
}

impl Default for Reached {
    fn default() -> Self {
        Self { offset: Offset::ZERO, epoch: LeaderEpoch::NONE, witness: String::new() }
    }
}

impl Reached {
    /// Takes `offset` if it is later, unless it is above [`START_MAX`].
    pub fn raise(&mut self, offset: Offset, witness: impl FnOnce() -> String) {
        if self.offset < offset && offset <= START_MAX {
            self.offset = offset;
            self.witness = witness();
        }
    }

    pub fn raise_epoch(&mut self, epoch: LeaderEpoch) {
        self.epoch = self.epoch.max(epoch);
    }

    pub fn raise_term(&mut self, term: Term) {
        self.raise_epoch(LeaderEpoch::from_term(term).unwrap_or(LeaderEpoch::NONE));
    }
}

/// Returns whether an empty log of `topic` begins at offset 0 in any case. A mirror gets the same records at the same
/// offsets again, and no client reads the log of a coordinator.
pub fn begins_at_zero(topic: &Topic) -> bool {
    topic.live_mirror().is_some() || topic.coordinated().is_some()
}

/// Returns the offset at which an empty log begins, and the epoch that it must exceed. `known` comes from outside the
/// metadata: from groups, backups, the archive, replicas and the operator.
pub fn first_position(table: &MetadataTable, topic: &Topic, partition: PartitionId, known: Reached) -> Reached {
    let mut reached = known;
    add_epochs(&mut reached, table, TopicPartition::new(topic.id, partition));
    if begins_at_zero(topic) || is_injected(Bug::EmptyRecoveryForgetsOffsets) {
        return Reached { epoch: reached.epoch, ..Reached::default() };
    }
    for range in topic.lost(partition).iter() {
        reached.raise(range.offsets().end, || "an earlier loss".to_owned());
    }
    for queue in table.queue_table().reading(&topic.name) {
        if let Some(offset) = queue.start_in(topic, partition).and_then(|start| start.offset) {
            reached.raise(offset, || format!("the start of queue `{}`", queue.name));
        }
    }
    if let Some(end) = topic.origins.first().and_then(|origin| origin.ends.get(partition.get() as usize)) {
        reached.raise(*end, || "the restore of the topic".to_owned());
    }
    let tp = TopicPartition::new(topic.id, partition);
    for range in table.archive().losses().at_risk.iter().filter(|range| range.tp == tp) {
        reached.raise(range.end, || "an object that the archive has lost".to_owned());
    }
    reached
}

fn add_epochs(reached: &mut Reached, table: &MetadataTable, tp: TopicPartition) {
    let Some(entry) = table.partition(tp) else { return };
    if let Some(leader) = entry.leader() {
        reached.raise_epoch(leader.epoch);
    }
    // A recovery clears the leader, and the next one may be lost before it has reported its raised epoch.
    let earlier_starts = [entry.restored().map(|cut| cut.after), entry.emptied().map(|emptied| emptied.after)];
    for after in earlier_starts.into_iter().flatten() {
        reached.raise_term(Term::new(after.term().unwrap_or_default().get() + RECOVERED_TERMS));
    }
    let recoveries = table.recoveries().filter(|recovery| recovery.tp == tp).count() as u64;
    let mirrored = table.known_mirrors().of(tp.topic).filter_map(|mirror| progress_in(mirror, tp.partition.get()));
    let histories = mirrored.map(|progress| progress.history).fold(recoveries, u64::max);
    reached.raise_term(Term::new(histories.saturating_mul(RECOVERED_TERMS)));
}
