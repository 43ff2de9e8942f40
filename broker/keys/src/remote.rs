//! Connects an index to the archive and to the indexes of its partition on other brokers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Opaque, Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::archived::no_archive;
use flowstone_keys::Remote;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition};
use flowstone_replication::ReadAnswer;
use futures::future::BoxFuture;

use crate::Keys;
use crate::broker_calls::{KeyIndex, ToIndex};

/// Time limit of a call between two indexes. The index gives up earlier.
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

    fn lost(&self) -> LostRanges {
        self.node.table.with(|table| table.lost(self.tp))
    }

    fn peers(&self) -> Vec<BrokerId> {
        self.node.table.with(|table| {
            let places = table.partition(self.tp).into_iter().flat_map(|entry| entry.places());
            places.map(|place| place.broker).filter(|broker| *broker != self.node.id).collect()
        })
    }

    fn call(&self, broker: BrokerId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let (node, call) = (Arc::clone(&self.node), KeyIndex(ToIndex { tp: Some(self.tp), message: request }));
        Box::pin(async move { Ok(feature_calls::call(&node, broker, &call, CALL_MAX).await?.0) })
    }
}

impl Runs<KeyIndex> for Keys {
    fn run<'a>(&'a self, _caller: &'a Caller, KeyIndex(request): KeyIndex) -> Running<'a, KeyIndex> {
        Box::pin(async move {
            let Some(serving) = request.tp.and_then(|tp| self.indexed(tp)).map(|it| it.index.serve(request.message))
            else {
                let message = format!("broker {} has no key index of this partition", self.node.id);
                return Err(Error::new(ErrorCode::IndexNotReady, message));
            };
            serving.await.map(Opaque)
        })
    }
}
