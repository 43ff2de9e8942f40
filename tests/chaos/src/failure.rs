//! Error type of this crate.

use std::fmt;

/// Error message that says what failed and why, and what to do about it if that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(String);

/// Result whose error is a [`Failure`].
pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    /// Creates an error with this message.
    pub fn new(message: impl Into<String>) -> Self {
        Failure(message.into())
    }

    /// Returns a closure for `map_err` that prefixes the error with `attempt`, a description of the failed action.
    pub(crate) fn of<E: fmt::Display>(attempt: impl fmt::Display) -> impl FnOnce(E) -> Failure {
        move |error| Failure(format!("{attempt}: {error}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}
