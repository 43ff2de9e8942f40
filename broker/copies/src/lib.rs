//! Erasures in the copies of a topic: the calls of `flowstone.v1.Copies`. A place counts as erased only with evidence,
//! so a broker that does not answer, or a file that cannot be read, holds the status back.
//!
//! | module | job |
//! |---|---|
//! | [`status`] | lists the backups, holds and mirrors that may have erased records |
//! | [`source`] | registers mirrors, and hands them the erasures |
//! | [`orders`] | orders mirrors to erase, also those whose topic is gone |
//! | [`destination`] | repeats a source's erasures, and says how far that has come |
//! | [`deleted`] | marks and lists the deleted topics that an erasure does not reach |
//! | [`recorded`] | erases keys, and tells the archive before it answers |
//! | `kinship` | finds the topics and mirrors that have a topic's records |
//! | `snapshot` | the copy of the metadata that calls share |
//! | `replicas`, `broker_calls` | ask all replicas how far they have erased |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod broker_calls;
pub mod deleted;
pub mod destination;
mod kinship;
pub mod orders;
pub mod recorded;
mod replicas;
mod snapshot;
pub mod source;
pub mod status;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_archive::Archive;
use flowstone_broker_keys::Keys;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::metadata::commands::{MetadataCommand, MirrorCommand};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, TopicId};
use futures::future::BoxFuture;
use parking_lot::Mutex;

pub use self::broker_calls::CALL_NAMES;
use self::snapshot::Snapshot;

type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The parts of a broker that know of copies.
pub struct Copies {
    node: Arc<Node>,
    archive: Arc<Archive>,
    keys: Arc<Keys>,
    /// The metadata as the last call has seen it. Locked to compare or replace it.
    snapshot: Mutex<Option<Arc<Snapshot>>>,
}

impl fmt::Debug for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Copies").finish_non_exhaustive()
    }
}

impl Copies {
    /// Connects the calls to `node`.
    pub fn start(node: &Arc<Node>, archive: &Arc<Archive>, keys: &Arc<Keys>) -> Arc<Self> {
        let (archive, keys) = (Arc::clone(archive), Arc::clone(keys));
        let copies = Arc::new(Self { node: Arc::clone(node), archive, keys, snapshot: Mutex::default() });
        node.feature_calls.add(&copies, broker_calls::table());
        copies
    }

    /// Returns the newest metadata. Older metadata could lack a mirror.
    async fn table(&self) -> Result<Arc<Snapshot>, Error> {
        self.node.control.caught_up().await?;
        Ok(self.local_table())
    }

    /// Returns the metadata that this broker has applied.
    fn local_table(&self) -> Arc<Snapshot> {
        let mut last = self.snapshot.lock();
        let present = last.take().filter(|last| self.node.table.with(|table| last.is_of(table)));
        let present = present.unwrap_or_else(|| Arc::new(Snapshot::of(self.node.table.with(MetadataTable::clone))));
        Arc::clone(last.insert(present))
    }

    /// Commits `command`. This broker must be the controller.
    async fn decide(&self, command: MirrorCommand) -> Result<(), Error> {
        self.node.control.command(MetadataCommand::Mirror(command)).await.map(drop)
    }
}

/// Returns the topic with the id `id`, if `caller` may do `operation` with it.
fn topic<'a>(table: &'a MetadataTable, caller: &Caller, operation: Operation, id: &[u8]) -> Result<&'a Topic, Error> {
    let id = parse_tp(id, 0)?.topic;
    let topic = table.topic(id).ok_or_else(|| unknown_topic(id))?;
    caller.check(operation, Resource::Topic(&topic.name))?;
    Ok(topic)
}

fn id_bytes(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}

fn unknown_topic(id: TopicId) -> Error {
    Error::new(ErrorCode::UnknownTopic, format!("there is no topic with id {id}; look it up again"))
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}
