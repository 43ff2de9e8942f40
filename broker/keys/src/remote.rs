//! Connects an index to the archive and to the indexes of its partition on other brokers.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use flowstone_broker_node::cluster::feature_calls::{self, FeatureCalls};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::archived::no_archive;
use flowstone_keys::Remote;
use flowstone_protocol::{BrokerId, Error, ErrorCode, PartitionId, TopicId, TopicPartition};
use flowstone_replication::ReadAnswer;
use futures::future::{self, BoxFuture};

use crate::{Keys, placement};

/// Name of the call between two indexes. Its request is the topic's id, the partition, and the index's own message.
const METHOD: &str = "KeyIndex";
/// Time limit of that call. The index gives up earlier.
const CALL_MAX: Duration = Duration::from_secs(60);

/// The surroundings of the index of `tp`.
#[derive(Debug)]
pub(crate) struct Outside {
    pub(crate) node: Arc<Node>,
    pub(crate) tp: TopicPartition,
}

impl Remote for Outside {
    fn complete(&self, answer: &mut ReadAnswer, bytes_max: usize) -> Result<Option<BoxFuture<'static, ()>>, Error> {
        self.node.archived_reads.get().ok_or_else(no_archive)?.complete(answer, bytes_max)
    }

    fn peers(&self) -> Vec<BrokerId> {
        self.node.table.with(|table| {
            let places = table.partition(self.tp).into_iter().flat_map(|entry| entry.places());
            places.map(|place| place.broker).filter(|broker| *broker != self.node.id).collect()
        })
    }

    fn call(&self, broker: BrokerId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let request =
            [&self.tp.topic.get().to_be_bytes()[..], &self.tp.partition.get().to_be_bytes(), &request].concat();
        let node = Arc::clone(&self.node);
        Box::pin(async move { feature_calls::call(&node, broker, METHOD, request.into(), CALL_MAX).await })
    }
}

impl FeatureCalls for Keys {
    fn answer(self: Arc<Self>, method: &str, mut request: Bytes) -> Option<BoxFuture<'static, Result<Bytes, Error>>> {
        if method == placement::METHOD {
            return Some(placement::answer(self, request));
        }
        if method != METHOD {
            return None;
        }
        Some(match take_partition(&mut request).and_then(|tp| self.indexed(tp)) {
            Some(indexed) => indexed.index.serve(request),
            None => {
                let message = format!("broker {} has no key index of this partition", self.node.id);
                Box::pin(future::err(Error::new(ErrorCode::IndexNotReady, message)))
            }
        })
    }
}

fn take_partition(request: &mut Bytes) -> Option<TopicPartition> {
    let topic = TopicId::new(request.try_get_u128().ok()?);
    Some(TopicPartition { topic, partition: PartitionId::new(request.try_get_i32().ok()?) })
}
