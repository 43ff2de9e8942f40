//! Sends a finished batch to its partition's leader, again and again until it is answered.
//!
//! It is for writers that choose their sequence numbers themselves, so that another process can repeat their batches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use crate::address::ServerAddress;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::connection::BrokerChannel;
use crate::connection::wire::{self, Outgoing};
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::retry::{REQUEST_DELAYS, jittered};

/// Time after which a batch without an answer is sent again, perhaps to a new leader.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct BatchWriter {
    cluster: Arc<Cluster>,
    /// The connection to each leader. The lock is held only to access an entry.
    channels: Mutex<HashMap<ServerAddress, BrokerChannel>>,
}

impl BatchWriter {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        Self { cluster: Arc::clone(cluster), channels: Mutex::default() }
    }

    /// Sends a batch until it is stored or refused for good. After `deadline`, returns the last error.
    pub(crate) async fn write(
        &self,
        topic: &TopicInfo,
        partition: i32,
        batch: Bytes,
        deadline: Instant,
    ) -> Result<pb::ProduceResult> {
        let (topic_id, acks) = (topic.id.clone(), pb::Acks::Quorum.into());
        let request = pb::ProduceRequest { topic_id, partition, acks, batch, ..Default::default() };
        let mut backoff = Backoff::default();
        loop {
            let error = match self.attempt(topic, &request).await {
                Ok(stored) => return Ok(stored),
                Err(error) => error,
            };
            // A broker may not have heard of a new topic yet.
            let is_new = error.is_not_found() && self.cluster.ask_for_topic(&topic.name).await?.id == topic.id;
            if !(error.is_retriable() || is_new) || Instant::now() >= deadline {
                return Err(error);
            }
            self.cluster.refused(&topic.name, partition, &error);
            sleep(jittered(backoff.failed(REQUEST_DELAYS))).await;
        }
    }

    async fn attempt(&self, topic: &TopicInfo, request: &pb::ProduceRequest) -> Result<pb::ProduceResult> {
        let snapshot = self.cluster.snapshot();
        let address = snapshot.leader(&topic.name, request.partition).and_then(|leader| snapshot.address(leader));
        let address = address.ok_or_else(|| Error::new(ErrorCode::NoLeader, "the partition has no leader"))?;
        let answered = timeout(ATTEMPT_MAX, self.exchange(address, request)).await;
        let answered = answered.unwrap_or_else(|_| Err(Error::unreachable("the leader does not answer")));
        let result = answered.inspect_err(|_| drop(locked(&self.channels).remove(address)))?;
        match &result.error {
            Some(detail) => Err(Error::from_detail(detail)),
            None => Ok(result),
        }
    }

    /// Sends the request on a stream of its own, and waits for its result.
    async fn exchange(&self, address: &ServerAddress, request: &pb::ProduceRequest) -> Result<pb::ProduceResult> {
        let (settings, known) = (self.cluster.settings(), locked(&self.channels).get(address).cloned());
        let channel = match known {
            Some(channel) => channel,
            None => {
                let channel = settings.connect(address).await?;
                locked(&self.channels).entry(address.clone()).or_insert(channel).clone()
            }
        };
        // The stream stays open until its answer has come.
        let (_open, closed) = futures::channel::mpsc::channel::<Outgoing>(0);
        let requests = stream::iter([Outgoing::new(request)]).chain(closed);
        let opened = wire::open_produce(channel, ATTEMPT_MAX, requests, settings.message_bytes_max).await;
        let mut answers = opened.map_err(|status| Error::from_status(address, status))?;
        while let Some(response) = answers.message::<pb::ProduceResponse>().await {
            let response = response.map_err(|status| Error::from_status(address, status))?;
            if let Some(result) = response.results.into_iter().next() {
                return Ok(result);
            }
        }
        Err(Error::unreachable(format!("the broker at {address} ended the stream")))
    }
}
