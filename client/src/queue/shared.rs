//! The state that the program shares with a session's task.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::machine::{Machine, Reply, Settings};
use super::receipt::{Outcome, Receipt};
use super::troubles::Troubles;
use crate::error::{Error, Result};
use crate::locked;
use crate::waiting::Waits;

#[derive(Debug)]
pub(super) struct Shared {
    /// Name of the queue.
    pub(super) queue: String,
    /// Locked for one step of the machine, which never waits.
    state: Mutex<State>,
    /// The moment from which the machine's times count.
    epoch: Instant,
    /// Wakes the session's task.
    pub(super) needs_poll: Notify,
    /// Wakes the program after the state has changed.
    pub(super) changed: Notify,
    /// Wakes the jobs that wait for the loss of their locks.
    pub(super) lost: Notify,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) machine: Machine,
    pub(super) troubles: Troubles,
    /// The queue's limit of deliveries.
    pub(super) deliveries_max: u32,
    /// Whether the session's task has ended.
    pub(super) has_ended: bool,
}

/// The program's share in a session. Dropping it [stops](Machine::stop) the machine.
#[derive(Debug)]
pub(super) struct Handle(pub(super) Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.with(|state, now| state.machine.stop(now));
    }
}

impl Shared {
    pub(super) fn new(queue: String, settings: Settings, waits: Arc<Waits>) -> Self {
        let (machine, troubles) = (Machine::new(settings), Troubles::new(waits));
        Self {
            queue,
            state: Mutex::new(State { machine, troubles, deliveries_max: 0, has_ended: false }),
            epoch: Instant::now(),
            needs_poll: Notify::new(),
            changed: Notify::new(),
            lost: Notify::new(),
        }
    }

    /// Runs `step` with the state and the present time. Wakes the task if the machine then has something to send.
    #[inline]
    pub(super) fn with<T>(&self, step: impl FnOnce(&mut State, Duration) -> T) -> T {
        let mut state = locked(&self.state);
        let result = step(&mut state, self.epoch.elapsed());
        let needs_poll = state.machine.take_needs_poll();
        drop(state);
        if needs_poll {
            self.needs_poll.notify_one();
        }
        result
    }

    /// Ends a running job, and wakes the program if it waits for the job's slot.
    pub(super) fn finish(&self, receipt: Receipt, outcome: Outcome, reply: Reply) {
        let can_serve = self.with(|state, now| {
            state.machine.finish(receipt, outcome, reply, now);
            state.machine.can_serve()
        });
        if can_serve {
            self.changed.notify_waiters();
        }
    }

    /// Converts a time of the machine.
    pub(super) fn instant(&self, time: Duration) -> Instant {
        self.epoch + time
    }

    /// Repeats `step` after each change until it returns a value. Cancel-safe.
    pub(super) async fn wait_for<T>(&self, mut step: impl FnMut(&mut State, Duration) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            match self.with(&mut step) {
                Some(value) => return value,
                None => changed.await,
            }
        }
    }

    /// Waits until `is_reached` holds, or until `deadline`. Returns whether it holds.
    ///
    /// # Errors
    /// The error that has ended the session.
    #[inline(never)]
    pub(super) fn until(&self, deadline: Instant, is_reached: fn(&Machine) -> bool) -> BoxFuture<'_, Result<bool>> {
        let reached = self.wait_for(move |state, _| match state.machine.failure() {
            Some(failure) => Some(Err(failure.clone())),
            None => is_reached(&state.machine).then_some(Ok(true)),
        });
        Box::pin(async move { tokio::time::timeout_at(deadline, reached).await.unwrap_or(Ok(false)) })
    }

    /// Waits until a broker has confirmed that the queue exists, and that the client may work on it.
    pub(super) async fn joined(&self, timeout: Duration) -> Result<()> {
        if self.until(Instant::now() + timeout, Machine::knows_topics).await? {
            return Ok(());
        }
        let reason = self.with(|state, _| state.troubles.errors().into_iter().next());
        Err(reason.unwrap_or_else(|| Error::unreachable(format!("no broker answered within {timeout:?}"))))
    }
}
