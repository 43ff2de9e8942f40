//! The header by which a producer delays a record for queues.

use std::time::Duration;

/// Header with the time before which a queue does not deliver a record: milliseconds since 1970, as text.
pub const DELIVER_AT_HEADER: &str = "flowstone-deliver-at";
/// The longest delay that Flowstone's own producers set. A queue keeps any.
pub const DELAY_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
