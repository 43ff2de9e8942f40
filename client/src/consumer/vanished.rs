//! Finds out why a topic has vanished from the client's metadata: it was deleted, or the client lost access to it.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::Consumer;
use super::partition::Fetching;
use crate::error::{Error, ErrorCode};

/// Topics that have vanished from the client's metadata. The consumer is asking the brokers whether they were deleted
/// or access to them is denied.
#[derive(Default)]
pub(super) struct VanishedTopics {
    /// Maps the id of each topic that has vanished from the metadata to the indexes of its partitions in the consumer.
    /// These partitions wait until the consumer knows whether the topic was deleted or access is denied.
    waiting: HashMap<Bytes, Vec<usize>>,
    /// Pending lookups of topics that have vanished from the client's metadata. Each lookup returns the topic's id, and
    /// an error if access to the topic was denied.
    asking: FuturesUnordered<BoxFuture<'static, (Bytes, Option<Error>)>>,
}

impl VanishedTopics {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl Consumer {
    /// Stops fetching the consumer's partition at `index`, because its topic has vanished from the metadata. Looks the
    /// topic up by name, to learn whether it was deleted or access to it is denied.
    pub(super) fn vanished(&mut self, index: usize) {
        self.unset(index);
        let partition = &mut self.partitions[index];
        // A partition of a consumer group waits as if it had no leader, until the group removes it or the topic is
        // known again.
        partition.state = if self.of_group { Fetching::Unset } else { Fetching::Stopped };
        let waiting = self.vanished.waiting.entry(partition.topic_id.clone()).or_insert_with_key(|id| {
            let (cluster, name, id) = (Arc::clone(&self.settings.cluster), partition.topic.clone(), id.clone());
            self.vanished
                .asking
                .push(Box::pin(async move { (id, cluster.topic(&name).await.err().filter(Error::is_final)) }));
            Vec::new()
        });
        if !waiting.contains(&index) {
            waiting.push(index);
        }
    }

    /// Handles the results of lookups for topics that have vanished from the metadata. If access to a topic is denied,
    /// its partitions stop with an error. So do the partitions of a deleted topic, unless the consumer is in a group:
    /// the group then revokes them.
    pub(super) fn poll_vanished(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some((id, denial))) = self.vanished.asking.poll_next_unpin(context) {
            let deleted = || Error::new(ErrorCode::UnknownTopic, "the topic was deleted");
            let waiting = self.vanished.waiting.remove(&id).unwrap_or_default();
            let Some(error) = denial.or_else(|| (!self.of_group).then(deleted)) else { continue };
            for index in waiting {
                // A group may have removed the partition meanwhile, or a fetch may have failed first.
                let partition = &self.partitions[index];
                let has_ended = matches!(partition.state, Fetching::Gone | Fetching::Stopped);
                if partition.topic_id == id && !(self.of_group && has_ended) {
                    self.stop(index, error.clone());
                }
            }
        }
    }
}
