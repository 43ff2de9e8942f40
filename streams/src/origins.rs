//! What a topic that was restored from a backup has in common with the topics that it continues.

use flowstone_client::Client;

use crate::error::Result;

/// The earlier topics that a restored topic continues. Empty for a topic that was not restored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins(Vec<flowstone_client::archive::TopicOrigin>);

impl Origins {
    pub(crate) async fn of(client: &Client, topic: &str) -> Result<Self> {
        Ok(Self(client.admin().describe_topic(topic).await?.origins))
    }

    /// Returns the offset below which a partition has the records that it had in the topic with this id. Returns `None`
    /// if it does not continue that topic.
    pub(crate) fn end(&self, topic_id: &str, partition: i32) -> Option<i64> {
        let origin = self.0.iter().find(|origin| origin.topic_id == topic_id)?;
        Some(origin.end_offsets.get(partition as usize).copied().unwrap_or(0))
    }

    /// Returns whether a restore has left out records of the topic, because it was not archived.
    pub(crate) fn was_emptied(&self) -> bool {
        self.0.iter().any(|origin| !origin.archived && origin.end_offsets.iter().any(|end| *end > 0))
    }
}
