//! Words that the commands about the use of topics share.

use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::values::{moment, principal};
use flowstone_client::usage::Coverage;

/// Formats a text that a client has chosen, so that it cannot control the terminal. Returns `-` for an empty one.
pub(crate) fn chosen(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.escape_debug().to_string() }
}

pub(crate) fn user(principal: &str) -> String {
    chosen(principal::bare(principal))
}

/// Formats the time from `time_ms` until `now_ms`, such as `3d04h ago`.
pub(crate) fn ago(time_ms: i64, now_ms: i64) -> String {
    match now_ms.saturating_sub(time_ms) {
        ..1_000 => "now".to_owned(),
        ms => format!("{} ago", moment::span(ms)),
    }
}

/// Says why an answer may lack something, and since when its figures have no gap.
pub(crate) fn warn_of_doubts(coverage: &Coverage) {
    coverage.doubts.iter().for_each(|doubt| say(format_args!("warning: {doubt}")));
    if coverage.known_since_ms > coverage.from_ms {
        say(format_args!("note: the use of topics is known since {}", moment::rfc3339(coverage.known_since_ms)));
    }
}

/// Fails if the sums that were printed lack the share of a broker.
pub(crate) fn check_has_all_brokers(coverage: &Coverage) -> Outcome {
    let lacking: Vec<String> =
        coverage.silent_brokers.iter().chain(&coverage.old_brokers).map(i32::to_string).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the sums may be too low, because broker(s) {} did not give their figures; start or decommission them",
        lacking.join(", ")
    )))
}
