//! How far the time of a task's inputs has come: by their records, and by the clock.

use serde::{Deserialize, Serialize};

use super::injected_bugs::{Bug, is_injected};
use crate::layout::Layout;
use crate::plan::{Clock, InputId, OperatorId};
use crate::timestamp::{NO_TIME, millis};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Times {
    /// The time that the records have proved. No value that comes later has a `seen` below it, so state may be forgotten.
    pub(crate) firm: i64,
    /// The time up to which results are given. It is ahead of `firm` while a partition is quiet, and then falls back.
    pub(crate) provisional: i64,
    /// Time of the clock before which all records that were readable have been processed.
    pub(crate) caught_up: i64,
}

impl Times {
    pub(crate) const NONE: Self = Self::all(NO_TIME);
    /// The times of an operator that depends on no input's time.
    pub(crate) const ENDLESS: Self = Self::all(i64::MAX / 2);

    /// The times of an input that has ended, in a run that has an end.
    pub(crate) const END: Self = Self::all(3 << 60);
    /// The latest time of a record in such a run. Its windows close long before [`END`](Self::END).
    pub(crate) const RECORD_MAX: i64 = 1 << 54;

    /// Returns whether a time comes from [`END`](Self::END), less the delays of the steps in between.
    pub(crate) fn is_end(time: i64) -> bool {
        time >= Self::END.firm / 2
    }

    const fn all(time: i64) -> Self {
        Self { firm: time, provisional: time, caught_up: time }
    }

    pub(crate) fn min(self, other: Self) -> Self {
        Self {
            firm: self.firm.min(other.firm),
            provisional: self.provisional.min(other.provisional),
            caught_up: self.caught_up.min(other.caught_up),
        }
    }
}

/// The times of a task's inputs, and what its lookups hold back.
pub(crate) struct Timeline {
    /// By [`InputId`].
    pub(crate) inputs: Vec<Times>,
    /// By [`InputId`]: the time of the last record, if that was a jump.
    pub(super) jumps: Vec<Option<i64>>,
    /// By [`OperatorId`]: the times that later operators must not pass, because records wait in a lookup.
    pub(super) holds: Vec<Times>,
    /// By [`OperatorId`]: the earliest time for which a lookup may still ask its table.
    pub(crate) needs: Vec<i64>,
    jump_max: i64,
    lookup_history: i64,
}

impl Timeline {
    pub(super) fn new(layout: &Layout) -> Self {
        let (plan, operators) = (&layout.plan, layout.plan.operators.len());
        Self {
            inputs: vec![Times::NONE; plan.inputs.len()],
            jumps: vec![None; plan.inputs.len()],
            holds: vec![Times::ENDLESS; operators],
            needs: vec![NO_TIME; operators],
            jump_max: millis(plan.settings.jump_max),
            lookup_history: millis(plan.settings.lookup_history),
        }
    }

    /// Takes the time of a source partition's next record, and returns the record's `seen`.
    ///
    /// A jump counts once the next record has jumped too, and lies not far behind it. The clock has no part in that.
    #[inline]
    pub(super) fn show(&mut self, input: InputId, time: i64) -> i64 {
        let (times, jump) = (&mut self.inputs[input], self.jumps[input].take());
        if time - times.firm > self.jump_max {
            times.firm = jump.filter(|jump| jump - time <= self.jump_max).unwrap_or(times.firm);
        }
        if time - times.firm > self.jump_max && !is_injected(Bug::JumpCountsAtOnce) {
            self.jumps[input] = Some(time);
        } else {
            times.firm = times.firm.max(time);
        }
        times.provisional = times.firm;
        times.firm.max(time)
    }

    /// Moves the time of a source partition for good.
    pub(crate) fn pass(&mut self, input: InputId, time: i64) {
        let times = &mut self.inputs[input];
        (times.firm, times.provisional) = (times.firm.max(time), times.provisional.max(time));
    }

    /// Moves the time of a source partition until its next record.
    pub(super) fn presume(&mut self, input: InputId, time: i64) {
        match is_injected(Bug::ClockMovesFirmTime) {
            true => self.pass(input, time),
            false => self.inputs[input].provisional = self.inputs[input].provisional.max(time),
        }
    }

    /// Presumes that the last record of a source partition was right to jump, if the clock has come as far.
    pub(super) fn presume_jump(&mut self, input: InputId, now: i64) {
        if let Some(jump) = self.jumps[input].filter(|jump| jump - now <= self.jump_max) {
            self.presume(input, jump);
        }
    }

    /// Returns the earliest times of these clocks.
    pub(crate) fn of(&self, clocks: &[Clock]) -> Times {
        self.earliest(clocks, |_| false)
    }

    /// As [`of`](Self::of). The inputs for which `is_ahead` is true hold nothing up.
    pub(super) fn earliest(&self, clocks: &[Clock], is_ahead: impl Fn(InputId) -> bool) -> Times {
        let of_clock = |clock: &Clock| {
            let input = if is_ahead(clock.input) { Times::ENDLESS } else { self.inputs[clock.input] };
            let times = clock.lookups.iter().map(|id: &OperatorId| self.holds[*id]).fold(input, Times::min);
            let provisional = times.provisional - clock.delay;
            let firm = times.firm - clock.firm_delay - clock.lookups.len() as i64 * self.lookup_history;
            Times { firm, provisional, ..times }
        };
        clocks.iter().map(of_clock).fold(Times::ENDLESS, Times::min)
    }
}
