//! [`Pulse`]: tells one end of a link when a sign of life is due, and when the other end has fallen silent.
//!
//! Nothing is asked and answered. Each end sends something between any two ticks, and takes any byte as a sign of life.
//! So a busy direction needs no extra frames, and a message costs neither a timer nor a reading of the clock.

use std::task::Context;

use tokio::time::Interval;

use super::super::config::PeerConfig;
use crate::beat;

#[derive(Debug)]
pub(super) struct Pulse {
    ticks: Interval,
    /// Number of ticks since the last byte. A pause of this process counts as one, so the other end is not blamed for it.
    silent_ticks: u128,
    silent_ticks_max: u128,
}

impl Pulse {
    /// Returns the pulse of a sender. Its receiver gives a sign at every tick.
    pub(super) fn of_sender(config: &PeerConfig) -> Self {
        Self::new(config, 1)
    }

    /// Returns the pulse of a receiver. After a message just behind one tick, its sender skips the next one.
    pub(super) fn of_receiver(config: &PeerConfig) -> Self {
        Self::new(config, 2)
    }

    /// The other end's next sign is due within `due_ticks`, and then has the whole timeout to arrive.
    fn new(config: &PeerConfig, due_ticks: u128) -> Self {
        let (interval, timeout) = (config.keepalive_interval, config.keepalive_timeout);
        let silent_ticks_max = due_ticks + timeout.as_nanos().div_ceil(interval.as_nanos());
        Self { ticks: beat::interval(interval), silent_ticks: 0, silent_ticks_max }
    }

    /// Returns whether a tick has passed, and has the task woken at the next one. Call it before reading or writing: a
    /// busy socket uses up the task's turn, and Tokio then reports no tick.
    pub(super) fn has_ticked(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_ticked = false;
        while self.ticks.poll_tick(cx).is_ready() {
            has_ticked = true;
        }
        self.silent_ticks += u128::from(has_ticked);
        has_ticked
    }

    pub(super) fn heard(&mut self) {
        self.silent_ticks = 0;
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent_ticks > self.silent_ticks_max
    }
}
