//! `flowstone topic describe`: a topic's description, with the placement of its keys and the state of its key index.

use crate::commands::key::warn_of_misplaced;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Row, Shown};
use flowstone_client::keys::IndexStatus;
use flowstone_client::placement::{Placement, Verdict};
use flowstone_client::{Client, TopicDescription};
use serde::Serialize;
use std::time::Duration;

use super::view;

/// Time after which a broker's index is shown as unknown. Describing must stay quick while a broker hangs.
const STATUS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Serialize)]
pub(super) struct Described {
    #[serde(flatten)]
    topic: TopicDescription,
    /// The index of each replica. Empty if the topic has no key index, or if the user may not see its settings.
    key_indexes: Vec<IndexStatus>,
    /// `None` if the topic has one partition or no records, or if it could not be read.
    placement: Option<Placement>,
    #[serde(skip)]
    why_not_sampled: Option<String>,
}

pub(super) async fn describe(client: &Client, name: &str) -> Outcome<Described> {
    let topic = client.admin().describe_topic(name).await?;
    let has_index = topic.configs.iter().any(|config| config.key == "flowstone.key.index" && config.value == "true");
    let mut key_indexes = Vec::new();
    if has_index {
        match client.keys(name).timeout(STATUS_WITHIN).status().await {
            Ok(replicas) => key_indexes = replicas,
            Err(error) => say(format_args!("warning: the state of the key index of {name} is not known: {error}")),
        }
    }
    warn_of_misplaced(name, &key_indexes);
    warn_of_unused_parcels(&topic);
    let has_choice = topic.partitions.len() > 1 && topic.partitions.iter().any(|partition| partition.records > 0);
    let sampled = if has_choice && !topic.internal { Some(client.admin().placement(name).await) } else { None };
    let (placement, why_not_sampled) = match sampled.transpose() {
        Ok(placement) => (placement, None),
        Err(error) => (None, Some(format!("not sampled: {}", error.message()))),
    };
    if let Some(placement) = placement.as_ref().filter(|placement| placement.verdict == Verdict::Other) {
        say(format_args!("warning: topic {name}: {}", placement.advice()));
    }
    Ok(Described { topic, key_indexes, placement, why_not_sampled })
}

/// Warns if the topic asks for replication through a bucket, and gets none.
pub(super) fn warn_of_unused_parcels(topic: &TopicDescription) {
    if let Some(why) = &topic.parcels_unused {
        say(format_args!("warning: topic {}: {why}", topic.name));
    }
}

impl Shown for Described {
    fn table(&self, wide: bool) -> String {
        // A follower's index matters only if it could not take over.
        let shown = self.key_indexes.iter().filter(|index| wide || index.is_leader || !index.is_ready);
        let shown: Vec<_> = shown.cloned().collect();
        let keys = self.placement.as_ref().map(|it| it.message.clone()).or_else(|| self.why_not_sampled.clone());
        view::topic_tables(&self.topic, keys, (!shown.is_empty()).then(|| output::table_of(&shown, wide)), wide)
    }

    fn name(&self) -> String {
        self.topic.name()
    }
}

impl Row for IndexStatus {
    const HEADINGS: &'static [&'static str] =
        &["PARTITION", "BROKER", "INDEXED-TO", "ENTRIES", "INDEX-SIZE", "MISPLACED", "KEY-INDEX"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let state = match &self.problem {
            Some(problem) => problem.clone(),
            None if self.is_ready => "ready".to_owned(),
            None => format!("building, {} offsets left", (self.last_stable_offset - self.indexed_to).max(0)),
        };
        vec![
            self.name(),
            self.broker.to_string(),
            self.indexed_to.to_string(),
            self.entries.to_string(),
            output::bytes(self.disk_bytes + self.memory_bytes),
            self.misplaced.to_string(),
            state,
        ]
    }

    fn name(&self) -> String {
        self.partition.to_string()
    }
}
