//! Passes events to the state machines of the groups that use Kafka's classic protocol, and sends the responses to the
//! members. Writes each new generation of a group (the result of a rebalance) to the log.
//!
//! All groups in a partition of `__consumer_offsets` share one lock. The broker takes the lock to handle a group's
//! event. It keeps the lock until it has submitted the resulting generation to the log. Generations are therefore
//! stored in order.

use std::sync::Arc;
use std::time::Instant;

use flowstone_coordination::groups::classic::{ClassicGroup, Effects, Joined, Refusal};
use flowstone_coordination::groups::commands::{FinishedGeneration, GroupCommand};
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::PartitionCommand;

use super::classic::{JoinSender, Machine, SyncSender};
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

    /// Handles a `JoinGroup` request: runs the closure `handle` on the group's state machine. Creates the state machine
    /// if the group has none.
    ///
    /// # Errors
    /// `NoCommonProtocol` if the group already has members that do not use the classic protocol.
    pub(super) fn classic_join<R>(
        self: &Arc<Self>,
        node: &Arc<Node>,
        name: &Arc<str>,
        handle: impl FnOnce(&mut Machine) -> (R, Effects<JoinSender, SyncSender>),
    ) -> Result<R, Refusal> {
        let mut machines = self.classic.machines.lock();
        let machines = machines.as_mut().ok_or_else(|| Refusal::Failed(not_coordinator()))?;
        let has_others = |group: &Group| group.classic.is_none() && !group.members.is_empty();
        if self.view.with(|table| table.group(name).is_some_and(has_others)) {
            return Err(Refusal::NoCommonProtocol);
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
        let (result, effects) = handle(machine);
        self.carry_out(node, effects);
        Ok(result)
    }

    /// Runs the event handler `handle` on the state machine of the group `name`, which uses Kafka's classic protocol.
    /// Then sends the responses that `handle` returns, and stores the group's new generation, if there is one.
    ///
    /// # Errors
    /// `UnknownMember` if the group has no classic members.
    pub(super) fn classic_event<R>(
        self: &Arc<Self>,
        node: &Arc<Node>,
        name: &str,
        handle: impl FnOnce(&mut Machine) -> (R, Effects<JoinSender, SyncSender>),
    ) -> Result<R, Refusal> {
        let mut machines = self.classic.machines.lock();
        let machines = machines.as_mut().ok_or_else(|| Refusal::Failed(not_coordinator()))?;
        let machine = machines.get_mut(name).ok_or(Refusal::UnknownMember)?;
        let (result, effects) = handle(machine);
        self.carry_out(node, effects);
        Ok(result)
    }

    /// Removes members whose session has expired, and ends rebalance phases that have timed out.
    pub(super) fn pass_classic_time(self: &Arc<Self>, node: &Arc<Node>, now: Instant) {
        let mut machines = self.classic.machines.lock();
        let Some(machines) = machines.as_mut() else { return };
        machines.retain(|name, machine| {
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
            for (request, joined) in waiting {
                drop(request.send(result.clone().map(|()| joined).map_err(Refusal::Failed)));
            }
            // An error means that the leadership has ended, or the group is gone.
            drop(led.classic_event(&node, &name, |machine| ((), machine.stored(generation, result, Instant::now()))));
        });
    }
}
