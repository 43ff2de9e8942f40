//! [`JournalQueue`]: the small flushes of all shards that wait for the journal's next flush.
//!
//! One flush of the journal runs at a time, and the next group gathers meanwhile. Each log has at most one flush in
//! progress, so the queue is never longer than the number of replicas.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use flowstone_storage::{FlushJob, Journal};

use crate::port::{Message, Port, SlotKey};
use crate::state_machine::Machine;
use crate::workers::{JobKind, Workers};

/// Flushes of one shard's replicas.
pub(crate) type Flushes = Vec<(SlotKey, FlushJob)>;

pub(crate) struct JournalQueue<M: Machine> {
    journal: Arc<Journal>,
    workers: Arc<dyn Workers>,
    /// Locked only to add flushes or to take all.
    state: Mutex<Waiting<M>>,
}

struct Waiting<M: Machine> {
    by_shard: Vec<(Arc<Port<M>>, Flushes)>,
    /// Whether a call of `JournalQueue::run` is in progress or submitted.
    is_running: bool,
}

impl<M: Machine> JournalQueue<M> {
    pub(crate) fn new(journal: Arc<Journal>, workers: Arc<dyn Workers>) -> Arc<Self> {
        Arc::new(Self { journal, workers, state: Mutex::new(Waiting { by_shard: Vec::new(), is_running: false }) })
    }

    /// Adds flushes, whose results go to `port`. Returns true if the journal was idle: the caller must then call
    /// [`Self::run`] or [`Self::submit`].
    pub(crate) fn add(&self, port: &Arc<Port<M>>, mut flushes: Flushes) -> bool {
        let mut state = self.lock();
        match state.by_shard.iter_mut().find(|(other, _)| Arc::ptr_eq(other, port)) {
            Some((_, waiting)) => waiting.append(&mut flushes),
            None => state.by_shard.push((Arc::clone(port), flushes)),
        }
        !std::mem::replace(&mut state.is_running, true)
    }

    /// Has the journal's own thread call [`Self::run`].
    pub(crate) fn submit(self: &Arc<Self>) {
        let queue = Arc::clone(self);
        self.workers.submit(JobKind::Journal, Box::new(move || queue.run()));
    }

    /// Makes the waiting flushes durable, and tells their shards.
    pub(crate) fn run(self: &Arc<Self>) {
        let by_shard = std::mem::take(&mut self.lock().by_shard);
        let jobs: Vec<_> = by_shard.iter().flat_map(|(_, flushes)| flushes).map(|(_, job)| job).collect();
        let began = self.workers.now();
        let mut results = FlushJob::run_together(&self.journal, &jobs).into_iter();
        let took = self.workers.now().saturating_duration_since(began);
        // Before the shards hear of it, so that a shard with the next flush finds the journal idle.
        let mut state = self.lock();
        state.is_running = !state.by_shard.is_empty();
        let has_more = state.is_running;
        drop(state);
        for (port, flushes) in by_shard {
            let (mut done, mut refused) = (Vec::with_capacity(flushes.len()), Vec::new());
            for (slot, job) in flushes {
                match results.next() {
                    Some(result) => done.push((slot, result)),
                    None => refused.push((slot, job)),
                }
            }
            drop(port.inbox.report(Message::Journaled { done, refused, took }));
        }
        if has_more {
            self.submit();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting<M>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
