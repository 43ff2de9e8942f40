//! Mirroring's part in a broker: what a destination does besides appending copied batches, and frozen topics. A broker
//! never connects to a source, and stores no address or password of one.
//!
//! | module | job |
//! |---|---|
//! | [`topics`] | creates mirror topics, promotes them, and freezes topics |
//! | `writers` | brings a promotion or a freeze from the metadata into the logs of the partitions |
//! | `source_ends` | keeps how far a source has come, for the offsets that a promotion skips |
//! | [`offsets`] | passes copied offsets to their groups' coordinators |
//! | [`reports`], [`status`], `metrics` | take copiers' reports at the controller, and show them |
//! | `broker_calls` | the calls between brokers |
//!
//! The broker that receives a call checks the permissions. The brokers to which it passes the call check none.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod broker_calls;
mod heard;
mod metrics;
pub mod offsets;
mod omissions;
pub mod reports;
mod source_ends;
pub mod status;
pub mod topics;
mod writers;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::BrokerCall;
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply, MirrorCommand};
use flowstone_protocol::{Error, ErrorCode, TopicId};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::RwLock;

pub use self::broker_calls::CALL_NAMES;
use self::heard::Heard;

/// One broker's state of mirroring.
pub struct Mirrors {
    node: Arc<Node>,
    /// Used only on the controller. The lock is never held across an `await`.
    heard: Mutex<Heard>,
    /// A report holds this shared while it changes first the metadata and then `heard`. A list holds it alone, so that
    /// it never shows a report's recovery point with the problems of the report before.
    reporting: RwLock<()>,
}

impl fmt::Debug for Mirrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirrors").finish_non_exhaustive()
    }
}

impl Mirrors {
    /// Connects mirroring to `node`. Returns it with its task, which the caller spawns, and aborts at the end.
    pub fn start(node: &Arc<Node>) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let mirrors = Arc::new(Self { node: Arc::clone(node), heard: Mutex::default(), reporting: RwLock::default() });
        node.feature_calls.add(&mirrors, broker_calls::table());
        node.metrics.watch(metrics::Gauges(Arc::downgrade(&mirrors)));
        (mirrors, Box::pin(writers::follow(Arc::clone(node))))
    }

    /// Returns what this broker has heard from copiers since it became the controller.
    fn heard(&self) -> MutexGuard<'_, Heard> {
        let term = self.node.control.metadata().status().term;
        let mut heard = self.heard.lock();
        heard.enter(term);
        heard
    }

    /// Sends `call` to the controller.
    async fn at_controller<C: BrokerCall>(&self, call: &C) -> Result<C::Response, Error> {
        call_controller(&self.node, call).await
    }

    /// Submits `command` on the controller, and waits until it is committed.
    async fn decide(&self, command: MirrorCommand) -> Result<MetadataReply, Error> {
        self.node.control.command(MetadataCommand::Mirror(command)).await
    }
}

/// The permissions of a copier on a topic. Ordinary producers lack `alter`.
const COPIER: [Operation; 2] = [Operation::Write, Operation::Alter];

fn check_copier(caller: &Caller, topic: &str) -> Result<(), Error> {
    COPIER.into_iter().try_for_each(|operation| caller.check(operation, Resource::Topic(topic)))
}

/// Waits briefly for newer metadata if this broker does not know one of the topics with these ids.
async fn look_up(node: &Node, ids: &mut (dyn Iterator<Item = &Bytes> + Send)) {
    let mut ids = ids.filter_map(|id| TopicId::from_slice(id));
    if node.table.with(|table| ids.any(|id| table.topic(id).is_none())) {
        node.control.caught_up_soon().await;
    }
}

fn parse_id(id: &[u8]) -> Result<TopicId, Error> {
    TopicId::from_slice(id).ok_or_else(|| invalid(format!("a `topic_id` has {} bytes; send 16", id.len())))
}

fn show_id(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}
