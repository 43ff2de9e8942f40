//! What the workers post about their tasks, for queries and for the group's coordinator.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::layout::{Layout, TaskId};
use crate::plan::OperatorId;
use crate::store::Store;
use crate::timestamp::Timestamp;

/// What a process does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskState {
    /// It owns the task, and reads its state from the changelogs.
    Restoring,
    /// It owns the task, and processes its records.
    Running,
    /// Another process owns the task. This one keeps a copy of its state.
    Standby,
}

/// One task of a process: the partitions of one number, of the topics that are read together.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskStatus {
    /// The topics and the number, such as `orders+payments/3`.
    pub task: String,
    /// What this process does with the task.
    pub state: TaskState,
    /// Offsets that are left to read: of the inputs while it runs, otherwise of the changelogs. `None` if not known yet.
    pub lag: Option<u64>,
    /// The earliest time of the inputs, if a step waits for that and each has shown one.
    pub time: Option<Timestamp>,
    /// About how much space the local state takes.
    pub state_bytes: u64,
    /// Records that came too late, since the app's first start.
    pub late_records: u64,
}

#[derive(Clone)]
pub(super) struct Post {
    pub(super) status: TaskStatus,
    /// When the brokers have last told the ends from which the lag comes.
    pub(super) ends_at: Option<Instant>,
    pub(super) stores: Vec<(OperatorId, Arc<dyn Store>)>,
}

/// The posts of one session. The lock is held only to change or copy them.
pub(super) struct Board {
    pub(super) layout: Arc<Layout>,
    /// The name of this process in its group.
    pub(super) instance: String,
    pub(super) posts: Mutex<BTreeMap<TaskId, Post>>,
}
