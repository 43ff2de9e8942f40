//! Passes events to the state machines of the groups that use Kafka's classic protocol, and sends the responses to the
//! members. Writes each new generation of a group (the result of a rebalance) to the log.
//!
//! All groups in a partition of `__consumer_offsets` share one lock. The broker takes the lock to handle a group's
//! event. It keeps the lock until it has submitted the resulting generation to the log. Generations are therefore
//! stored in order.

use std::sync::Arc;
use std::time::Instant;

use flowstone_coordination::groups::classic::{ClassicGroup, Effects, JoinRequest, Joined, Refusal};
use flowstone_coordination::groups::commands::{FinishedGeneration, GroupCommand};
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::PartitionCommand;
use flowstone_protocol::{Error, ErrorCode};

use super::classic::{JoinSender, Machine, Machines, SyncSender, dissolve};
use super::led::LedGroups;
use super::sessions::not_coordinator;
use crate::coordinator_routing::submit_owned;
use crate::node::Node;

impl LedGroups {
    /// Returns whether the group has members that use Kafka's classic protocol, including members not yet written to
    /// the log.
    pub(super) fn has_classic_members(&self, group: &str) -> bool {
        self.classic.with(group, |machine| machine.is_some_and(|machine| machine.has_members())).unwrap_or(false)
    }

    /// Makes `machines` agree with the committed state of the group `name`, which may have changed its protocol. Returns
    /// whether the coordinator assigns the partitions of its members. It then has no state machine.
    fn align(&self, machines: &mut Machines, name: &Arc<str>) -> bool {
        let is_assigned_here = self.view.with(|table| {
            let Some(group) = table.group(name) else { return false };
            if group.has_classic_members() && !machines.contains_key(name) {
                let machine = ClassicGroup::restored(name, group, self.classic.rules, Instant::now());
                machines.insert(Arc::clone(name), machine);
                self.classic.has_groups.notify_one();
            }
            group.has_assigned_members()
        });
        if is_assigned_here {
            dissolve(machines, name);
        }
        is_assigned_here
    }

    /// Calls `handle` with the locked state machines, and with whether the coordinator assigns the partitions of the
    /// members of the group `name`. A conversion may be under way, so `handle` must leave the group's members,
    /// assignments and generation as they are.
    ///
    /// # Errors
    /// `NOT_COORDINATOR` if this broker no longer coordinates the group.
    pub(super) fn aligned<R>(
        &self,
        name: &Arc<str>,
        handle: impl FnOnce(&mut Machines, bool) -> R,
    ) -> Result<R, Error> {
        let mut machines = self.classic.machines.lock();
        let machines = machines.as_mut().ok_or_else(not_coordinator)?;
        let is_assigned_here = self.align(machines, name);
        Ok(handle(machines, is_assigned_here))
    }

    /// Like [`Self::aligned`], but first waits for the end of the group's conversion, so `handle` may change the group.
    pub(super) async fn between_conversions<R>(
        &self,
        name: &Arc<str>,
        handle: impl FnOnce(&mut Machines, bool) -> R,
    ) -> Result<R, Error> {
        loop {
            let converted = self.classic.has_converted.notified();
            {
                let mut machines = self.classic.machines.lock();
                let machines = machines.as_mut().ok_or_else(not_coordinator)?;
                if !self.classic.converting.lock().contains(name) {
                    let is_assigned_here = self.align(machines, name);
                    return Ok(handle(machines, is_assigned_here));
                }
            }
            converted.await;
        }
    }

    /// Passes a `JoinGroup` request to the group's state machine, and creates that if the group has none. Returns
    /// `false`, and does nothing, if the coordinator assigns the partitions of the group's members.
    pub(super) async fn classic_join(
        self: &Arc<Self>,
        node: &Arc<Node>,
        name: &Arc<str>,
        request: JoinRequest,
        waiting: JoinSender,
    ) -> Result<bool, Refusal> {
        let joined = self.between_conversions(name, |machines, is_assigned_here| {
            if is_assigned_here {
                return Ok(false);
            }
            if !machines.contains_key(name) {
                let (machine, groups_max) = self.view.with(|table| {
                    let rules = self.classic.rules;
                    let machine = match table.group(name) {
                        Some(group) => ClassicGroup::restored(name, group, rules, Instant::now()),
                        None => ClassicGroup::new(name, rules),
                    };
                    (machine, table.rules().groups_allowed())
                });
                if machines.len() >= groups_max {
                    return Err(Refusal::GroupFull);
                }
                machines.insert(Arc::clone(name), machine);
                self.classic.has_groups.notify_one();
            }
            let machine = machines.get_mut(name).unwrap_or_else(|| unreachable!("group `{name}` was inserted above"));
            machine.allow_members(self.view.with(|table| table.rules().members_allowed()));
            self.carry_out(node, machine.join(request, waiting, Instant::now()));
            Ok(true)
        });
        joined.await?
    }

    /// Runs the event handler `handle` on the state machine of the group `name`, which uses Kafka's classic protocol.
    /// Then sends the responses that `handle` returns, and stores the group's new generation, if there is one. Returns
    /// `None`, and does nothing, if the coordinator assigns the partitions of the group's members.
    ///
    /// # Errors
    /// `UnknownMember` if the group has no members.
    pub(super) async fn classic_event<R>(
        self: &Arc<Self>,
        node: &Arc<Node>,
        name: &Arc<str>,
        handle: impl FnOnce(&mut Machine) -> (R, Effects<JoinSender, SyncSender>),
    ) -> Result<Option<R>, Refusal> {
        let handled = self.between_conversions(name, |machines, is_assigned_here| {
            if is_assigned_here {
                return Ok(None);
            }
            let (result, effects) = handle(machines.get_mut(name).ok_or(Refusal::UnknownMember)?);
            self.carry_out(node, effects);
            Ok(Some(result))
        });
        handled.await?
    }

    /// Removes members whose session has expired, and ends rebalance phases that have timed out.
    pub(super) fn pass_classic_time(self: &Arc<Self>, node: &Arc<Node>, now: Instant) {
        let mut machines = self.classic.machines.lock();
        let Some(machines) = machines.as_mut() else { return };
        let converting = self.classic.converting.lock();
        machines.retain(|name, machine| {
            if converting.contains(name) {
                return true;
            }
            machine.drop_waiting(JoinSender::is_closed, SyncSender::is_closed, now);
            let effects = machine.pass_time(now);
            self.carry_out(node, effects);
            // A group that is not stored as empty yet would be restored with its former members.
            !machine.is_idle() || self.view.with(|table| table.group(name).is_some_and(Group::has_classic_members))
        });
    }

    /// Carries out the effects that a classic group's state machine has returned: sends the responses, and stores the
    /// new generation, if any. The caller must hold the lock on the state machines, so that generations are stored in
    /// order.
    fn carry_out(self: &Arc<Self>, node: &Arc<Node>, effects: Effects<JoinSender, SyncSender>) {
        let mut waiting = Vec::new();
        for (request, answer) in effects.joins {
            match answer {
                Ok(joined) if effects.store.is_some() => waiting.push((request, joined)),
                // An error means that the client is gone.
                answer => drop(request.send(answer)),
            }
        }
        for (request, answer) in effects.syncs {
            drop(request.send(answer));
        }
        if let Some(finished) = effects.store {
            self.store(node, finished, waiting);
        }
    }

    /// Writes a group's new generation to `__consumer_offsets` in the background. Afterwards answers the members'
    /// pending `JoinGroup` requests, which `waiting` lists.
    fn store(self: &Arc<Self>, node: &Arc<Node>, finished: FinishedGeneration, waiting: Vec<(JoinSender, Joined)>) {
        let (name, generation) = (Arc::clone(&finished.group), finished.generation.id);
        let command = PartitionCommand::Groups(GroupCommand::StoreGeneration(finished));
        // Submits the command at once. The task only waits for the result.
        let stored = submit_owned(Arc::clone(node), InternalTopic::Groups, Arc::clone(&self.partition), command);
        let (led, node) = (Arc::clone(self), Arc::clone(node));
        tokio::spawn(async move {
            let result = stored.await.map(|_| ());
            match &result {
                Ok(()) => drop(node.metrics.group_rebalances.inc()),
                Err(error) => tracing::debug!(%error, group = &*name, generation, "a generation could not be stored"),
            }
            let refusal = |error: Error| match error.code {
                // A member of another protocol has joined first.
                ErrorCode::InvalidGroup => Refusal::Rebalancing,
                _ => Refusal::Failed(error),
            };
            for (request, joined) in waiting {
                drop(request.send(result.clone().map(|()| joined).map_err(refusal)));
            }
            // An error means that the leadership has ended, or the group is gone.
            let told = |machine: &mut Machine| ((), machine.stored(generation, result, Instant::now()));
            drop(led.classic_event(&node, &name, told).await);
        });
    }
}
