//! Answers a broker that asks for strays: keys that lie in the partitions that this broker leads, but belong in others.

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::partitions::open::LocalReplica;
use flowstone_keys::PageRequest;
use flowstone_protocol::{Offset, PartitionId, TopicPartition};
use flowstone_replication::Role;
use futures::{StreamExt, stream};

use crate::Keys;
use crate::broker_calls::{Answers, KeyStrays, Question, Told};

const SEARCHES_AT_ONCE: usize = 32;
const NEWEST: PageRequest =
    PageRequest { from: Offset::ZERO, until: None, is_newest_first: true, records_max: 1, bytes_max: 1, sought: None };

impl Runs<KeyStrays> for Keys {
    fn run<'a>(&'a self, _caller: &'a Caller, KeyStrays(question): KeyStrays) -> Running<'a, KeyStrays> {
        Box::pin(async move {
            let looks: Vec<_> = question.partitions.iter().map(|partition| look(self, &question, *partition)).collect();
            Ok(Answers(stream::iter(looks).buffered(SEARCHES_AT_ONCE).collect().await))
        })
    }
}

async fn look(keys: &Keys, question: &Question, partition: PartitionId) -> Told {
    let tp = TopicPartition { topic: question.topic, partition };
    let replica = keys.node.replicas.get(tp);
    if !matches!(replica, Some(LocalReplica::Open(open)) if open.replica.status().role == Role::Leader) {
        return Told::Silent;
    }
    let Some(indexed) = keys.indexed(tp).filter(|it| it.index.has_judged_by(question.partitioner)) else {
        return Told::Building;
    };
    if !indexed.index.may_have_strays() {
        return Told::NoStrays;
    }
    let Some(key) = &question.key else { return Told::Strays };
    match indexed.index.history(key, NEWEST).await {
        Ok(page) if page.version.last.is_some() => Told::KeyPresent,
        Ok(page) if page.records.is_empty() && page.next.is_none() => Told::Strays,
        Ok(_) => Told::KeyDeleted,
        Err(_) => Told::Silent,
    }
}
