//! The limits at which the check of a record gives up.

/// Maximum number of subschemas that are being checked inside each other. It bounds the stack. A subschema that is only
/// a reference does not count.
pub(super) const DEPTH_MAX: usize = 512;

/// Returns the maximum number of steps for a record of this size. Alternatives can make the work exponential.
pub(super) fn steps_max(record_bytes: usize) -> usize {
    record_bytes.saturating_mul(64).saturating_add(50_000)
}

/// Why a check has no verdict.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Stop {
    Steps,
    Depth,
    /// A pattern needs more backtracking than its limit or the remaining steps allow.
    Backtracks,
    /// A pattern cannot be run, or a keyword is invalid.
    Unusable,
}
