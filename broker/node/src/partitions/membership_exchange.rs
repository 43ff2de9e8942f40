//! State shared by the task that changes Raft group members and the task that sends heartbeats to the controller.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_protocol::{ReplicaId, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// State shared by two tasks. The task that changes Raft group members stores the progress of replica moves here, to be
/// sent to the controller by the heartbeat task.
#[derive(Debug, Default)]
pub struct MembershipExchange {
    /// Number of partitions led by this broker that lack an in-sync replica.
    pub(super) under_replicated: AtomicUsize,
    /// Number of partitions led by this broker that are being moved.
    pub(super) moving: AtomicUsize,
    /// Progress of each partition's replica move, waiting to be sent to the controller. The lock is never held across
    /// an `await`.
    progress: Mutex<HashMap<TopicPartition, Progress>>,
    /// Wakes the heartbeat task when a replica move has made progress.
    news: Notify,
}

/// Progress of a change to the replicas of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) may_remove: bool,
    pub(crate) removed: Vec<ReplicaId>,
    /// Replicas that the partition should have once its reassignment is complete.
    pub(crate) wanted: Vec<ReplicaId>,
}

impl MembershipExchange {
    pub(crate) fn under_replicated(&self) -> usize {
        self.under_replicated.load(Ordering::Relaxed)
    }

    pub(crate) fn moving(&self) -> usize {
        self.moving.load(Ordering::Relaxed)
    }

    /// Removes and returns the progress of replica moves, for the next heartbeat. If that heartbeat is lost, the
    /// periodic check of the Raft groups records the same progress again.
    pub(crate) fn take_progress(&self) -> Vec<(TopicPartition, Progress)> {
        self.progress.lock().drain().collect()
    }

    pub(crate) fn has_progress(&self) -> bool {
        !self.progress.lock().is_empty()
    }

    /// Waits until a replica move has made progress that must be sent to the controller.
    pub(crate) async fn has_news(&self) {
        self.news.notified().await;
    }

    pub(super) fn tell(&self, tp: TopicPartition, progress: Progress) {
        self.progress.lock().insert(tp, progress);
        self.news.notify_one();
    }
}
