//! One task on a worker: first its changelogs are followed, and if the worker owns it, it then runs.

use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Client, Cursor};
use tokio::time::Instant;

use super::board::{Post, TaskState, TaskStatus};
use super::lookups::{extents, newest_records};
use super::orders::Claims;
use crate::engine::{CacheBudget, Changelog, Code, Extent, InputStart, Ledger, OwnedRecord, Start, Task};
use crate::error::Result;
use crate::layout::{Layout, TaskId};
use crate::locked;
use crate::plan::tasks_topic;
use crate::timestamp::Timestamp;

const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(super) struct Slot {
    pub(super) id: TaskId,
    pub(super) claims: Claims,
    pub(super) phase: Phase,
}

pub(super) enum Phase {
    Following(Following),
    Running(Box<Running>),
}

pub(super) struct Following {
    pub(super) changelogs: Vec<Changelog>,
    /// The offset up to which each changelog can be read, once that is known.
    pub(super) stable_ends: Vec<Option<i64>>,
    /// When a broker has last told one of them.
    ends_at: Option<Instant>,
    /// Tells this phase's lookup from that of an earlier one.
    pub(super) serial: u64,
    pub(super) found: Option<Box<Found>>,
    /// Time that a standby has spent copying since its last rest.
    pub(super) worked: Duration,
    /// The end of a standby's rest, during which its changelogs are paused.
    pub(super) rests_until: Option<Instant>,
}

pub(super) struct Running {
    pub(super) task: Task,
    /// For each input: whether its broker has been told to send no more.
    pub(super) is_paused: Vec<bool>,
    /// For each input: the offset below which a shuffle's records have been deleted.
    pub(super) trimmed: Vec<i64>,
    /// When the brokers have last told the ends of the inputs.
    ends_at: Instant,
}

/// What an owner has looked up before it runs a task.
pub(super) struct Found {
    start: Start,
    at: Instant,
    /// The offset up to which each changelog must be read.
    ends: Vec<i64>,
    /// Index of a changelog that is shorter than its local copy.
    shortened: Option<usize>,
}

impl Following {
    pub(super) fn new(changelogs: Vec<Changelog>, serial: u64) -> Self {
        Self {
            stable_ends: vec![None; changelogs.len()],
            ends_at: None,
            changelogs,
            serial,
            found: None,
            worked: Duration::ZERO,
            rests_until: None,
        }
    }

    /// Returns the lookup of what the owner needs. It waits for brokers that are away.
    pub(super) fn look_up(
        &self,
        client: &Client,
        layout: &Layout,
        id: TaskId,
        claims: &Claims,
    ) -> impl Future<Output = Result<Found>> + use<> {
        let topics = self.changelogs.iter().map(|changelog| &*changelog.topic).chain(layout.input_topics(id.stage));
        let partitions: Vec<_> = topics.map(|topic| (topic.to_owned(), id.number)).collect();
        let copied: Vec<_> = self.changelogs.iter().map(|changelog| changelog.position().offset).collect();
        let groups: Vec<_> = claims.0.iter().map(|claim| *locked(&claim.position)).collect();
        let (client, tasks) = (client.clone(), tasks_topic(&layout.plan.name));
        async move {
            let (extents, records) = loop {
                match tokio::try_join!(extents(&client, &partitions, true), newest_records(&client, &tasks, id.number))
                {
                    Err(error) if error.is_retriable() => tokio::time::sleep(RETRY_AFTER).await,
                    found => break found?,
                }
            };
            let (changelogs, inputs) = extents.split_at(copied.len());
            let inputs = groups.into_iter().zip(inputs).map(|(group, &extent)| InputStart { group, extent }).collect();
            Ok(Found {
                start: Start { ledger: Ledger::of(records.iter().map(OwnedRecord::raw))?, inputs },
                at: Instant::now(),
                ends: changelogs.iter().map(|extent| extent.end).collect(),
                shortened: changelogs.iter().zip(&copied).position(|(extent, copied)| extent.end < *copied),
            })
        }
    }

    /// Returns whether the worker owns the task, and has all its state.
    pub(super) fn is_restored(&self) -> bool {
        let has_all =
            |found: &Found| self.changelogs.iter().zip(&found.ends).all(|(it, end)| it.position().offset >= *end);
        self.found.as_deref().is_some_and(has_all)
    }

    /// Starts a task that [is restored](Self::is_restored).
    pub(super) fn start(
        self,
        layout: &Arc<Layout>,
        code: &Arc<Code>,
        id: TaskId,
        budget: &Arc<CacheBudget>,
    ) -> Result<Running> {
        let Found { start, at, shortened, .. } = *self.found.expect("a task that is restored");
        if let Some(index) = shortened {
            return Err(self.changelogs[index].lost());
        }
        let task = Task::start(layout, code, id, self.changelogs, &start, budget, Timestamp::now().0)?;
        let trimmed = start.inputs.iter().map(|input| input.extent.start).collect();
        Ok(Running { task, is_paused: vec![false; start.inputs.len()], trimmed, ends_at: at })
    }
}

impl Slot {
    pub(super) fn running(&mut self) -> Option<&mut Running> {
        match &mut self.phase {
            Phase::Running(running) => Some(running),
            Phase::Following(_) => None,
        }
    }

    pub(super) fn task(&self) -> Option<&Task> {
        match &self.phase {
            Phase::Running(running) => Some(&running.task),
            Phase::Following(_) => None,
        }
    }

    /// Returns the topics that are read in this phase, each with the position that has been reached.
    pub(super) fn reads(&self, layout: &Layout) -> Vec<(String, Cursor)> {
        match &self.phase {
            Phase::Following(following) => {
                following.changelogs.iter().map(|it| (it.topic.clone(), it.position())).collect()
            }
            Phase::Running(running) => {
                let inputs = layout.input_topics(self.id.stage).zip(running.task.inputs());
                inputs.map(|(topic, input)| (topic.to_owned(), input.position())).collect()
            }
        }
    }

    /// Returns the index that a topic has in [`reads`](Self::reads).
    pub(super) fn index_of(&self, layout: &Layout, topic: &str) -> Option<usize> {
        match &self.phase {
            Phase::Following(following) => following.changelogs.iter().position(|changelog| changelog.topic == topic),
            Phase::Running(_) => layout.input_topics(self.id.stage).position(|input| input == topic),
        }
    }

    pub(super) fn know_extent(&mut self, index: usize, extent: Extent, asked_at: i64) {
        match &mut self.phase {
            Phase::Following(following) => {
                following.stable_ends[index] = following.stable_ends[index].max(Some(extent.stable_end));
                following.ends_at = Some(Instant::now());
            }
            Phase::Running(running) => {
                running.task.know_extent(index, extent, asked_at);
                running.ends_at = Instant::now();
            }
        }
    }

    pub(super) fn into_changelogs(self) -> Vec<Changelog> {
        match self.phase {
            Phase::Following(following) => following.changelogs,
            Phase::Running(running) => running.task.into_changelogs(),
        }
    }

    pub(super) fn post(&self, layout: &Layout) -> Post {
        let (state, changelogs, lag, ends_at) = match &self.phase {
            Phase::Following(Following { changelogs, stable_ends, ends_at, .. }) => {
                let lag = |(changelog, end): (&Changelog, &Option<i64>)| {
                    end.map(|end| u64::try_from(end - changelog.position().offset).unwrap_or(0))
                };
                let state = if self.claims.is_owner() { TaskState::Restoring } else { TaskState::Standby };
                (state, &changelogs[..], changelogs.iter().zip(stable_ends).map(lag).sum(), *ends_at)
            }
            Phase::Running(running) => {
                let lag = running.task.inputs().iter().map(|input| input.lag()).sum();
                (TaskState::Running, running.task.changelogs(), Some(lag), Some(running.ends_at))
            }
        };
        let status = TaskStatus {
            task: layout.task_name(self.id),
            state,
            lag,
            time: self.task().and_then(Task::time).map(Timestamp),
            state_bytes: changelogs.iter().map(|changelog| changelog.local().bytes()).sum(),
            late_records: self.task().map_or(0, Task::late),
        };
        Post { status, ends_at, stores: changelogs.iter().map(|it| (it.operator, it.local().clone())).collect() }
    }
}
