//! Asks one certain broker: the one at an address, the controller, or a partition's leader.

use std::time::{Duration, Instant};

use flowstone_api::unary::Unary;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use serde::Serialize;

use super::{Admin, BrokerDescription, ClusterDescription, PartitionRecovery};
use crate::address::ServerAddress;
use crate::connection::any_call::AnyCall;
use crate::error::{Error, Result};

/// Number of a topic's partitions whose leaders are asked at once.
const PARTITIONS_AT_ONCE: usize = 8;

/// Answer of the broker at the address given to [`Admin::ask_broker`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BrokerAnswer {
    /// The cluster as the answering broker sees it. [`answered_by`](ClusterDescription::answered_by) is that broker's
    /// id.
    pub cluster: ClusterDescription,
    /// `HOST:PORT` of the broker's admin HTTP listener. A wildcard host, such as `0.0.0.0`, stands for the host of the
    /// client listener.
    pub admin_address: Option<String>,
    /// The broker's wall-clock time when it responded, in milliseconds since 1970.
    pub clock_ms: Option<i64>,
    /// Time between sending the request and receiving the answer.
    pub round_trip: Duration,
}

impl Admin {
    /// Sends a request that may be repeated to the controller. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn call_controller<R: Unary>(&self, request: &R) -> Result<R::Response> {
        self.cluster.call_admin(request).await
    }

    /// Sends a request that may be repeated to a partition's leader. It is no part of this crate's interface.
    #[doc(hidden)]
    pub async fn call_leader<R: Unary>(&self, topic: &str, partition: i32, request: &R) -> Result<R::Response> {
        // While a snapshot is kept, each change of the cache copies all topics.
        let leader = {
            let snapshot = self.cluster.snapshot();
            snapshot.leader(topic, partition).and_then(|id| snapshot.address(id)).cloned()
        };
        self.cluster.call(leader.as_ref(), request).await
    }

    /// Returns the number of brokers in the cached metadata, which needs no permission. It is no part of this crate's
    /// interface.
    #[doc(hidden)]
    pub fn known_brokers(&self) -> usize {
        self.cluster.snapshot().brokers.len()
    }

    /// Returns whether a partition of `topic` has an erased key. It is no part of this crate's interface.
    #[doc(hidden)]
    #[inline(never)]
    pub fn has_erasures<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let known = self.cluster.ask_for_topic(topic).await?;
            let has_some = |partition| {
                let request = pb::ListErasuresRequest { topic_id: known.id.clone(), partition };
                async move { self.call_leader(topic, partition, &request).await.map(|it| !it.erasures.is_empty()) }
                    .boxed()
            };
            let asked = Vec::from_iter((0..known.partition_count()).map(has_some));
            let mut answers = stream::iter(asked).buffered(PARTITIONS_AT_ONCE);
            while let Some(has_some) = answers.next().await {
                if has_some? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Asks the broker at `address` (`HOST:PORT` or `unix:PATH`) to describe the cluster. Uses a new connection, and
    /// never falls back to another broker. The call goes directly to `address`, even if this client otherwise sends its
    /// requests through a broker's local socket.
    ///
    /// All other calls use any broker that answers. This call shows whether an address leads to the expected broker and
    /// cluster. It also works on a client made by [`connect_lazy`](crate::ClientBuilder::connect_lazy).
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an address that cannot be parsed; an [unreachable](Error::is_unreachable) error if there
    /// is no answer within the client's request timeout; `LEADER_NOT_READY` from a broker that is starting.
    pub async fn ask_broker(&self, address: &str) -> Result<BrokerAnswer> {
        self.ask_broker_boxed(address).await
    }

    #[inline(never)]
    fn ask_broker_boxed<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<BrokerAnswer>> {
        Box::pin(async move {
            let address = ServerAddress::parse_given(address)?;
            let request_timeout = self.cluster.request_timeout();
            let asked = async {
                let channel = self.cluster.settings().direct_to(&address).connect(&address).await?;
                let began = Instant::now();
                let call = AnyCall::of(&pb::DescribeClusterRequest {});
                let answer = call.send(channel, self.cluster.settings().message_bytes_max).await;
                let answer = answer.map_err(|status| Error::from_status(&address, status))?;
                Ok(BrokerAnswer::new(answer.answering::<pb::DescribeClusterRequest>(), began.elapsed()))
            };
            tokio::time::timeout(request_timeout, asked).await.unwrap_or_else(|_| {
                Err(Error::unreachable(format!("the broker at {address} did not answer in {request_timeout:?}")))
            })
        })
    }
}

impl BrokerAnswer {
    fn new(answer: pb::DescribeClusterResponse, round_trip: Duration) -> Self {
        Self {
            admin_address: Some(answer.admin_address.clone()).filter(|address| !address.is_empty()),
            clock_ms: Some(answer.clock_ms).filter(|clock| *clock > 0),
            cluster: ClusterDescription::from_pb(answer),
            round_trip,
        }
    }
}

impl ClusterDescription {
    pub(super) fn from_pb(answer: pb::DescribeClusterResponse) -> Self {
        let broker = |broker: pb::Broker| BrokerDescription {
            id: broker.id,
            address: broker.address,
            rack: broker.rack,
            version: broker.version,
        };
        let recovery = |recovery: pb::PartitionRecovery| PartitionRecovery {
            topic: recovery.topic,
            partition: recovery.partition,
            at: recovery.at,
            survivor: recovery.survivor_id,
            backup: (recovery.backup > 0).then_some(recovery.backup),
            given_up: recovery.given_up,
            reason: recovery.reason,
        };
        Self {
            cluster_id: answer.cluster_id,
            cluster_name: Some(answer.cluster_name).filter(|name| !name.is_empty()),
            controller: (answer.controller_id >= 0).then_some(answer.controller_id),
            brokers: answer.brokers.into_iter().map(broker).collect(),
            topics: answer.topics,
            partitions: answer.partitions,
            feature_level: answer.feature_level,
            answered_by: answer.broker_id,
            uptime_ms: answer.uptime_ms,
            recoveries: answer.recoveries.into_iter().map(recovery).collect(),
        }
    }
}
