//! Background task of a group coordinator. It removes members that send no heartbeats, computes a new target assignment
//! when members or topics change, notifies members' sessions of changes, and removes expired offsets.
//!
//! One task runs for each partition of `__consumer_offsets` that this broker leads. Some of the task's state exists
//! only in memory: member liveness and readiness, open streams, and how long each topic has had no reader in a group.
//! This state is lost when the leadership ends. The next coordinator therefore restarts its timers: every member gets a
//! whole session timeout, and the offsets of every unread topic are kept for the whole retention time.

mod expiry;
mod stocks;
mod targets;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::access::AccessRules;
use flowstone_coordination::groups::commands::{GroupCommand, unknown_member};
use flowstone_coordination::groups::liveness::Verdict;
use flowstone_coordination::groups::pattern::Patterns;
use flowstone_coordination::groups::plan::concerns;
use flowstone_coordination::groups::unread::UnreadTopics;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::{MachineView, PartitionCommand, PartitionReply};
use flowstone_protocol::{Error, Offset, Term, TopicId, TopicPartition};
use futures::future::BoxFuture;
use tokio::task::{AbortHandle, JoinSet};

use super::classic::ClassicGroups;
use super::lag;
use super::led::LedGroups;
use super::sessions::{LiveMember, LiveMembers};
use crate::coordinator_routing::{led_here, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Interval at which a coordinator checks for members that have stopped sending heartbeats.
const TICK: Duration = Duration::from_millis(200);
/// Longest tolerated delay of the coordinator's periodic heartbeat check. After a longer delay, the coordinator assumes
/// that its own process was suspended and missed heartbeats. It then restarts the session timeouts of all group
/// members.
const STOOD_STILL: Duration = Duration::from_secs(2);
/// Interval between removals of expired offsets. If `group.offsets_retention` is shorter, that setting is used as the
/// interval.
const SWEEP_EVERY: Duration = Duration::from_secs(30);
/// Pause before the coordinator retries after a failure to catch up with the metadata, or to compute or store a group's
/// target assignment.
const AGAIN: Duration = Duration::from_millis(500);

/// Returns the error for a member that the coordinator removes from `group`. `is_silent` is true if the member sent no
/// heartbeats, and false if it kept revoked partitions for too long.
fn removal(group: &str, is_silent: bool) -> Error {
    let mut why = unknown_member(group);
    if !is_silent {
        why.message =
            "this member did not release its revoked partitions in time, and was removed from its group: release all \
             partitions and join again with member epoch 0"
                .to_owned();
    }
    why
}

/// The group coordinator's background task for one partition of `__consumer_offsets` that this broker leads, and the
/// Raft term of that leadership.
struct Following {
    term: Term,
    partition: Arc<OpenPartition>,
    task: AbortHandle,
}

/// Runs a [`Driver`] task for every partition of `__consumer_offsets` that this broker leads, until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = node.replicas.changes();
        // When this function ends, dropping the set stops its task.
        let mut lag = JoinSet::new();
        lag.spawn(lag::run(Arc::clone(&node)));
        let mut tasks = JoinSet::new();
        let mut following: HashMap<TopicPartition, Following> = HashMap::new();
        loop {
            changes.borrow_and_update();
            let led = led_here(&node, InternalTopic::Groups);
            let led: HashMap<_, _> = led.into_iter().map(|led| (led.0.tp, led)).collect();
            following.retain(|tp, known| {
                let stays = led.get(tp).is_some_and(|(partition, term)| {
                    *term == known.term && Arc::ptr_eq(partition, &known.partition) && !known.task.is_finished()
                });
                if !stays {
                    known.task.abort();
                }
                stays
            });
            for (tp, (partition, term)) in led {
                let MachineView::Groups(view) = &partition.view else { continue };
                following.entry(tp).or_insert_with(|| {
                    let led = Arc::new(LedGroups {
                        partition: Arc::clone(&partition),
                        term,
                        view: view.clone(),
                        members: LiveMembers::default(),
                        classic: ClassicGroups::new(&node.config.group),
                    });
                    let task = tasks.spawn(Driver::new(Arc::clone(&node), led).run());
                    Following { term, partition: Arc::clone(&partition), task }
                });
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                // Only removes the finished task. The next iteration starts a new one if this broker still leads the
                // partition.
                Some(_) = tasks.join_next() => {}
            }
        }
    })
}

/// Background task of the group coordinator for one partition of `__consumer_offsets`. It lasts for one term of this
/// broker's leadership of that partition.
struct Driver {
    node: Arc<Node>,
    led: Arc<LedGroups>,
    /// Consumer groups whose target assignment must be recomputed, each with the earliest time to do so.
    dirty: HashMap<Arc<str>, Instant>,
    /// For each recently assigned group, the earliest time at which its target assignment may be computed again.
    paused: HashMap<Arc<str>, Instant>,
    patterns: Patterns,
    unread: UnreadTopics,
    /// The removal of expired offsets, if one runs. It waits for other brokers, which must not hold up the groups.
    sweeping: JoinSet<()>,
    /// Deleted topics for which groups may still have committed offsets.
    deleted_topics: HashSet<TopicId>,
    /// Offset in this partition of `__consumer_offsets` up to which changes of consumer groups were handled.
    seen: Offset,
    /// Offset in the metadata log up to which changes of topics were handled.
    topics_seen: Offset,
    /// Copy of the access rules, kept to detect when they change. New rules can change which topics a group member's
    /// subscription pattern matches.
    rules_seen: Arc<AccessRules>,
}

impl Drop for Driver {
    fn drop(&mut self) {
        let tp = self.led.partition.tp;
        let mut led = self.node.groups.led.write();
        // The driver for a newer leadership of the partition may have registered already.
        if led.get(&tp).is_some_and(|current| Arc::ptr_eq(current, &self.led)) {
            led.remove(&tp);
        }
        drop(led);
        self.led.members.close();
        self.led.classic.close();
    }
}

impl Driver {
    fn new(node: Arc<Node>, led: Arc<LedGroups>) -> Self {
        Self {
            node,
            led,
            dirty: HashMap::new(),
            paused: HashMap::new(),
            patterns: Patterns::default(),
            unread: UnreadTopics::default(),
            sweeping: JoinSet::new(),
            deleted_topics: HashSet::new(),
            seen: Offset::new(-1),
            topics_seen: Offset::new(-1),
            rules_seen: Arc::default(),
        }
    }

    async fn run(mut self) {
        let mut changes = self.led.view.changes();
        let mut topics = self.node.table.changes();
        changes.borrow_and_update();
        self.begin();
        self.node.groups.led.write().insert(self.led.partition.tp, Arc::clone(&self.led));
        // The metadata must be up to date first: with old metadata, existing topics could look deleted.
        while let Err(error) = self.node.control.caught_up().await {
            tracing::debug!(%error, "a group coordinator is waiting for the metadata");
            // Classic groups need no metadata, so their rebalances continue.
            self.led.pass_classic_time(&self.node, Instant::now());
            tokio::time::sleep(AGAIN).await;
        }
        topics.borrow_and_update();
        self.topics_seen = self.node.table.with(MetadataTable::applied);
        self.rules_seen = self.node.table.with(|table| Arc::clone(table.access()));
        self.deleted_topics = self.unknown_topics().into_iter().collect();
        self.forget_deleted_topics().await;
        let sweep_every = self.node.config.group.offsets_retention.clamp(TICK, SWEEP_EVERY);
        let (mut swept, mut look_at) = (Instant::now(), beat::after(TICK).into_std());
        loop {
            self.look();
            self.assign_due().await;
            let started = Instant::now();
            let has_members = !self.led.members.lock().is_empty() || !self.led.classic.is_empty();
            let mut until = swept + sweep_every;
            if has_members {
                until = until.min(look_at);
            }
            until = self.dirty.values().fold(until, |until, due| until.min(*due));
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                changed = topics.changed() => {
                    if changed.is_err() { return }
                    self.rules_changed();
                    self.topics_changed().await;
                }
                () = self.led.classic.has_groups.notified() => {}
                () = self.led.members.has_reports.notified() => {}
                () = tokio::time::sleep_until(until.into()) => {}
            }
            let now = Instant::now();
            if now.saturating_duration_since(until.max(started)) > STOOD_STILL {
                tracing::warn!(
                    "this process was paused for a while: restarting the session timeouts of all group members"
                );
                for live in self.led.members.lock().values_mut() {
                    live.liveness.restart(now);
                }
                self.led.classic.restart_sessions(now);
            }
            if now >= look_at {
                self.led.pass_classic_time(&self.node, now);
                self.remove_silent(now).await;
                look_at = beat::after(TICK).into_std();
            }
            if now >= swept + sweep_every {
                self.forget_deleted_topics().await;
                self.begin_sweep();
                swept = Instant::now();
            }
        }
    }

    /// Starts a new session timeout for every member, and schedules a new target assignment for every group.
    fn begin(&mut self) {
        let now = Instant::now();
        let mut members = self.led.members.lock();
        self.led.view.with(|table| {
            for (name, group) in table.groups().filter(|(_, group)| group.has_assigned_members()) {
                self.dirty.insert(Arc::clone(name), now);
                for (id, member) in &group.members {
                    let mut live = LiveMember::new(now);
                    live.liveness.asked(&member.revoking, now);
                    members.insert((Arc::clone(name), Arc::clone(id)), live);
                }
            }
            self.seen = flowstone_coordination::coordinator::StateMachine::applied(table);
        });
        drop(members);
        self.led.classic.restore(&self.led.view, now);
    }

    /// Handles changes of groups since the last call: notifies members' sessions, and schedules a new target assignment
    /// for changed groups and for those with new reports.
    fn look(&mut self) {
        let now = Instant::now();
        let mut members = self.led.members.lock();
        let (dirty, paused, unread) = (&mut self.dirty, &self.paused, &mut self.unread);
        for name in self.led.members.reported.lock().drain() {
            let due = paused.get(&name).copied().unwrap_or(now);
            dirty.entry(name).or_insert(due);
        }
        let mut classic = HashSet::new();
        self.seen = self.led.view.with(|table| {
            for (name, member) in table.changed_since(self.seen) {
                let Some(group) = table.group(name) else { continue };
                if group.classic.is_some() {
                    classic.insert(Arc::clone(name));
                    continue;
                }
                if (group.assigned_epoch != group.epoch && !group.members.is_empty()) || group.is_due_to_revert() {
                    let due = paused.get(name).copied().unwrap_or(now);
                    dirty.entry(Arc::clone(name)).or_insert(due);
                }
                let Some((id, member)) = member.and_then(|id| Some((id, group.members.get(id)?))) else { continue };
                unread.read_by(name, member);
                let who = (Arc::clone(name), Arc::clone(id));
                let live = members.entry(who).or_insert_with(|| LiveMember::new(now));
                live.liveness.asked(&member.revoking, now);
                if let Some(session) = &live.session {
                    session.wake.notify_one();
                }
            }
            flowstone_coordination::coordinator::StateMachine::applied(table)
        });
        drop(members);
        for name in &classic {
            // A group that has become classic again needs its state machine, or its members would never time out.
            drop(self.led.aligned(name, |_, _| ()));
            self.update_unread(name, now);
        }
    }

    fn submit(&self, command: GroupCommand) -> impl Future<Output = Result<PartitionReply, Error>> + use<'_> {
        let command = PartitionCommand::Groups(command);
        submit(&self.node, InternalTopic::Groups, &self.led.partition, command)
    }

    /// Removes members that sent no heartbeat during their session timeout, or that kept a revoked partition for too
    /// long.
    async fn remove_silent(&mut self, now: Instant) {
        let (mut silent, mut gone) = (Vec::new(), Vec::new());
        {
            let members = self.led.members.lock();
            self.led.view.with(|table| {
                for ((name, id), live) in &*members {
                    // The state machine of a classic group has its own timeouts.
                    let group = table.group(name).filter(|group| group.classic.is_none());
                    let member = group.and_then(|group| group.members.get(id));
                    let Some(member) = member else {
                        gone.push((Arc::clone(name), Arc::clone(id)));
                        continue;
                    };
                    let verdict = live.liveness.verdict(member, now);
                    if verdict != Verdict::Stays {
                        silent.push((Arc::clone(name), Arc::clone(id), verdict == Verdict::IsSilent));
                    }
                }
            });
        }
        for (name, id) in gone {
            self.led.remove_member(&name, &id, unknown_member(&name));
        }
        let removals = silent.iter().map(|(name, id, is_silent)| {
            let why = if *is_silent { "silent" } else { "did not release revoked partitions" };
            tracing::info!(group = &**name, member = &**id, why, "removing a member from its group");
            self.led.set_removal_reason(name, id, Some(removal(name, *is_silent)));
            self.submit(GroupCommand::Remove { group: Arc::clone(name), member: Arc::clone(id) })
        });
        let removed = futures::future::join_all(removals).await;
        for ((name, id, is_silent), removed) in silent.iter().zip(removed) {
            match removed {
                Ok(_) => {
                    self.node.metrics.group_members_removed.inc();
                    self.led.remove_member(name, id, removal(name, *is_silent));
                }
                Err(error) => {
                    self.led.set_removal_reason(name, id, None);
                    tracing::debug!(%error, "cannot remove a group member; retrying");
                }
            }
        }
    }

    /// If the access rules have changed, schedules a new target assignment for each group in which a member subscribes
    /// by topic pattern. A pattern matches only the topics that the member may read.
    fn rules_changed(&mut self) {
        let rules = self.node.table.with(|table| Arc::clone(table.access()));
        if Arc::ptr_eq(&rules, &self.rules_seen) {
            return;
        }
        self.rules_seen = rules;
        let (now, dirty) = (Instant::now(), &mut self.dirty);
        self.led.view.with(|table| {
            for (name, group) in table.groups() {
                if group.members.values().any(|member| !member.pattern.is_empty()) {
                    dirty.entry(Arc::clone(name)).or_insert(now);
                }
            }
        });
    }

    /// Handles topics that were created, deleted or given more partitions.
    async fn topics_changed(&mut self) {
        if self.node.table.with(MetadataTable::applied) < self.topics_seen {
            // The metadata was recovered with data loss, so all topics must be handled again.
            self.topics_seen = Offset::new(-1);
        }
        let (applied, changed, deleted) = self.node.table.with(|table| {
            let changed: Vec<_> = table.changed_since(self.topics_seen).cloned().collect();
            (table.applied(), changed, table.deleted_since(self.topics_seen))
        });
        self.topics_seen = applied;
        let deleted: HashSet<TopicId> = match deleted {
            Some(deleted) => deleted.into_iter().collect(),
            // The table no longer has all deletions since then.
            None => self.unknown_topics().into_iter().collect(),
        };
        if changed.is_empty() && deleted.is_empty() {
            return;
        }
        let now = Instant::now();
        let (patterns, dirty) = (&mut self.patterns, &mut self.dirty);
        self.led.view.with(|table| {
            for (name, group) in table.groups() {
                if concerns(group, &changed, &deleted, patterns) {
                    dirty.entry(Arc::clone(name)).or_insert(now);
                }
            }
        });
        self.deleted_topics.extend(deleted);
        self.forget_deleted_topics().await;
    }
}
