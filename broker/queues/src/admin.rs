//! Creates, changes, describes and deletes queues.
//!
//! | module | job |
//! |---|---|
//! | `changes`, `seek`, `copy`, `deleted`, `describe`, `progress`, `jobs`, `retry` | the calls of the gRPC services |
//! | [`share`] | the same for Kafka's share groups |
//! | `controller` | checks a change, and has the controller commit it |
//! | `offsets` | asks the leaders for start offsets |
//! | `leader` | calls the leader of one partition |
//! | `partition_progress` | has a partition's leader read or replace a queue's exact progress |
//! | `gather`, `measure` | asks the leaders for a queue's state; a leader's answer |
//! | `watch`, `stalls`, `hold_notes` | keep the gauges and the notes in the cluster's health current |
//! | `warnings` | says how a new or changed queue will lose jobs |
//! | `calls` | what both ends of the calls between brokers share |
//!
//! The broker that receives a call checks the permissions. The brokers to which it passes the call check none.

mod calls;
mod changes;
mod controller;
mod copy;
mod deleted;
mod describe;
mod full_disk;
mod gather;
mod hold_notes;
mod jobs;
mod leader;
mod measure;
mod offsets;
mod partition_progress;
mod progress;
mod retry;
mod seek;
pub mod share;
mod stalls;
mod table_holds;
mod warnings;
mod watch;

use std::sync::Arc;

use futures::future::BoxFuture;

pub use self::changes::{alter, create, delete};
pub use self::copy::copy;
pub use self::deleted::{list_deleted, purge, undelete};
pub use self::describe::{describe, list};
pub use self::jobs::change_job;
pub use self::progress::progress;
pub use self::retry::retry_dead_letters;
pub use self::seek::seek;
use crate::Queues;
use crate::metrics::Collected;

/// What the administration keeps in a broker's memory.
#[derive(Debug, Default)]
pub(crate) struct Admin {
    timestamps: measure::Timestamps,
    stalls: stalls::Reports,
}

/// Connects the administration to the broker. Returns its task, which never ends.
pub(crate) fn start(queues: &Arc<Queues>) -> BoxFuture<'static, ()> {
    let node = &queues.node;
    let weak = Arc::downgrade(queues);
    node.metrics.watch(Collected(weak.clone()));
    node.health_notes.add(move |table| weak.upgrade().map(|it| it.admin.stalls.notes(table)).unwrap_or_default());
    let queues = Arc::clone(queues);
    Box::pin(async move {
        tokio::join!(watch::run(Arc::clone(&queues)), table_holds::run(&queues.node));
    })
}
