//! Makes many calls at once, and keeps their failures as texts.

use futures::{StreamExt, stream};

/// Number of calls of one list that run at the same time.
const CALLS_AT_ONCE: usize = 16;

/// What was read, or why it is unknown.
pub(crate) type Known<T> = Result<T, String>;

/// Awaits all `calls`, and returns their results in order.
pub(crate) async fn each<F: Future>(calls: impl Iterator<Item = F>) -> Vec<F::Output> {
    stream::iter(calls).buffered(CALLS_AT_ONCE).collect().await
}

pub(crate) fn why(error: impl ToString) -> String {
    error.to_string()
}
