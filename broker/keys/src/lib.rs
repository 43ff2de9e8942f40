//! The key index's part in a broker. It keeps an index of `flowstone_keys` for each open replica of an indexed topic,
//! and answers the calls of clients. [`Keys`] owns the state that all modules share.
//!
//! | module | job |
//! |---|---|
//! | `indexes` | starts and stops the indexes as replicas and settings change |
//! | `remote` | what an index needs from the archive and from other brokers |
//! | [`calls`], `appends` | reads and appends: permissions, checks, results |
//! | [`erasure`] | finding and erasing keys in any topic, and how far that has got |
//! | `placement` | whether a key has records in another partition than its own |
//! | [`inspect`] | the state of indexes, and their verification |
//! | `broker_calls` | the calls between brokers |
//! | `metrics` | counters and gauges |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod appends;
mod broker_calls;
pub mod calls;
pub mod erasure;
mod indexes;
pub mod inspect;
mod metrics;
mod placement;
mod remote;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use flowstone_archive::Env;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::config::topic::{KEY_INDEX, has_key_index};
use flowstone_coordination::metadata::table::Topic;
use flowstone_keys::{Budget, Index};
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition};
use flowstone_storage::{DataDir, Disk};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

pub use self::broker_calls::CALL_NAMES;
use self::metrics::{Counters, Gauges};

/// Number of indexes that are verified at the same time. Further verifications wait.
const VERIFICATIONS_MAX: usize = 2;

/// One broker's indexes.
pub struct Keys {
    node: Arc<Node>,
    /// Only the task of `indexes` changes the map. The lock is never held across an `await`.
    indexes: RwLock<HashMap<TopicPartition, Arc<Indexed>>>,
    budget: Arc<Budget>,
    counters: Counters,
    verifications: Semaphore,
    /// Searches for keys use at most half of the cores.
    searches: Semaphore,
    placements: placement::Placements,
}

/// An open replica and its index.
#[derive(Debug)]
struct Indexed {
    partition: Arc<OpenPartition>,
    index: Index,
    /// In a mirror topic: the last term in which this broker, as the leader, has caught up with the lost ranges.
    knows_losses_in: AtomicU64,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    /// Connects the indexes to `node`. Returns them with their task, which the caller spawns. When the broker stops,
    /// the task writes the entries that are only in memory, and ends.
    pub fn start(
        node: &Arc<Node>,
        data_dir: Arc<DataDir>,
        disk: Arc<dyn Disk>,
        env: Arc<dyn Env>,
    ) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let keys = Arc::new(Self {
            node: Arc::clone(node),
            indexes: RwLock::default(),
            budget: Budget::new(node.config.key_index.bytes, node.config.key_index.cache_bytes),
            counters: Counters::new(&node.metrics),
            verifications: Semaphore::new(VERIFICATIONS_MAX),
            searches: Semaphore::new(std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1))),
            placements: placement::Placements::default(),
        });
        node.feature_calls.add(&keys, broker_calls::table());
        node.metrics.watch(Gauges(Arc::downgrade(&keys)));
        let task = Box::pin(indexes::Indexes::new(Arc::clone(&keys), data_dir, disk, env).run());
        (keys, task)
    }

    fn indexed(&self, tp: TopicPartition) -> Option<Arc<Indexed>> {
        self.indexes.read().get(&tp).cloned()
    }

    fn all(&self) -> Vec<Arc<Indexed>> {
        self.indexes.read().values().cloned().collect()
    }

    /// Returns the index of `partition`.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if the topic has no index, `INDEX_NOT_READY` if the index has not been started yet.
    async fn index_of(&self, partition: &Arc<OpenPartition>) -> Result<Arc<Indexed>, Error> {
        if let Some(indexed) = self.indexed(partition.tp).filter(|it| Arc::ptr_eq(&it.partition, partition)) {
            return Ok(indexed);
        }
        self.check_indexed(partition.tp.topic).await?;
        Err(Error::new(ErrorCode::IndexNotReady, "the key index is being opened; try again in a moment"))
    }

    /// Returns the topic with this id, which may have been created a moment ago.
    async fn topic(&self, id: TopicId) -> Result<Arc<Topic>, Error> {
        let find = || self.node.table.with(|table| table.topic(id).cloned());
        if find().is_none() {
            self.node.control.caught_up_soon().await;
        }
        find().ok_or_else(|| {
            Error::new(ErrorCode::UnknownTopic, format!("there is no topic with id {id}; look it up again"))
        })
    }

    fn has_index(&self, topic: TopicId) -> bool {
        self.node.table.with(|table| table.topic(topic).is_some_and(|it| has_key_index(&it.overrides)))
    }

    async fn check_indexed(&self, topic: TopicId) -> Result<(), Error> {
        if !self.has_index(topic) {
            // The client may have turned the index on a moment ago, through another broker.
            self.node.control.caught_up_soon().await;
        }
        if self.has_index(topic) {
            return Ok(());
        }
        let message = format!("this topic has no key index; set `{KEY_INDEX}=true` with `flowstone topic alter`");
        Err(Error::new(ErrorCode::InvalidConfig, message))
    }
}
