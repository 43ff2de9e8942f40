//! Who uses a topic: stores this broker's figures in `__usage`, and answers the calls of `flowstone.v1.Usage`.
//!
//! | module | job |
//! |---|---|
//! | [`topics`], [`spaces`], [`racks`], [`connections`] | answer the calls of clients |
//! | `survey` | asks all brokers and the leader of `__usage`, and says what is missing |
//! | `recorder` | ends a period each hour and at a stop, and has it stored |
//! | `stored` | appends to `__usage` and reads it, on its leader |
//! | `metrics` | the bytes of each space |
//! | `rack_metrics` | the bytes by the other side's rack |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod broker_calls;
pub mod connections;
mod metrics;
mod rack_metrics;
pub mod racks;
mod recorder;
pub mod spaces;
mod stored;
mod survey;
pub mod topics;

use std::fmt;
use std::sync::Arc;

use flowstone_broker_node::node::Node;
use flowstone_protocol::Error;
use flowstone_usage::Ending;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

pub use self::broker_calls::CALL_NAMES;
use self::recorder::Recorder;

type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The parts of a broker that know who uses its topics.
pub struct TopicUsage {
    node: Arc<Node>,
    recorder: Recorder,
    /// Lets one question at a time read `__usage`, so that questions take at most one core.
    scans: Semaphore,
}

impl fmt::Debug for TopicUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicUsage").finish_non_exhaustive()
    }
}

impl TopicUsage {
    /// Connects the calls to `node`. Returns the task too, which ends by itself when the broker has stopped serving.
    pub fn start(node: &Arc<Node>) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let usage = Arc::new(Self { node: Arc::clone(node), recorder: Recorder::new(node), scans: Semaphore::new(1) });
        node.feature_calls.add(&usage, broker_calls::table());
        metrics::watch(node);
        rack_metrics::watch(node);
        let own = Arc::clone(&usage);
        (usage, Box::pin(async move { own.recorder.run().await }))
    }

    /// Ends the period, and stores it. Creates `__usage` if it does not exist.
    pub fn store_now(&self) -> Answer<'_, ()> {
        self.recorder.close(Ending::Continued);
        Box::pin(self.recorder.store())
    }
}
