//! The names of the [guards](crate::config::guards), and what their values mean for a topic.

use std::time::Duration;

use super::{TopicOverrides, effective};

/// Name of the limit on the age of a produced record.
pub const BEFORE_MAX: &str = "message.timestamp.before.max.ms";
/// Kafka 3's name of one limit for both directions.
pub const DIFFERENCE_MAX: &str = "message.timestamp.difference.max.ms";
/// Name of the limit on the number of unflushed records.
pub const FLUSH_MESSAGES: &str = "flush.messages";
/// Name of the limit on the age of unflushed records.
pub const FLUSH_MS: &str = "flush.ms";
/// Name of the setting that forbids uploads.
pub const COPY_DISABLE: &str = "remote.log.copy.disable";
/// Kafka's value for "no limit".
pub(super) const NO_LIMIT: &str = "9223372036854775807";
const AFTER_MAX: &str = "message.timestamp.after.max.ms";

/// Returns whether `name` is the name of a guard.
pub(in crate::config) fn is_guard(name: &str) -> bool {
    [BEFORE_MAX, COPY_DISABLE, DIFFERENCE_MAX, FLUSH_MESSAGES, FLUSH_MS].contains(&name)
}

/// Returns whether a topic with these settings asks for `flowstone.flush=relaxed`.
pub fn is_relaxed(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    effective(defaults, overrides, "flowstone.flush") == "relaxed"
}

/// Returns whether a topic with these settings limits its unflushed records. Flushing each one keeps any such limit.
pub(super) fn limits_unflushed(defaults: &TopicOverrides, overrides: &TopicOverrides) -> bool {
    [FLUSH_MESSAGES, FLUSH_MS].iter().any(|name| effective(defaults, overrides, name) != NO_LIMIT)
}

/// Returns how far a timestamp may be behind the clock. As in Kafka 3, [`DIFFERENCE_MAX`] applies unless [`BEFORE_MAX`]
/// has a limit.
pub(super) fn behind_max(defaults: &TopicOverrides, overrides: &TopicOverrides) -> Option<Duration> {
    limit(defaults, overrides, BEFORE_MAX).or_else(|| limit(defaults, overrides, DIFFERENCE_MAX))
}

/// Returns how far a timestamp may be ahead of the clock, if `message.timestamp.after.max.ms` has the value `after_max`.
/// [`DIFFERENCE_MAX`] lowers it, unless someone has set a limit there.
pub(super) fn ahead_max(defaults: &TopicOverrides, overrides: &TopicOverrides, after_max: Duration) -> Duration {
    let is_chosen = overrides.get(AFTER_MAX).or_else(|| defaults.get(AFTER_MAX)).is_some_and(|value| value != NO_LIMIT);
    match limit(defaults, overrides, DIFFERENCE_MAX) {
        Some(difference) if !is_chosen => difference.min(after_max),
        _ => after_max,
    }
}

fn limit(defaults: &TopicOverrides, overrides: &TopicOverrides, name: &str) -> Option<Duration> {
    let value = Some(effective(defaults, overrides, name)).filter(|value| *value != NO_LIMIT)?;
    value.parse().ok().map(Duration::from_millis)
}

/// Checks a value of [`FLUSH_MESSAGES`].
pub(super) fn record_count(value: &str) -> Result<String, String> {
    match value.parse::<i64>() {
        Ok(count @ 1..) => Ok(count.to_string()),
        // Kafka's words, which programs match.
        Ok(_) => Err("Value must be at least 1".to_owned()),
        Err(_) => Err("must be a number of records".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::topic::{FlushPolicy, TopicConfig};

    const HOUR: u128 = 3_600_000;

    fn resolved(settings: &[(&str, &str)]) -> TopicConfig {
        let overrides = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        TopicConfig::resolve(&TopicOverrides::new(), &overrides).expect("valid")
    }

    #[test]
    fn difference_limits_each_direction_that_has_no_limit_of_its_own() {
        let check = |settings: &[(&str, &str)], behind: Option<u128>, ahead: u128| {
            let config = resolved(settings);
            assert_eq!(config.timestamp_behind_max.map(|time| time.as_millis()), behind, "{settings:?}");
            assert_eq!(config.timestamp_ahead_max.as_millis(), ahead, "{settings:?}");
        };
        check(&[], None, HOUR);
        check(&[(BEFORE_MAX, "5")], Some(5), HOUR);
        check(&[("message.timestamp.before.max.ms:given", "5")], None, HOUR);
        check(&[(DIFFERENCE_MAX, "7")], Some(7), 7);
        check(&[(DIFFERENCE_MAX, "7200000")], Some(2 * HOUR), HOUR);
        check(&[(DIFFERENCE_MAX, "7"), (BEFORE_MAX, "8"), (AFTER_MAX, "9")], Some(8), 9);
        check(&[(DIFFERENCE_MAX, "7"), (BEFORE_MAX, NO_LIMIT), (AFTER_MAX, NO_LIMIT)], Some(7), 7);
    }

    #[test]
    fn limit_on_unflushed_records_makes_a_relaxed_topic_flush() {
        let flush = |guard| resolved(&[("flowstone.flush", "relaxed"), guard]).flush;
        assert_eq!(flush((FLUSH_MESSAGES, "1")), FlushPolicy::Quorum);
        assert_eq!(flush((FLUSH_MS, "0")), FlushPolicy::Quorum);
        assert_eq!(flush((FLUSH_MS, NO_LIMIT)), FlushPolicy::Relaxed);
        assert_eq!(flush(("flush.ms:given", "0")), FlushPolicy::Relaxed);
    }

    #[test]
    fn topic_that_forbids_copies_is_not_archived() {
        let is_archived = |guard| resolved(&[("remote.storage.enable", "true"), guard]).is_archived;
        assert!(!is_archived((COPY_DISABLE, "true")));
        assert!(is_archived((COPY_DISABLE, "false")));
        assert!(is_archived(("remote.log.copy.disable:given", "true")));
    }
}
