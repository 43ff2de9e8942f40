//! Computes the target assignment of consumer groups: which partitions each member is to own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::groups::commands::GroupCommand;
use flowstone_coordination::groups::commands::conversion::Reversion;
use flowstone_coordination::groups::plan::{Plan, wanted_topic};

use super::{AGAIN, Driver};
use crate::groups::consumer_protocol::assignment;

/// Determines the pause between two computations of a group's assignment: the pause is this value times the number of
/// members. Members that join during the pause share one rebalance.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(200);
/// After a computation that moved no partition, the pause is this many times as long as the computation. So members
/// that report their readiness all the time do not keep a core busy.
const PAUSE_PER_COMPUTATION: u32 = 10;
/// Longest pause after a computation that moved no partition.
const IDLE_PAUSE_MAX: Duration = Duration::from_millis(200);

impl Driver {
    /// Computes and submits a new target partition assignment for each consumer group whose scheduled rebalance time
    /// has come.
    pub(super) async fn assign_due(&mut self) {
        let now = Instant::now();
        self.paused.retain(|_, until| *until > now);
        let due: Vec<Arc<str>> =
            self.dirty.iter().filter(|(_, due)| **due <= now).map(|(name, _)| Arc::clone(name)).collect();
        for name in due {
            self.dirty.remove(&name);
            if self.revert(&name).await {
                continue;
            }
            let started = Instant::now();
            let Some((Plan { install, copies }, members)) = self.plan(&name).await else { continue };
            let Some(install) = install else {
                self.led.set_copies(&name, copies);
                let pause = (started.elapsed() * PAUSE_PER_COMPUTATION).min(IDLE_PAUSE_MAX);
                self.paused.insert(name, Instant::now() + pause);
                continue;
            };
            let command = GroupCommand::Install(install);
            match self.submit(command).await {
                Ok(_) => {
                    self.led.set_copies(&name, copies);
                    self.node.metrics.group_rebalances.inc();
                    self.paused.insert(name, Instant::now() + PAUSE_PER_MEMBER * members as u32);
                }
                Err(error) => {
                    tracing::debug!(%error, group = &*name, "cannot store a group's target assignment; retrying");
                    self.dirty.insert(name, Instant::now() + AGAIN);
                }
            }
        }
    }

    /// Makes the group classic again if it has only classic members left, and returns whether it has. If the group
    /// changes meanwhile, nothing is stored, and that change schedules the next attempt.
    async fn revert(&mut self, name: &Arc<str>) -> bool {
        let group = self.led.view.with(|table| table.shared_group(name)).filter(|group| group.is_due_to_revert());
        let Some(group) = group else { return false };
        let reversion = Reversion::of(name, &group, |member, held| assignment(&self.node, member, held));
        drop(group);
        let reverted = self.submit(GroupCommand::Revert(reversion)).await;
        match reverted {
            Ok(_) => tracing::info!(group = &**name, "a group has only classic members left"),
            Err(error) => {
                tracing::debug!(%error, group = &**name, "cannot make a group classic again; retrying");
                self.dirty.insert(Arc::clone(name), Instant::now() + AGAIN);
            }
        }
        true
    }

    /// Computes which partitions each member of a consumer group should own. Returns the plan and the number of
    /// members, or `None` if the group is empty or the computation failed.
    async fn plan(&mut self, name: &Arc<str>) -> Option<(Plan, usize)> {
        let wanting = self.led.assignment_input(name)?;
        let members = wanting.member_count();
        if members == 0 {
            return None;
        }
        let patterns = &mut self.patterns;
        let (topics, rules) = self.node.table.with(|table| {
            let topics = wanting.topics(table, patterns);
            let has_racks = wanting.has_racks();
            let topics: Vec<_> = topics.iter().map(|topic| wanted_topic(topic, has_racks, table)).collect();
            (topics, Arc::clone(table.access()))
        });
        // On a blocking thread, because the computation takes long for very many partitions.
        let mut patterns = std::mem::take(&mut self.patterns);
        let planned = tokio::task::spawn_blocking(move || {
            let plan = wanting.plan(&topics, &mut patterns, &rules);
            (plan, patterns)
        });
        match planned.await {
            Ok((plan, patterns)) => {
                self.patterns = patterns;
                Some((plan, members))
            }
            Err(error) => {
                tracing::error!(%error, group = &**name, "cannot compute a group's target assignment; retrying");
                self.dirty.insert(Arc::clone(name), Instant::now() + AGAIN);
                None
            }
        }
    }
}
