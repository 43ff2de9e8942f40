//! Times at which a producer must check a partition again, for example to send a lingering batch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::sync::Notify;

use crate::locked;
use crate::producer::link::PartitionQueue;

/// Deadlines at which a producer must act on a partition: send a batch whose linger time is over, or retry after an
/// error.
#[derive(Debug, Default)]
pub(super) struct Timers {
    state: Mutex<TimerState>,
    /// Wakes the producer's timer task when a new deadline is earlier than the task's planned wake-up time.
    pub(super) changed: Notify,
}

#[derive(Debug, Default)]
struct TimerState {
    /// Batches that are waiting for more records, as (linger deadline, batch number, partition), oldest first. All
    /// batches have the same linger time, so the earliest deadline comes first.
    lingering: VecDeque<(Instant, u64, Arc<PartitionQueue>)>,
    /// Partitions that are backing off after an error or spacing their batches, each with the time of its next batch.
    alarms: Vec<(Instant, Arc<PartitionQueue>)>,
    /// Deadline until which the producer's timer task sleeps. `None` if the task is running, or sleeps without a
    /// deadline.
    armed: Option<Instant>,
}

impl Timers {
    pub(super) fn linger(&self, at: Instant, number: u64, queue: Arc<PartitionQueue>) {
        let mut state = locked(&self.state);
        state.lingering.push_back((at, number, queue));
        self.arm(&mut state, at);
    }

    pub(super) fn alarm(&self, at: Instant, queue: Arc<PartitionQueue>) {
        let mut state = locked(&self.state);
        if !state.alarms.iter().any(|(known, waiting)| *known == at && Arc::ptr_eq(waiting, &queue)) {
            state.alarms.push((at, queue));
        }
        self.arm(&mut state, at);
    }

    /// Wakes the producer's timer task if it is sleeping without a deadline. Called when a batch is created, so that
    /// the task enforces the batch's delivery timeout.
    pub(super) fn touch(&self) {
        let state = locked(&self.state);
        if state.armed.is_none() {
            self.changed.notify_one();
        }
    }

    /// Clears the planned wake-up time of the producer's timer task, because the task has woken up. Any deadline that
    /// is added from now on notifies the task again.
    pub(super) fn disarm(&self) {
        locked(&self.state).armed = None;
    }

    fn arm(&self, state: &mut TimerState, at: Instant) {
        if state.armed.is_none_or(|armed| at < armed) {
            state.armed = Some(at);
            self.changed.notify_one();
        }
    }

    /// Removes the expired timers, and returns their partitions and the time at which the producer's timer task must
    /// next wake up. That time is no later than `latest`, and is `None` if there is neither a timer nor `latest`.
    pub(super) fn take_due(
        &self,
        now: Instant,
        latest: Option<Instant>,
    ) -> (Vec<Arc<PartitionQueue>>, Option<Instant>) {
        let mut due = Vec::new();
        // Most batches were sent long before their due time, so the driver need not wake up for them. `is_open` is
        // called without the lock of the timers, because that is the inner lock.
        while let Some((at, number, queue)) = self.first_lingering() {
            let open = locked(&queue.state).batches.is_open(number);
            if open && at > now {
                break;
            }
            locked(&self.state).lingering.pop_front();
            if open {
                due.push(queue);
            }
        }
        let mut state = locked(&self.state);
        due.extend(state.alarms.extract_if(.., |(at, _)| *at <= now).map(|(_, queue)| queue));
        let next = state.alarms.iter().map(|(at, _)| *at).chain(state.lingering.front().map(|(at, ..)| *at));
        state.armed = next.chain(latest).min();
        (due, state.armed)
    }

    /// Returns the batch whose linger time ends first, as (deadline, batch number, partition). The batch stays queued:
    /// only the producer's timer task removes batches from the queue.
    fn first_lingering(&self) -> Option<(Instant, u64, Arc<PartitionQueue>)> {
        locked(&self.state).lingering.front().cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn batch_added_while_driver_is_busy_wakes_it() {
        let (timers, now) = (Timers::default(), Instant::now());
        timers.take_due(now, Some(now + Duration::from_millis(500)));
        timers.touch();
        assert!(timers.changed.notified().now_or_never().is_none(), "it wakes in time by itself");
        timers.disarm();
        timers.touch();
        assert!(timers.changed.notified().now_or_never().is_some());
    }
}
