//! Estimates how many records a change of settings would delete.

use std::time::{Duration, SystemTime};

use flowstone_basics::units::duration::{self, BareNumber};
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Admin, ConfigSource, ConfigValue, TopicDescription};
use crate::archive::{Archive, ListBackups};
use crate::error::Result;
use crate::offsets::{OffsetSpec, list_offsets_by_arrival};
use crate::record::unix_millis;

/// Records that would reach the new age limit within this time count as lost. Otherwise a retention of minutes would
/// look harmless on a topic that was just filled.
const SOON: Duration = Duration::from_secs(30 * 60);
/// The settings of a topic that decide which records it keeps.
const KEYS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
const BACKUP_RETENTION: &str = "backup.retention";
/// Age from which a backup's deletion counts as a loss. A younger one holds little that the newest does not.
const OLD_BACKUP: Duration = Duration::from_secs(30 * 60);

/// The records that a topic would lose under other settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RetentionLoss {
    /// Name of the topic; empty if the loss is of backups, or the topics are not known.
    pub topic: String,
    /// Estimated number of records that are beyond the new limit now or within half an hour; `None` if they cannot be
    /// counted, like those that compaction would remove.
    pub lost: Option<u64>,
    /// The loss as a sentence, or why it cannot be counted.
    pub message: String,
}

impl RetentionLoss {
    /// Returns whether a change of the setting `key` of a topic or of the cluster can delete records or backups.
    pub fn can_follow_from(key: &str) -> bool {
        KEYS.contains(&key.strip_prefix("topic.").unwrap_or(key)) || key == BACKUP_RETENTION
    }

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
    compacts: bool,
}

impl Retention {
    /// Returns the retention under a topic's effective settings.
    fn of(configs: &[ConfigValue]) -> Self {
        Self::from_values(|key| value(configs, key))
    }

    fn from_values<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let deletes = value("cleanup.policy").is_some_and(|policy| policy.contains("delete"));
        let compacts = value("cleanup.policy").is_some_and(|policy| policy.contains("compact"));
        let limit = |key| value(key).filter(|_| deletes).and_then(|limit| limit.parse().ok()).unwrap_or(u64::MAX);
        Retention { ms: limit("retention.ms"), bytes: limit("retention.bytes"), compacts }
    }

    fn is_shorter_than(self, other: Retention) -> bool {
        self.ms < other.ms || self.bytes < other.bytes
    }
}

impl Admin {
    /// Returns what a topic would lose with the settings of `after`, which a validating
    /// [`alter_topic`](Self::alter_topic) has returned. Returns `None` if the topic would keep all records that it
    /// keeps now.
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
        Box::pin(async move {
            let (before, mut losses) = (self.cluster_config().await?, Vec::new());
            if KEYS.iter().map(|key| format!("topic.{key}")).all(|key| value(&before, &key) == value(after, &key)) {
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

    /// Returns all that should be confirmed before the cluster gets the settings `after`: the
    /// [`retention_losses`](Self::retention_losses), and the backups that would be deleted. What cannot be found out is
    /// reported as a loss too.
    pub async fn cluster_losses(&self, after: &[ConfigValue]) -> Vec<RetentionLoss> {
        self.cluster_losses_boxed(after).await
    }

    #[inline(never)]
    fn cluster_losses_boxed<'a>(&'a self, after: &'a [ConfigValue]) -> BoxFuture<'a, Vec<RetentionLoss>> {
        let of_cluster = |message| RetentionLoss { topic: String::new(), lost: None, message };
        Box::pin(async move {
            let mut losses = self.retention_losses(after).await.unwrap_or_else(|error| {
                vec![of_cluster(format!("it is not known which topics would lose records: {error}"))]
            });
            let backups = self.backup_loss(after).await;
            let unknown = |error| Some(format!("it is not known which backups would be deleted: {error}"));
            losses.extend(backups.unwrap_or_else(unknown).map(of_cluster));
            losses
        })
    }

    /// Says how many backups the `backup.retention` in `after` would delete, if an old one is among them.
    async fn backup_loss(&self, after: &[ConfigValue]) -> Result<Option<String>> {
        let retention =
            |configs: &[ConfigValue]| duration::parse(value(configs, BACKUP_RETENTION)?, BareNumber::Refused).ok();
        let before = self.cluster_config().await?;
        let Some(shorter) = retention(after).filter(|after| Some(*after) < retention(&before)) else { return Ok(None) };
        let archive = Archive::new(self.cluster.clone());
        if !archive.status().await?.enabled {
            return Ok(None);
        }
        let listed = archive.list_backups_with(ListBackups::new().retention(shorter)).await?;
        let Some(expiry) = listed.expiry else { return Ok(None) };
        let old_before = self.now_ms().await - OLD_BACKUP.as_millis() as i64;
        let has_old = listed.backups.iter().any(|it| it.at < old_before && expiry.backups.contains(&it.number));
        let count = expiry.backups.len() + expiry.adopted_backups as usize;
        Ok((has_old || expiry.adopted_backups > 0).then(|| format!("{count} backup(s) would be deleted")))
    }

    /// Returns the later of this machine's time and the cluster's. Brokers delete by their own clocks, but not every
    /// user may ask for their time.
    async fn now_ms(&self) -> i64 {
        let of_cluster = self.cluster.call_admin(&pb::DescribeClusterRequest {}).await.map_or(0, |it| it.clock_ms);
        unix_millis(SystemTime::now()).max(of_cluster)
    }

    async fn loss_under(&self, topic: &TopicDescription, after: Retention) -> Option<RetentionLoss> {
        let (name, before) = (&topic.name, Retention::of(&topic.configs));
        let may_have_records = topic.partitions.iter().any(|it| it.records > 0 || it.error.is_some());
        let compaction = (after.compacts && !before.compacts && may_have_records)
            .then(|| RetentionLoss::unknown(name, "compaction would keep only the last record of each key"));
        if !after.is_shorter_than(before) {
            return compaction;
        }
        if topic.configs.is_empty() {
            return Some(RetentionLoss::unknown(name, "you may not read its settings"));
        }
        match self.beyond(topic, after).await {
            Ok(0) => compaction,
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
        let soon = self.now_ms().await.saturating_add(SOON.as_millis() as i64);
        let first_kept = match soon.checked_sub_unsigned(retention.ms) {
            Some(oldest @ 0..) => OffsetSpec::Timestamp(oldest),
            _ => OffsetSpec::Start,
        };
        let queries: Vec<_> =
            topic.partitions.iter().map(|it| (topic.name.as_str(), it.partition, first_kept)).collect();
        let found = list_offsets_by_arrival(&self.cluster, &queries).await.map_err(|error| error.to_string())?;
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
