//! Bugs that the simulator must find. They exist only in this crate's unit tests.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Changes reach the local store before their transaction is committed.
    StateBeforeCommit,
    /// A local store's position is written before its data, as a write of its own.
    PositionApartFromData,
    /// The time of a shuffle ignores the first partition of its writers.
    TimeIgnoresPartition,
    /// A restore goes on although tombstones that it has not read are gone.
    MissTombstones,
    /// The clock moves the firm time of a quiet partition.
    ClockMovesFirmTime,
    /// A partition's time follows a jump that no record has confirmed.
    JumpCountsAtOnce,
    /// An output or a shuffle does not get a withdrawal.
    WithdrawalIsLost,
    /// A journal computes a value again, with the change that was withdrawn.
    JournalKeepsWithdrawn,
    /// A lookup gets the newest value of its table.
    LookupTakesNewest,
    /// A lookup does not correct its results when the table changes before their time.
    LookupIsNotCorrected,
    /// A timer that the clock has fired stands, although an earlier record arrives.
    TimerIsNotUndone,
    /// A table keeps its changes for ever.
    JournalNeverExpires,
}

#[cfg(test)]
thread_local! {
    pub(crate) static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) const fn is_injected(_: Bug) -> bool {
    false
}
