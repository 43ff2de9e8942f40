//! Bugs that the tests inject, to show that the model finds them. No other build has them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    PositionsUnchecked,
    PositionsOnlyInSummary,
    PositionsOnlyInProperty,
    GenerationUnchecked,
    InputsUnchecked,
    CommitIgnoresLimit,
    SweepIgnoresLimit,
    SweepIgnoresOldSnapshots,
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
pub(crate) fn is_injected(_: Bug) -> bool {
    false
}
