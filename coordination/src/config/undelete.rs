//! The cluster's setting for how long a deleted topic or queue can come back.

use std::time::Duration;

use super::archive::Interval;

pub const WINDOW_KEY: &str = "undelete.window";

/// The setting. Its default here is that of an upgraded cluster, whose users may count on immediate deletions. A
/// cluster that was formed later has stored its own default.
pub const WINDOW: Interval = Interval {
    name: WINDOW_KEY,
    default: "0s",
    doc: "How long a deleted topic or queue can come back. With 0s, its data is removed at once.",
    min: Duration::ZERO,
};
