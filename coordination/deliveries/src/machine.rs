//! The queues' part of a partition's state machine.

use std::collections::BTreeMap;

use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::{Error, ErrorCode, Offset, Term};
use prost::Message;

use crate::record::{Generation, QueueId};
use crate::state::DeliveryState;

/// The states of all queues of one partition. Without queues, it allocates nothing.
#[derive(Debug, Default)]
pub struct QueueStates {
    /// Boxed, because most of a broker's many replicas have no queue.
    tables: Option<Box<Tables>>,
    /// The term in which this replica leads.
    term: Option<Term>,
}

#[derive(Debug, Default)]
struct Tables {
    committed: BTreeMap<QueueId, DeliveryState>,
    /// Leader only: each queue's entry that is appended and not committed yet.
    uncommitted: BTreeMap<QueueId, Deliveries>,
}

static NO_TABLES: Tables = Tables { committed: BTreeMap::new(), uncommitted: BTreeMap::new() };

/// A queue's state, as the leader's log has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The leader's term. An entry that is based on this state must name it.
    pub term: Term,
    /// `None` if the queue has written nothing here.
    pub state: Option<DeliveryState>,
}

impl QueueStates {
    /// Called when the replica begins to serve as the leader.
    pub fn lead(&mut self, term: Term) {
        self.term = Some(term);
    }

    /// Called when the replica stops leading.
    pub fn step_down(&mut self) {
        self.term = None;
        self.tables.iter_mut().for_each(|tables| tables.uncommitted.clear());
    }

    /// Returns a queue's state, including its uncommitted entry. The caller may use it once that entry is committed.
    ///
    /// # Errors
    /// `NOT_LEADER` if the replica does not lead.
    pub fn load(&self, queue: QueueId) -> Result<Loaded, Error> {
        let term = self.term.ok_or_else(not_leader)?;
        let mut state = self.tables().committed.get(&queue).cloned();
        match self.tables().uncommitted.get(&queue) {
            Some(entry) if entry.removed => state = None,
            Some(entry) => state.get_or_insert_default().apply(entry),
            None => {}
        }
        Ok(Loaded { term, state })
    }

    /// Returns the queues that have a committed state.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &DeliveryState)> {
        self.tables().committed.iter().map(|(queue, state)| (*queue, state))
    }

    /// Checks that `entry` is based on the newest state of its queue, and so may be appended.
    ///
    /// # Errors
    /// `NOT_LEADER` if the replica does not lead in `term`. `LEADER_NOT_READY` if the state must be loaded again.
    pub fn admit(&self, term: Term, entry: &Deliveries) -> Result<(), Error> {
        if self.term != Some(term) {
            return Err(not_leader());
        }
        let queue = QueueId(entry.queue);
        let (generation, number) =
            self.tables().committed.get(&queue).map_or((0, 0), |it| (it.generation.0, it.number));
        let continues = entry.generation == generation || (entry.generation > generation && entry.restarts);
        if self.tables().uncommitted.contains_key(&queue) || entry.number != number + 1 || !continues {
            return Err(Error::new(ErrorCode::LeaderNotReady, "the queue's state has changed; try again"));
        }
        Ok(())
    }

    /// Returns an entry that removes the state of `queue`, unless that state is newer than `known`. Then the caller's
    /// metadata is old, and may lack a new queue. Returns `None` too while the queue has an uncommitted entry.
    pub fn removal(&self, queue: QueueId, known: Generation) -> Option<Deliveries> {
        let state = self.tables().committed.get(&queue).filter(|state| state.generation <= known)?;
        let (generation, number) = (state.generation.0, state.number + 1);
        (!self.tables().uncommitted.contains_key(&queue)).then(|| Deliveries {
            queue: queue.0,
            generation,
            number,
            removed: true,
            ..Deliveries::default()
        })
    }

    /// Leader only: notes an entry that was appended.
    pub fn appended(&mut self, payload: &[u8]) {
        if let Ok(entry) = Deliveries::decode(payload) {
            self.tables.get_or_insert_default().uncommitted.insert(QueueId(entry.queue), entry);
        }
    }

    /// Applies a committed entry. One that cannot be decoded counts as lost, which its queue's next entry shows.
    pub fn committed(&mut self, payload: &[u8]) {
        if let Ok(entry) = Deliveries::decode(payload) {
            self.tables.get_or_insert_default().uncommitted.remove(&QueueId(entry.queue));
            self.apply(&entry);
        }
    }

    /// Returns the committed states.
    pub fn checkpoint(&self) -> Vec<Deliveries> {
        self.queues().map(|(queue, state)| state.whole(queue)).collect()
    }

    /// Replaces all states with those of a checkpoint.
    pub fn restore(&mut self, checkpoint: &[Deliveries]) {
        self.tables = None;
        checkpoint.iter().for_each(|entry| self.apply(entry));
    }

    /// Prepares states from a backup for a log that ends before `end`. Locked records become available.
    pub fn continue_restored(&mut self, end: Offset) {
        self.tables
            .iter_mut()
            .flat_map(|tables| tables.committed.values_mut())
            .for_each(|state| state.continue_restored(end));
    }

    fn tables(&self) -> &Tables {
        self.tables.as_deref().unwrap_or(&NO_TABLES)
    }

    fn apply(&mut self, entry: &Deliveries) {
        if entry.removed {
            self.tables.get_or_insert_default().committed.remove(&QueueId(entry.queue));
        } else {
            self.tables.get_or_insert_default().committed.entry(QueueId(entry.queue)).or_default().apply(entry);
        }
    }
}

fn not_leader() -> Error {
    Error::new(ErrorCode::NotLeader, "this broker no longer leads the partition; try again at its leader")
}
