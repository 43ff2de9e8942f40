//! When the keys of a table expire.

/// What a change does to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Replaces,
    /// The change is a sum like the value, so two changes can become one.
    Merges,
    Folds,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) time_to_live: i64,
    pub(crate) effect: Effect,
}
