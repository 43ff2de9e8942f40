//! Tells how a topic's keys are placed, and what a change of the topic would do to them.

use std::time::Duration;

use flowstone_protocol::partitioner::KEY_PARTITIONER;
use futures::future::BoxFuture;

use super::{Admin, AlterTopic};
use crate::error::Result;
use crate::placement::judge::Rule;
use crate::placement::sample::{Ends, sample};
use crate::placement::{KeyPartitioner, Placement};

/// Time after which a sample does without the partitions that have not answered.
const SAMPLING_MAX: Duration = Duration::from_secs(3);

impl Admin {
    /// Returns the topic's `flowstone.key.partitioner`, as the client's metadata has it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `TIMED_OUT` if no broker answers.
    pub async fn key_partitioner(&self, topic: &str) -> Result<KeyPartitioner> {
        Ok(self.cluster.topic(topic).await?.partitioner)
    }

    /// Tells which partitioner the topic's records follow. Reads up to 32 keys among the last 256 offsets of up to 16
    /// partitions, for 3 s at most. Needs the permission `read`.
    ///
    /// # Errors
    /// As [`key_partitioner`](Self::key_partitioner); `PERMISSION_DENIED`. Partitions that cannot be read are no error.
    pub async fn placement(&self, topic: &str) -> Result<Placement> {
        self.placement_boxed(topic).await
    }

    #[inline(never)]
    fn placement_boxed<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<Placement>> {
        Box::pin(async move {
            let info = self.cluster.topic(topic).await?;
            let rule = Rule { partitioner: info.partitioner, partitions: info.partition_count().max(1) };
            Ok(sample(&self.cluster, &info, Ends::Newest, SAMPLING_MAX).await?.judge(topic, rule))
        })
    }

    /// Returns a warning for people if `change` adds partitions, changes the partitioner or turns the key index on, and
    /// keys would then lie outside their partitions. Samples the oldest and the newest records, so call it before the
    /// change. If they cannot be read, the warning says so.
    pub async fn placement_warning(&self, change: &AlterTopic) -> Option<String> {
        self.placement_warning_boxed(change).await
    }

    #[inline(never)]
    fn placement_warning_boxed<'a>(&'a self, change: &'a AlterTopic) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let (topic, partitioner) = (&change.request.name, change.partitioner());
            let indexes = change.value("flowstone.key.index").is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
            if partitioner.is_none() && !indexes && change.request.partitions == 0 {
                return None;
            }
            // The change itself reports a topic that cannot be found.
            let info = self.cluster.topic(topic).await.ok()?;
            let before = Rule { partitioner: info.partitioner, partitions: info.partition_count() };
            let after = Rule {
                partitioner: partitioner.unwrap_or(before.partitioner),
                partitions: change.request.partitions.max(before.partitions),
            };
            if after.partitions <= 1 || (after == before && !indexes) {
                return None;
            }
            match sample(&self.cluster, &info, Ends::Both, SAMPLING_MAX).await {
                Ok(sample) => sample.warning(topic, before.partitions, after),
                Err(error) => Some(format!(
                    "keys may lie in other partitions than they belong in from now on; no sample could be read: {}",
                    error.message()
                )),
            }
        })
    }

    /// Fetches the metadata of a topic whose partitioner `change` has set, so that the client's next call follows it.
    pub(super) async fn learn_partitioner(&self, change: &AlterTopic) {
        if change.partitioner().is_some() && !change.request.validate_only {
            // After a failure, the stream of metadata brings the change.
            let _ = self.cluster.ask_for_topic(&change.request.name).await;
        }
    }
}

impl AlterTopic {
    fn value(&self, key: &str) -> Option<&str> {
        self.request.set.iter().find(|entry| entry.key == key).map(|entry| entry.value.as_str())
    }

    /// Returns the partitioner that the topic gets; `None` if the change leaves it alone.
    fn partitioner(&self) -> Option<KeyPartitioner> {
        let is_unset = self.request.unset.iter().any(|key| key == KEY_PARTITIONER);
        if is_unset { Some(KeyPartitioner::default()) } else { KeyPartitioner::named(self.value(KEY_PARTITIONER)?) }
    }
}
