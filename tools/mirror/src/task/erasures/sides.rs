//! [`Sides`]: what the steps of a pass share for one mirror topic.

use std::collections::BTreeSet;

use flowstone_client::{Client, Result};
use flowstone_protocol::{TopicPartition, pb};
use tokio::sync::watch;

use super::condition::{Condition, Conditions, Course};

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The two clusters, and one mirror topic.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) from: &'a Client,
    pub(super) to: &'a Client,
    pub(super) mirror: &'a pb::KnownMirror,
    pub(super) conditions: &'a watch::Sender<Conditions>,
    /// The partitions that have lost records by an erasure, for the state machine.
    pub(super) begun: &'a watch::Sender<BTreeSet<TopicPartition>>,
}

impl Sides<'_> {
    /// Returns whether the copier erases in the topic. If not, it only looks for erasures that an operator has begun.
    pub(super) fn erases(&self) -> bool {
        self.mirror.repeats && !self.mirror.is_promoted
    }

    /// Returns the present condition of each partition.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let mut conditions = self.conditions.borrow().of_topic(&self.mirror.mirror_topic_id);
        // The state machine learns of a promotion only with its next look.
        if self.mirror.is_promoted {
            for condition in &mut conditions {
                condition.course = Course::Promoted;
            }
        }
        conditions
    }

    pub(super) fn repetition(&self, partition: i32, erasures: Vec<pb::ErasedHash>) -> pb::RepeatErasuresRequest {
        pb::RepeatErasuresRequest {
            topic_id: self.mirror.mirror_topic_id.clone(),
            partition,
            source_topic_id: self.mirror.topic_id.clone(),
            erasures,
            ..Default::default()
        }
    }

    pub(super) async fn repeat(&self, request: &pb::RepeatErasuresRequest) -> Result<pb::RepeatErasuresResponse> {
        let answer = self.to.admin().call_leader(&self.mirror.mirror_topic, request.partition, request).await?;
        if answer.has_begun {
            let tp = TopicPartition::from_fields(&request.topic_id, request.partition);
            self.begun.send_modify(|begun| begun.extend(tp));
        }
        Ok(answer)
    }
}
