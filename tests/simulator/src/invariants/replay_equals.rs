//! Invariant: the state of a replica's state machine depends only on the log. So the state always equals the result of
//! replaying the log from its first entry, on every replica and after every restart. A leader's state is also checked
//! against a replay that includes its uncommitted entries.

use std::collections::BTreeMap;

use crate::coordination::LogMachine;
use bytes::Bytes;
use flowstone_protocol::TopicPartition;
use flowstone_replication::{Machine, Role};
use flowstone_storage::checkpoint::CREATION_INDEX;

use super::super::machine::{CommittedEntry, Heard, Listener};
use super::super::plan::Plan;
use super::{Cut, Held, Invariant, Sight};
use crate::names::Kind;

/// A reference state machine, and the log entries that it replays. Unlike the replicas' state machines, the reference
/// never crashes, never runs on a leader, and is never restored from a checkpoint.
#[derive(Debug)]
struct Replay {
    machine: LogMachine,
    /// All committed entries of the partition's log, kept so that the log can be replayed again from its start.
    entries: Vec<CommittedEntry>,
    /// Checkpoints of the replayed state, keyed by the Raft index at which they were taken.
    states: BTreeMap<u64, Bytes>,
    /// Whether the replay has missed a committed entry. This happens if every replica that applied the entry crashed
    /// before the simulator observed it.
    has_gap: bool,
}

impl Replay {
    fn new(tp: TopicPartition) -> Self {
        Self { machine: machine_of(tp), entries: Vec::new(), states: BTreeMap::new(), has_gap: false }
    }

    fn last(&self) -> u64 {
        CREATION_INDEX.get() + self.entries.len() as u64
    }

    fn take(&mut self, entry: &CommittedEntry) {
        let (index, next) = (entry.index.get(), self.last() + 1);
        self.has_gap |= index > next;
        if index == next && !self.has_gap {
            entry.give(&mut self.machine);
            self.entries.push(entry.clone());
        }
    }

    /// Returns a checkpoint of the reference state machine after the log entry at `index`, or `None` if that state is
    /// not known.
    fn state(&mut self, index: u64) -> Option<&Bytes> {
        if index == self.last() && !self.has_gap {
            let machine = &self.machine;
            return Some(self.states.entry(index).or_insert_with(|| machine.checkpoint()));
        }
        self.states.get(&index)
    }
}

fn machine_of(tp: TopicPartition) -> LogMachine {
    match Kind::of(tp.topic) {
        Kind::Metadata => {
            LogMachine::metadata(flowstone_basics::levels::NEWEST, Default::default(), Default::default()).0
        }
        Kind::Transactions => LogMachine::transactions().0,
        Kind::Groups => LogMachine::groups(Plan::OFFSETS_KEPT).0,
        _ => LogMachine::records(),
    }
}

#[derive(Debug, Default)]
pub(super) struct ReplayEquals {
    logs: BTreeMap<TopicPartition, Replay>,
}

impl ReplayEquals {
    fn compare(&mut self, who: Listener, index: u64, state: &Bytes, what: &str) -> Held {
        let replay = self.logs.entry(who.tp).or_insert_with(|| Replay::new(who.tp));
        match replay.state(index) {
            Some(known) if known != state => Err(format!(
                "{}: after entry {index} {what} of replica {} is not what a replay gives: {known:?}, {state:?}",
                who.tp, who.replica
            )),
            _ => Ok(()),
        }
    }
}

impl Invariant for ReplayEquals {
    fn heard(&mut self, who: Listener, what: &Heard) -> Held {
        match what {
            Heard::Committed(entry) => {
                self.logs.entry(who.tp).or_insert_with(|| Replay::new(who.tp)).take(entry);
                Ok(())
            }
            Heard::State { index, state } => self.compare(who, index.get(), state, "the state"),
            Heard::Leads => Ok(()),
        }
    }

    fn recovered(&mut self, tp: TopicPartition, cut: Cut) {
        let Some(replay) = self.logs.get_mut(&tp) else { return };
        replay.entries.truncate(cut.index.saturating_sub(CREATION_INDEX.get()) as usize);
        replay.states.retain(|index, _| *index <= cut.index);
        replay.machine = machine_of(tp);
        for entry in &replay.entries {
            entry.give(&mut replay.machine);
        }
        // The partition may have kept entries that no replica had reported as committed.
        replay.has_gap |= replay.last() < cut.index;
    }

    fn at_rest(&mut self, sight: &Sight<'_>) -> Held {
        let Sight { who, replica, status, .. } = *sight;
        if matches!(status.role, Role::Opening | Role::Pulling) || !replica.machine().depends_only_on_log() {
            return Ok(());
        }
        let machine = replica.machine().inner();
        self.compare(who, replica.applied().get(), &machine.checkpoint(), "the state")?;
        if let Some(live) = machine.live_checkpoint()
            && replica.applied() == replica.log().last_index()
        {
            self.compare(who, replica.applied().get(), &live, "the leader's live state")?;
        }
        Ok(())
    }
}
