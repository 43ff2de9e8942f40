//! Asks the replicas of topics which erasures they know, and how far they have done them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_archive::erasures::history;
use flowstone_broker_keys::erasure::done_to;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{BrokerId, TopicId, TopicPartition, pb};
use futures::future::join_all;

use crate::broker_calls::{AskReplicas, Question, Replica, Replicas};
use crate::{Copies, id_bytes};

/// Time for which a broker waits for its replicas. It gets twice that time for its answer.
const REPLICA_WAIT: Duration = Duration::from_secs(1);

/// The answers that have arrived.
pub(crate) struct Answers(BTreeMap<TopicPartition, BTreeMap<BrokerId, Replica>>);

impl Answers {
    /// Returns the answer of the replica that knows the most erasures, if a leader has answered.
    pub(crate) fn latest(&self, tp: TopicPartition) -> Option<&Replica> {
        let replicas = self.0.get(&tp)?;
        if !replicas.values().any(|replica| replica.is_leader) {
            return None;
        }
        replicas.values().max_by_key(|replica| (replica.history, replica.last_index, replica.archived_to))
    }

    pub(crate) fn of(&self, tp: TopicPartition, broker: BrokerId) -> Option<&Replica> {
        self.0.get(&tp)?.get(&broker)
    }
}

impl Copies {
    /// Asks all brokers that have replicas of `topics`. See [`Question::floors`].
    pub(crate) async fn ask(&self, topics: &[&Topic], floors: Vec<pb::LatestErasure>) -> Answers {
        let mut brokers = BTreeSet::new();
        for topic in topics {
            brokers.extend(topic.partitions.iter().flat_map(|entry| entry.places()).map(|place| place.broker));
        }

        let topic_ids = topics.iter().map(|topic| id_bytes(topic.id)).collect();
        let question = AskReplicas(Question { topic_ids, floors });
        let calls: Vec<_> =
            brokers.iter().map(|broker| call(&self.node, *broker, &question, REPLICA_WAIT * 2)).collect();

        let mut answers = Answers(BTreeMap::new());
        for (answer, broker) in join_all(calls).await.into_iter().zip(brokers) {
            for replica in answer.unwrap_or_default().replicas {
                if let Some(tp) = TopicPartition::from_fields(&replica.topic_id, replica.partition) {
                    answers.0.entry(tp).or_default().insert(broker, replica);
                }
            }
        }
        answers
    }

    /// Describes a replica with how far it has erased; `None` if it is silent, or of another history than `floor`.
    async fn with_progress(&self, partition: &OpenPartition, floor: &pb::LatestErasure) -> Option<Replica> {
        let (erased, done) = tokio::time::timeout(REPLICA_WAIT, done_to(&self.keys, partition)).await.ok()?.ok()?;
        let erasures = &erased.erasures;
        let archived_to = if erased.is_archived { erasures.archived_to() } else { erasures.last_index() };
        let records_to = done.min(archived_to).get();

        // An erasure is gone only with its second step, and may have begun long before that.
        let steps_to = records_to.min(floor.index);
        let mut gone_to = steps_to;
        for erasure in erasures.all() {
            if erasure.tombstone_until.is_some() || erasure.last_index.get() > steps_to {
                gone_to = gone_to.min(erasure.index.get().saturating_sub(1));
            }
        }

        let replica = Replica { records_to, gone_to, ..described(partition) };
        (replica.history == floor.history).then_some(replica)
    }
}

impl Runs<AskReplicas> for Copies {
    fn run<'a>(&'a self, _caller: &'a Caller, AskReplicas(question): AskReplicas) -> Running<'a, AskReplicas> {
        Box::pin(async move {
            let topics: BTreeSet<_> = question.topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect();
            let topics: Vec<_> =
                self.node.table.with(|table| topics.iter().filter_map(|id| table.topic(*id).cloned()).collect());
            let open = Vec::from_iter(topics.iter().flat_map(|topic| self.node.replicas.open_of(topic)));
            if question.floors.is_empty() {
                return Ok(Replicas { replicas: open.iter().map(|partition| described(partition)).collect() });
            }

            let floors: BTreeMap<_, _> = question.floors.iter().map(|floor| (floor.partition, floor)).collect();
            let mut asked = Vec::new();
            for partition in &open {
                if let Some(floor) = floors.get(&partition.tp.partition.get()) {
                    asked.push(self.with_progress(partition, floor));
                }
            }
            Ok(Replicas { replicas: join_all(asked).await.into_iter().flatten().collect() })
        })
    }
}

/// Sends the replica no request, so that a copier's regular questions wake no idle partition.
fn described(partition: &OpenPartition) -> Replica {
    let status = partition.replica.status();
    let erasures = partition.replica.erasures();
    let archived_to = if status.archive.is_some() { erasures.archived_to() } else { erasures.last_index() };
    Replica {
        topic_id: id_bytes(partition.tp.topic),
        partition: partition.tp.partition.get(),
        is_leader: status.is_ready(),
        history: history(status.term),
        last_index: erasures.last_index().get(),
        archived_to: archived_to.get(),
        ..Replica::default()
    }
}
