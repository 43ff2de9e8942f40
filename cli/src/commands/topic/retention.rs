//! Estimates how many records a shorter retention would delete, for dry runs, and warns of a limit without effect.

use crate::failure::Outcome;
use crate::output;
use crate::output::stdio::say;
use crate::values::moment;
use flowstone_client::{Admin, ConfigSource, ConfigValue, OffsetSpec, TopicDescription};

/// Limits beyond which a topic's records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Retention {
    /// `u64::MAX` if there is no limit.
    ms: u64,
    /// Bytes of each partition; `u64::MAX` if there is no limit.
    bytes: u64,
}

impl Retention {
    /// Returns the retention under a topic's effective settings.
    pub(super) fn of(configs: &[ConfigValue]) -> Self {
        Self::from_values(|key| value(configs, key))
    }

    fn from_values<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let deletes = value("cleanup.policy").is_some_and(|policy| policy.contains("delete"));
        let limit = |key| value(key).filter(|_| deletes).and_then(|limit| limit.parse().ok()).unwrap_or(u64::MAX);
        Retention { ms: limit("retention.ms"), bytes: limit("retention.bytes") }
    }

    fn is_shorter_than(self, other: Retention) -> bool {
        self.ms < other.ms || self.bytes < other.bytes
    }
}

/// Returns the value of the setting `key`.
pub(super) fn value<'a>(configs: &'a [ConfigValue], key: &str) -> Option<&'a str> {
    configs.iter().find(|config| config.key == key).map(|config| config.value.as_str())
}

/// Prints a warning if the topic's local limit in bytes is smaller than a segment, since only whole segments go.
pub(super) fn warn_of_small_local_limit(topic: &TopicDescription) {
    let bytes = |key| value(&topic.configs, key)?.parse::<u64>().ok();
    if value(&topic.configs, "remote.storage.enable") == Some("true")
        && let (Some(limit), Some(segment)) = (bytes("local.retention.bytes"), bytes("segment.bytes"))
        && limit < segment
    {
        say(format_args!(
            "warning: each partition of {} keeps up to {} on disk, because only whole segments go; set segment.bytes \
             well below local.retention.bytes",
            topic.name,
            output::bytes(limit + segment)
        ));
    }
}

/// Prints which topics would lose records if the cluster's settings changed to `after`.
pub(crate) async fn tell_for_cluster(admin: &Admin, after: &[ConfigValue]) -> Outcome {
    const KEYS: [&str; 3] = ["topic.cleanup.policy", "topic.retention.ms", "topic.retention.bytes"];
    let before = admin.cluster_config().await?;
    if KEYS.iter().all(|key| value(&before, key) == value(after, key)) {
        return Ok(());
    }
    for listed in admin.list_topics().await? {
        let topic = match admin.describe_topic(&listed.name).await {
            Err(error) if error.is_not_found() => continue,
            described => described?,
        };
        let inherited = Retention::from_values(|key| {
            let own = topic.configs.iter().find(|config| config.key == key && config.source == ConfigSource::Topic);
            own.map(|config| config.value.as_str()).or_else(|| value(after, &format!("topic.{key}")))
        });
        tell(admin, &topic, inherited).await;
    }
    Ok(())
}

/// Prints how many records `topic` would lose under the retention `after`. Prints nothing if that is no shorter than
/// the present one, or if no record is beyond it.
pub(super) async fn tell(admin: &Admin, topic: &TopicDescription, after: Retention) {
    if !after.is_shorter_than(Retention::of(&topic.configs)) {
        return;
    }
    let name = &topic.name;
    let lost = match topic.configs.is_empty() {
        true => Err("you may not read its settings".to_owned()),
        false => beyond(admin, topic, after).await,
    };
    match lost {
        Ok(0) => {}
        Ok(lost) => {
            let all: u64 = topic.partitions.iter().map(|partition| partition.records).sum();
            say(format_args!("dry run: topic {name} would lose about {lost} of its {all} records"));
        }
        Err(why) => say(format_args!("dry run: topic {name} may lose records, which cannot be counted: {why}")),
    }
}

/// Estimates the number of records that are beyond `retention`. Fails with the reason if a partition does not answer.
async fn beyond(admin: &Admin, topic: &TopicDescription, retention: Retention) -> Result<u64, String> {
    if let Some(why) = topic.partitions.iter().find_map(|partition| partition.error.clone()) {
        return Err(why);
    }
    let first_kept = match moment::now_ms().checked_sub_unsigned(retention.ms) {
        Some(oldest @ 0..) => OffsetSpec::Timestamp(oldest),
        _ => OffsetSpec::Start,
    };
    let queries: Vec<_> = topic.partitions.iter().map(|it| (topic.name.as_str(), it.partition, first_kept)).collect();
    let found = admin.list_offsets(&queries).await.map_err(|error| error.to_string())?;
    let lost = topic.partitions.iter().zip(found).map(|(partition, found)| {
        let from_start = |offset: i64| u64::try_from(offset - found.log_start).unwrap_or(0);
        let too_old = share(partition.records, from_start(found.offset), from_start(found.high_watermark));
        // The disk and the archive overlap, so the larger of the two is the closest lower bound.
        let bytes = partition.log_bytes.max(partition.archived_bytes);
        too_old.max(share(partition.records, bytes.saturating_sub(retention.bytes), bytes))
    });
    Ok(lost.sum())
}

/// Returns the share `part / whole` of `records`, rounded down. Offsets have gaps, so they cannot be counted instead.
fn share(records: u64, part: u64, whole: u64) -> u64 {
    (u128::from(records) * u128::from(part.min(whole))).checked_div(whole.into()).unwrap_or(0) as u64
}
