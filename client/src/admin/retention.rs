//! Estimates how many records a shorter retention would delete.

use std::time::SystemTime;

use futures::future::BoxFuture;
use serde::Serialize;

use super::{Admin, ConfigSource, ConfigValue, TopicDescription};
use crate::error::Result;
use crate::offsets::OffsetSpec;
use crate::record::unix_millis;

/// The records that a topic would lose under other settings. What compaction would remove is not counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RetentionLoss {
    /// Name of the topic.
    pub topic: String,
    /// Estimated number of records that are beyond the new limit now; `None` if they cannot be counted.
    pub lost: Option<u64>,
    /// The loss as a sentence, or why it cannot be counted.
    pub message: String,
}

impl RetentionLoss {
    fn unknown(topic: &str, why: &str) -> Self {
        let message = format!("topic {topic} may lose records, which cannot be counted: {why}");
        Self { topic: topic.to_owned(), lost: None, message }
    }
}

/// Limits beyond which a topic's records are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retention {
    /// `u64::MAX` if there is no limit.
    ms: u64,
    /// Bytes of each partition; `u64::MAX` if there is no limit.
    bytes: u64,
}

impl Retention {
    /// Returns the retention under a topic's effective settings.
    fn of(configs: &[ConfigValue]) -> Self {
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

impl Admin {
    /// Returns what a topic would lose with the settings of `after`, which a validating
    /// [`alter_topic`](Self::alter_topic) has returned. Returns `None` if the retention gets no shorter, or if no record
    /// is beyond it.
    pub async fn retention_loss(&self, after: &TopicDescription) -> Option<RetentionLoss> {
        self.retention_loss_boxed(after).await
    }

    #[inline(never)]
    fn retention_loss_boxed<'a>(&'a self, after: &'a TopicDescription) -> BoxFuture<'a, Option<RetentionLoss>> {
        Box::pin(async move {
            match self.describe_topic(&after.name).await {
                Ok(before) => self.loss_under(&before, Retention::of(&after.configs)).await,
                // A user may be allowed to change settings without being allowed to describe the topic.
                Err(error) => Some(RetentionLoss::unknown(&after.name, &error.to_string())),
            }
        })
    }

    /// Returns what the topics would lose with the cluster's settings `after`, which a validating
    /// [`alter_cluster_config`](Self::alter_cluster_config) has returned. It covers the topics that the user may
    /// describe.
    ///
    /// # Errors
    /// The settings or the topics cannot be read.
    pub async fn retention_losses(&self, after: &[ConfigValue]) -> Result<Vec<RetentionLoss>> {
        self.retention_losses_boxed(after).await
    }

    #[inline(never)]
    fn retention_losses_boxed<'a>(&'a self, after: &'a [ConfigValue]) -> BoxFuture<'a, Result<Vec<RetentionLoss>>> {
        const KEYS: [&str; 3] = ["topic.cleanup.policy", "topic.retention.ms", "topic.retention.bytes"];
        Box::pin(async move {
            let (before, mut losses) = (self.cluster_config().await?, Vec::new());
            if KEYS.iter().all(|key| value(&before, key) == value(after, key)) {
                return Ok(losses);
            }
            for listed in self.list_topics().await? {
                let topic = match self.describe_topic(&listed.name).await {
                    Err(error) if error.is_not_found() => continue,
                    described => described?,
                };
                let inherited = Retention::from_values(|key| {
                    let own = topic.configs.iter().find(|it| it.key == key && it.source == ConfigSource::Topic);
                    own.map(|config| config.value.as_str()).or_else(|| value(after, &format!("topic.{key}")))
                });
                losses.extend(self.loss_under(&topic, inherited).await);
            }
            Ok(losses)
        })
    }

    async fn loss_under(&self, topic: &TopicDescription, after: Retention) -> Option<RetentionLoss> {
        if !after.is_shorter_than(Retention::of(&topic.configs)) {
            return None;
        }
        let name = &topic.name;
        if topic.configs.is_empty() {
            return Some(RetentionLoss::unknown(name, "you may not read its settings"));
        }
        match self.beyond(topic, after).await {
            Ok(0) => None,
            Ok(lost) => {
                let all: u64 = topic.partitions.iter().map(|partition| partition.records).sum();
                let message = format!("topic {name} would lose about {lost} of its {all} records");
                Some(RetentionLoss { topic: name.clone(), lost: Some(lost), message })
            }
            Err(why) => Some(RetentionLoss::unknown(name, &why)),
        }
    }

    /// Estimates the number of records that are beyond `retention`. Fails with the reason if a partition does not answer.
    async fn beyond(&self, topic: &TopicDescription, retention: Retention) -> std::result::Result<u64, String> {
        if let Some(why) = topic.partitions.iter().find_map(|partition| partition.error.clone()) {
            return Err(why);
        }
        let first_kept = match unix_millis(SystemTime::now()).checked_sub_unsigned(retention.ms) {
            Some(oldest @ 0..) => OffsetSpec::Timestamp(oldest),
            _ => OffsetSpec::Start,
        };
        let queries: Vec<_> =
            topic.partitions.iter().map(|it| (topic.name.as_str(), it.partition, first_kept)).collect();
        let found = self.list_offsets(&queries).await.map_err(|error| error.to_string())?;
        let lost = topic.partitions.iter().zip(found).map(|(partition, found)| {
            let from_start = |offset: i64| u64::try_from(offset - found.log_start).unwrap_or(0);
            let too_old = share(partition.records, from_start(found.offset), from_start(found.high_watermark));
            // The disk and the archive overlap, so the larger of the two is the closest lower bound.
            let bytes = partition.log_bytes.max(partition.archived_bytes);
            too_old.max(share(partition.records, bytes.saturating_sub(retention.bytes), bytes))
        });
        Ok(lost.sum())
    }
}

fn value<'a>(configs: &'a [ConfigValue], key: &str) -> Option<&'a str> {
    configs.iter().find(|config| config.key == key).map(|config| config.value.as_str())
}

/// Returns the share `part / whole` of `records`, rounded down. Offsets have gaps, so they cannot be counted instead.
fn share(records: u64, part: u64, whole: u64) -> u64 {
    (u128::from(records) * u128::from(part.min(whole))).checked_div(whole.into()).unwrap_or(0) as u64
}
