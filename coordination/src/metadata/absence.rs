//! [`Absence`]: the time for which a topic was deleted. Nobody could read it then, so that time does not count towards
//! the age of its records.

use std::time::Duration;

use flowstone_protocol::Timestamp;
use flowstone_protocol::internal::TopicAbsence;

use crate::config::topic::TopicConfig;

/// How long a topic was deleted, and when it came back.
///
/// Its limits on age are longer by that time, until all that it had at its return is due. Newer records cannot be due
/// before, so they stay no longer than usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    lasted: Duration,
    ended_at: Timestamp,
}

impl Absence {
    /// Returns the absence from `deleted_at` until `now`, together with an `earlier` one that is not made up yet.
    pub(super) fn new(earlier: Option<Self>, deleted_at: Timestamp, now: Timestamp) -> Self {
        let lasted = Duration::from_millis(now.get().saturating_sub(deleted_at.get()).try_into().unwrap_or(0));
        Self { lasted: lasted + earlier.map_or(Duration::ZERO, |earlier| earlier.lasted), ended_at: now }
    }

    /// Returns the settings by which the topic's replicas delete records and tombstones.
    #[must_use]
    pub fn prolonged(self, mut config: TopicConfig) -> TopicConfig {
        config.retention = config.retention.map(|time| time.saturating_add(self.lasted));
        if let Some(compaction) = &mut config.compaction {
            compaction.tombstones_kept = compaction.tombstones_kept.saturating_add(self.lasted);
        }
        config
    }

    /// Returns whether all that the topic had at its return has had its whole time, by the topic's own `config`.
    pub(super) fn is_made_up(self, config: &TopicConfig, earliest: Timestamp) -> bool {
        let of_records = if config.deletes { config.retention } else { None };
        let of_tombstones = config.compaction.as_ref().map(|compaction| compaction.tombstones_kept);
        self.ended_at.after(of_records.max(of_tombstones).unwrap_or_default()) <= earliest
    }

    pub(super) fn show(self) -> TopicAbsence {
        TopicAbsence { lasted_ms: self.lasted.as_millis() as u64, ended_at: self.ended_at.get() }
    }

    pub(super) fn parse(shown: TopicAbsence) -> Self {
        Self { lasted: Duration::from_millis(shown.lasted_ms), ended_at: Timestamp::new(shown.ended_at) }
    }
}
