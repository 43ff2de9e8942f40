//! The times that follow from `autopilot.window`.

use std::time::Duration;

use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::metadata::table::MetadataTable;

/// Lower bound of the times after which something counts as failed. A short window does not make brokers faster.
const PATIENCE_MIN: Duration = Duration::from_secs(10);
/// Bytes that a broker may fetch for other copies, or fetch at once and then pay off, before a copy advances again.
const COPY_GAP_BYTES: u64 = 64 << 20;

/// Returns the time between two [`Report`](crate::Report)s of a broker: a minute by default.
pub fn report_interval(table: &MetadataTable) -> Duration {
    Times::of(table).report
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// How long loads are averaged, a moved partition rests, and a broker is avoided after a move to it was given up.
    pub(crate) window: Duration,
    pub(crate) report: Duration,
    /// How long no broker must have come or gone before racks are repaired and brokers are balanced.
    pub(crate) settle: Duration,
    /// Age from which a broker's last report no longer counts.
    pub(crate) stale: Duration,
    /// How long a move may make no progress. A low limit on copying makes it longer.
    pub(crate) stall: Duration,
    /// How far ahead the growth of partitions counts.
    pub(crate) forecast: Duration,
}

impl Times {
    pub(crate) fn of(table: &MetadataTable) -> Self {
        let window = table.autopilot_settings().window;
        let copy_gap = table.config().copy_limit().and_then(|limit| COPY_GAP_BYTES.checked_div(limit));
        Self {
            window,
            report: window / 30,
            settle: window / 15,
            stale: PATIENCE_MIN.max(window / 6),
            stall: PATIENCE_MIN.max(window / 3).max(Duration::from_secs(copy_gap.unwrap_or(0))),
            forecast: window * 2,
        }
    }
}

/// Shows `time` for people, rounded down to its largest unit that gives at least 2.
pub(crate) fn roughly(time: Duration) -> String {
    let seconds = time.as_secs().max(1);
    let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= 2 * unit).unwrap_or(1);
    show_duration(Duration::from_secs(seconds / unit * unit))
}
