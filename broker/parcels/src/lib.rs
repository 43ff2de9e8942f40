//! Runs the state machines of `flowstone-parcels` in a broker: puts its parcels, loads those of other brokers, and
//! deletes them. See `docs/internals/parcels.md`.
//!
//! Nothing here can fail a write or a start. Whatever goes wrong with the bucket, the batches go directly. This crate
//! never knows a cloud's library, and stores nothing on a disk.

#![forbid(unsafe_code)]

mod broker_calls;
mod bucket;
mod failures;
mod followers;
mod health;
mod loading;
mod memory;
mod metrics;
mod sending;
mod sweeping;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_archive::Store;
use flowstone_broker_net::peer::PeerNetwork;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::parcel_wait::{Gatherer, Gathering, Release};
use flowstone_parcels::{Offer, Reason};
use futures::future::{self, BoxFuture, FutureExt};

pub use self::broker_calls::CALL_NAMES;
use self::bucket::Bucket;
use self::followers::Followers;
use self::memory::Memory;
use self::metrics::Requests;
use self::sending::Sending;

/// Connects parcels to `node` and to its links. `store` is `None` if the broker has no section `[parcels]`. Sends no
/// request. Returns the task, which the caller spawns, and aborts at the end.
pub fn start(node: &Arc<Node>, network: &PeerNetwork, store: Option<Arc<dyn Store>>) -> BoxFuture<'static, ()> {
    let memory = Arc::new(Memory::new(sending::settings(node)));
    let requests = Requests::new(&node.metrics);
    let bucket = store.map(|store| Arc::new(Bucket::new(store, requests)));
    metrics::watch(&node.metrics, &memory);
    let parcels = Arc::new(Parcels { node: Arc::clone(node), memory, bucket, followers: Followers::default() });
    health::watch(node, &parcels.memory, parcels.bucket.clone());
    let gatherer = Arc::downgrade(&parcels);
    node.parcels.get_or_init(|| Gathering::new(gatherer, node.config.parcels.memory_bytes));
    let loads = Arc::new(loading::Loads {
        cluster: node.cluster,
        memory: Arc::clone(&parcels.memory),
        bucket: parcels.bucket.clone(),
        table: node.table.clone(),
    });
    node.feature_calls.add(&loads, broker_calls::table());
    if parcels.bucket.is_some() {
        network.set_parcels(Arc::<Memory>::clone(&parcels.memory));
    }
    async move {
        let Parcels { node, memory, bucket, followers } = &*parcels;
        let Some(bucket) = bucket else { return future::pending().await };
        let sending = Sending { node: Arc::clone(node), memory: Arc::clone(memory), bucket: Arc::clone(bucket) };
        tokio::join!(sending.run(), loads.expire(), followers.watch(node), sweeping::run(node, bucket));
    }
    .boxed()
}

/// One broker's state of parcels. Its task owns it.
struct Parcels {
    node: Arc<Node>,
    memory: Arc<Memory>,
    /// `None` if the broker has no section `[parcels]`.
    bucket: Option<Arc<Bucket>>,
    followers: Followers,
}

impl Gatherer for Parcels {
    fn offer(&self, partition: &OpenPartition, batch: &Bytes, latest: Option<Instant>) -> Option<Release> {
        // Another replica refuses the batch, and its producer should learn that at once.
        if !partition.replica.status().is_ready() {
            return None;
        }
        let topic = partition.tp.topic;
        let loaders = match self.bucket {
            Some(_) => self.followers.loaders(&self.node, partition.tp).ok_or(Reason::Withdrawn),
            None => Err(Reason::NoBucket),
        };
        match loaders.and_then(|loaders| self.memory.offer(Offer { topic, batch, loaders: &loaders, latest })) {
            Ok(released) => Some(released.map(drop).boxed()),
            Err(reason) => {
                sending::count_direct(&self.node, &self.memory, topic, reason, batch.len());
                None
            }
        }
    }
}
