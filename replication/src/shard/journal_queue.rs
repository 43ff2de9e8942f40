//! [`JournalQueue`]: the small flushes of all shards that wait for the journal's next flush.
//!
//! A [`Flusher`] takes what has gathered, when the [`Pace`] allows another flush. Each log has few flushes in progress,
//! so the length of the queue is limited by the number of replicas.

mod pace;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flowstone_storage::{FlushDone, FlushGroup, FlushJob, Journal};

pub(crate) use self::pace::SLOW_FLUSH;
use self::pace::{Began, Pace};
use crate::port::{Message, Port, SlotKey};
use crate::state_machine::Machine;
use crate::workers::{NextStage, Workers};

/// Flushes of one shard's replicas.
pub(crate) type Flushes = Vec<(SlotKey, FlushJob)>;
/// The replica that waits for a flush.
type Waiter<M> = (Arc<Port<M>>, SlotKey);

pub(crate) struct JournalQueue<M: Machine> {
    journal: Arc<Journal>,
    workers: Arc<dyn Workers>,
    /// Never locked while waiting for the disk.
    state: Mutex<Waiting<M>>,
}

struct Waiting<M: Machine> {
    jobs: Vec<(Waiter<M>, FlushJob)>,
    pace: Pace,
    /// Whether a flusher will look at the jobs without first waiting for the disk.
    is_watched: bool,
    /// Whether the journal has no file for another flush until a running one ends.
    is_blocked: bool,
}

impl<M: Machine> JournalQueue<M> {
    pub(crate) fn new(journal: Arc<Journal>, workers: Arc<dyn Workers>) -> Arc<Self> {
        let waiting = Waiting { jobs: Vec::new(), pace: Pace::new(), is_watched: false, is_blocked: false };
        Arc::new(Self { journal, workers, state: Mutex::new(waiting) })
    }

    /// Adds flushes, whose results go to `port`. Returns a flusher if they need another one.
    pub(crate) fn add(self: &Arc<Self>, port: &Arc<Port<M>>, flushes: Flushes) -> Option<Flusher<M>> {
        let mut state = self.lock();
        state.jobs.extend(flushes.into_iter().map(|(slot, job)| ((Arc::clone(port), slot), job)));
        self.another_flusher(&mut state)
    }

    fn another_flusher(self: &Arc<Self>, state: &mut Waiting<M>) -> Option<Flusher<M>> {
        if state.jobs.is_empty() || state.is_watched || state.is_blocked {
            return None;
        }
        state.pace.next_at(self.workers.now())?;
        state.is_watched = true;
        Some(Flusher { queue: Arc::clone(self), group: None })
    }

    fn lock(&self) -> MutexGuard<'_, Waiting<M>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Flushes the journal, group after group, for as long as it is needed.
#[must_use = "the waiting flushes rely on it"]
pub(crate) struct Flusher<M: Machine> {
    queue: Arc<JournalQueue<M>>,
    /// What its next stage flushes. Without a group, this is the flusher that watches the queue.
    group: Option<(FlushGroup<Waiter<M>>, Began)>,
}

impl<M: Machine> Flusher<M> {
    /// Passes the work to a thread of the journal.
    pub(crate) fn submit(mut self) {
        Arc::clone(&self.queue.workers).submit_stages(Box::new(move || self.stage()));
    }

    /// Flushes once on the calling thread, if the pace allows that now, and passes the rest on.
    pub(crate) fn begin_here(mut self) {
        let mut next = self.stage();
        if next == NextStage::Disk {
            next = self.stage();
        }
        if next != NextStage::End {
            self.submit();
        }
    }

    fn stage(&mut self) -> NextStage {
        let queue = Arc::clone(&self.queue);
        let ran = self.group.take().map(|(group, began)| (group.run(), began));
        let mut state = queue.lock();
        let ran = ran.map(|(result, began)| (state.pace.end(began, result.is_ok(), queue.workers.now()), result));
        match ran {
            Some(_) => state.is_blocked = false,
            None => state.is_watched = false,
        }
        // Before the shards get the results, so that a shard with the next flush finds the journal idle.
        let next = self.take_turn(&mut state);
        let another = queue.another_flusher(&mut state);
        drop(state);
        another.into_iter().for_each(Self::submit);
        match ran {
            Some((took, Ok(done))) => report(done, |done| journaled(done, Vec::new(), took)),
            Some((took, Err(refused))) => report(refused, |refused| journaled(Vec::new(), refused, took)),
            None => {}
        }
        next
    }

    fn take_turn(&mut self, state: &mut Waiting<M>) -> NextStage {
        let now = self.queue.workers.now();
        let Some(at) = state.pace.next_at(now).filter(|_| !state.jobs.is_empty()) else { return NextStage::End };
        if at > now {
            return if std::mem::replace(&mut state.is_watched, true) { NextStage::End } else { NextStage::At(at) };
        }
        self.group = FlushGroup::take(&self.queue.journal, &mut state.jobs).map(|group| (group, state.pace.begin(now)));
        state.is_blocked = self.group.is_none();
        if state.is_blocked { NextStage::End } else { NextStage::Disk }
    }
}

fn journaled<M: Machine>(done: Vec<(SlotKey, FlushDone)>, refused: Flushes, took: Duration) -> Message<M> {
    Message::Journaled { done, refused, took }
}

/// Sends each shard one message with its part of `results`.
fn report<M: Machine, T>(mut results: Vec<(Waiter<M>, T)>, message: impl Fn(Vec<(SlotKey, T)>) -> Message<M>) {
    while let Some(port) = results.first().map(|((port, _), _)| Arc::clone(port)) {
        let its = results.extract_if(.., |((other, _), _)| Arc::ptr_eq(other, &port));
        drop(port.inbox.report(message(its.map(|((_, slot), result)| (slot, result)).collect())));
    }
}
