//! Finds the keys of a compacted topic that lie outside their own partition, so that their tombstones can follow them.
//!
//! A tombstone deletes only in its partition, and Kafka's clients disagree about a key's partition.

use flowstone_client::{Client, Isolation, Keys, OnOutOfRange, Position, StartAt, StopAt};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use crate::failure::chain;
use crate::output::stdio::waiting_for;

pub(super) struct Strays {
    client: Client,
    keys: Keys,
    /// How long an answer of the cluster may take.
    timeout: Duration,
    /// Whether tombstones must follow their keys; `None` until the first tombstone.
    is_needed: Option<bool>,
    /// How far the topic was read; empty before the first tombstone.
    positions: Vec<Position>,
    /// Whether the topic was read after the lines that are being sent had arrived.
    is_current: bool,
    /// The hash of each stray key, with a partition that has a value of it. A collision costs one needless tombstone.
    found: BTreeSet<(u64, i32)>,
    hasher: RandomState,
}

impl Strays {
    pub(super) fn new(client: &Client, topic: &str, timeout: Duration) -> Self {
        Self {
            client: client.clone(),
            keys: client.keys(topic),
            timeout,
            is_needed: None,
            positions: Vec::new(),
            is_current: false,
            found: BTreeSet::new(),
            hasher: RandomState::new(),
        }
    }

    /// Notes that further lines have arrived. Their tombstones must also reach the values written since the last read.
    pub(super) fn expire(&mut self) {
        self.is_current = false;
    }

    /// Returns the partitions, other than its own, in which `key` has a value.
    ///
    /// # Errors
    /// If the topic cannot be read.
    pub(super) async fn partitions_of(&mut self, key: &[u8]) -> Result<Vec<i32>, String> {
        if !self.is_current {
            let topic = self.keys.topic().to_owned();
            let what = || format!("reading {topic}, to find the partitions of the keys to delete");
            waiting_for(what, Box::pin(self.catch_up())).await.map_err(|why| {
                format!(
                    "the partitions that have the tombstone's key cannot be found: {why}; -p names one without a search"
                )
            })?;
            self.is_current = true;
        }
        let hash = self.hasher.hash_one(key);
        Ok(self.found.range((hash, 0)..=(hash, i32::MAX)).map(|(_, partition)| *partition).collect())
    }

    async fn catch_up(&mut self) -> Result<(), String> {
        if !self.is_needed().await? {
            return Ok(());
        }
        // An open transaction may still commit its values.
        let consumer = self.client.consumer().isolation(Isolation::ReadUncommitted).stop_at(StopAt::End);
        let mut consumer = consumer.on_out_of_range(OnOutOfRange::Earliest);
        if self.positions.is_empty() {
            consumer = consumer.topic(self.keys.topic());
        }
        for position in &self.positions {
            consumer = consumer.partition_at(&*position.topic, position.partition, StartAt::Offset(position.offset));
        }
        let mut consumer = consumer.build().await.map_err(|error| chain(&error))?;

        let timeout = self.timeout;
        let silence = |_| format!("no records came for {timeout:?}");
        while let Some(batch) = tokio::time::timeout(timeout, consumer.next_batch()).await.map_err(silence)? {
            let batch = batch.map_err(|error| chain(&error))?;
            for record in &batch {
                let (Some(key), Some(_)) = (record.key_bytes(), record.value_bytes()) else { continue };
                if self.keys.partition(key).await.map_err(|error| chain(&error))? != batch.partition() {
                    self.found.insert((self.hasher.hash_one(key), batch.partition()));
                }
            }
        }
        self.positions = consumer.positions();
        Ok(())
    }

    /// Returns whether the topic has several partitions, and is compacted or hides its settings from the user.
    async fn is_needed(&mut self) -> Result<bool, String> {
        if let Some(is_needed) = self.is_needed {
            return Ok(is_needed);
        }
        let topic = self.client.admin().describe_topic(self.keys.topic()).await.map_err(|error| chain(&error))?;
        let policy = topic.configs.iter().find(|config| config.key == "cleanup.policy");
        let is_needed = topic.partitions.len() > 1 && policy.is_none_or(|policy| policy.value.contains("compact"));
        self.is_needed = Some(is_needed);
        Ok(is_needed)
    }
}
