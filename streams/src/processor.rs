//! What a program implements for a step of its own.

use std::time::Duration;

use crate::engine::Timer;
use crate::error::BoxError;
use crate::key::Key;
use crate::timestamp::{Timestamp, millis};
use crate::topic::{Data, Value};

/// A step with one state and two timers for each key; see [`Stream::process`](crate::Stream::process).
///
/// An error stops the app. With [dead letters](crate::App::dead_letters) the record goes there instead, and what the call
/// has changed or emitted is dropped.
pub trait Processor: Send + Sync + 'static {
    /// The key of the records.
    type Key: Key;
    /// The values that the processor gets.
    type In;
    /// The values that it emits.
    type Out: Value;
    /// What it keeps for a key.
    type State: Data;

    /// Handles a record. Records come in the order of their arrival, and none is late.
    ///
    /// # Errors
    /// Any reason to refuse the record.
    fn record(&self, at: &mut Context<'_, Self>, value: Self::In) -> Result<(), BoxError>;

    /// Handles the [correction](crate::RecordInfo::is_correction) of a value that [`record`](Self::record) has got. `value`
    /// is `None` if nothing takes its place.
    ///
    /// By default it fails, because `record` may count the value twice, and cannot take one back. A processor for the
    /// results of windows, left joins, patterns, lookups or timers needs this method. One that keeps only a key's latest
    /// value passes `value` to `record`.
    ///
    /// # Errors
    /// Any reason to refuse the record.
    fn correct(
        &self,
        _at: &mut Context<'_, Self>,
        _earlier: Self::In,
        _value: Option<Self::In>,
    ) -> Result<(), BoxError> {
        Err("a value that it has got before is corrected; implement `Processor::correct`".into())
    }

    /// Handles a timer of the key. It does nothing by default.
    ///
    /// While a partition is quiet, a timer of [`wake_at`](Context::wake_at) fires by the clock. If a record from before it
    /// then arrives, the timer is undone: this is called once more, to learn which results to withdraw.
    ///
    /// # Errors
    /// Any reason to stop.
    fn timer(&self, _at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        Ok(())
    }
}

/// One key's place in a [`Processor`].
pub struct Context<'a, P: Processor + ?Sized> {
    /// The key of the record or the timer.
    pub key: &'a P::Key,
    /// The time of the record, or the time for which the timer was set.
    pub time: Timestamp,
    /// The key's state. `None` takes no space.
    pub state: &'a mut Option<P::State>,
    pub(crate) out: Vec<P::Out>,
    /// By [`Timer`].
    pub(crate) due: [Option<i64>; 2],
    pub(crate) now: i64,
    pub(crate) earliest_wake: i64,
}

impl<P: Processor + ?Sized> Context<'_, P> {
    /// Passes a value on, with this key and time.
    pub fn emit(&mut self, value: P::Out) {
        self.out.push(value);
    }

    /// Calls [`Processor::timer`] once the records' time has reached `time`. A key has one such timer, which this replaces.
    /// If the record's own partition is past `time` already, the timer fires at once, and its results can be late.
    pub fn wake_at(&mut self, time: Timestamp) {
        self.due[Timer::Event as usize] = Some(time.0.min(i64::MAX / 2).max(self.earliest_wake));
    }

    /// Calls [`Processor::timer`] after this time by the worker's clock, which a replay does not repeat. A key has one
    /// such timer, which this replaces.
    pub fn wake_after(&mut self, time: Duration) {
        self.due[Timer::Clock as usize] = Some(self.now + millis(time).max(1));
    }

    /// Cancels both timers of the key.
    pub fn sleep(&mut self) {
        self.due = [None; 2];
    }
}
