//! Holds the state machines of the groups that use Kafka's classic protocol, with their pending `JoinGroup` and
//! `SyncGroup` requests.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_config::GroupConfig;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::groups::classic::{ClassicGroup, ClassicRules, Joined, Refusal, Synced};
use flowstone_coordination::groups::state::GroupTable;
use flowstone_protocol::Error;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::sessions::not_coordinator;

/// Sends the response to a pending `JoinGroup` request.
pub(super) type JoinSender = oneshot::Sender<Result<Joined, Refusal>>;
pub(super) type SyncSender = oneshot::Sender<Result<Synced, Refusal>>;

pub(super) type Machine = ClassicGroup<JoinSender, SyncSender>;
pub(super) type Machines = HashMap<Arc<str>, Machine>;

/// Ends the state machine of the group `name`, if it has one, and tells its waiting members to join again.
pub(super) fn dissolve(machines: &mut Machines, name: &str) {
    let Some(effects) = machines.remove(name).map(Machine::dissolve) else { return };
    // An error means that the client is gone.
    effects.joins.into_iter().for_each(|(request, answer)| drop(request.send(answer)));
    effects.syncs.into_iter().for_each(|(request, answer)| drop(request.send(answer)));
}

/// The classic groups in one partition of `__consumer_offsets`. Valid for a single Raft term in which this broker leads
/// the partition.
#[derive(Debug)]
pub(crate) struct ClassicGroups {
    /// State machine of each classic consumer group, keyed by group name. `None` once this broker stops leading the
    /// groups' partition of `__consumer_offsets`. Never locked across an `await`.
    pub(super) machines: Mutex<Option<Machines>>,
    /// Groups whose conversion was submitted and is not decided yet. Their members and generations must not change.
    /// Locked only while `machines` is.
    pub(super) converting: Mutex<HashSet<Arc<str>>>,
    /// Notified when a group leaves `converting`.
    pub(super) has_converted: Notify,
    /// Notified when the first group with Kafka's classic protocol appears, so that a background task starts checking
    /// the timeouts of such groups.
    pub(super) has_groups: Notify,
    pub(super) rules: ClassicRules,
}

impl ClassicGroups {
    pub(super) fn new(config: &GroupConfig) -> Self {
        let rules = ClassicRules { initial_delay: config.initial_delay, members_max: config.members };
        Self {
            machines: Mutex::new(Some(HashMap::new())),
            converting: Mutex::default(),
            has_converted: Notify::new(),
            has_groups: Notify::new(),
            rules,
        }
    }

    /// Lets the requests continue that have waited for the conversion of the group `name`. If it has failed, the group
    /// goes on as a classic one.
    pub(super) fn end_conversion(&self, name: &str, has_succeeded: bool) {
        let mut machines = self.machines.lock();
        if let Some(machines) = machines.as_mut().filter(|_| has_succeeded) {
            dissolve(machines, name);
        }
        self.converting.lock().remove(name);
        self.has_converted.notify_waiters();
    }

    /// Rebuilds the state machine of each group that has members using Kafka's classic protocol. `view` is the group
    /// coordinator's committed state.
    pub(super) fn restore(&self, view: &Published<GroupTable>, now: Instant) {
        let mut machines = self.machines.lock();
        let Some(machines) = machines.as_mut() else { return };
        view.with(|table| {
            for (name, group) in table.groups().filter(|(_, group)| group.has_classic_members()) {
                machines.insert(Arc::clone(name), ClassicGroup::restored(name, group, self.rules, now));
            }
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.machines.lock().as_ref().is_none_or(HashMap::is_empty)
    }

    /// Fails all pending requests of these classic consumer groups, and refuses new ones. Called when this broker stops
    /// being the groups' coordinator.
    pub(super) fn close(&self) {
        // Dropping the machines drops the senders, which the waiting requests notice.
        *self.machines.lock() = None;
        self.has_converted.notify_waiters();
    }

    /// Drops the state machine of a deleted group, so that a new group of that name begins with generation 1.
    pub(super) fn forget_if_idle(&self, group: &str) {
        if let Some(machines) = self.machines.lock().as_mut()
            && machines.get(group).is_some_and(Machine::is_idle)
        {
            machines.remove(group);
        }
    }

    /// Restarts all session timeouts after this process was suspended.
    pub(super) fn restart_sessions(&self, now: Instant) {
        if let Some(machines) = self.machines.lock().as_mut() {
            machines.values_mut().for_each(|machine| machine.restart_sessions(now));
        }
    }

    /// Calls `handle` with the group's state machine, or with `None` if there is none. The state machine is locked
    /// during the call, so the group cannot begin a new generation.
    ///
    /// # Errors
    /// `NOT_COORDINATOR` if this broker no longer coordinates the group.
    pub(super) fn with<R>(&self, group: &str, handle: impl FnOnce(Option<&mut Machine>) -> R) -> Result<R, Error> {
        Ok(handle(self.machines.lock().as_mut().ok_or_else(not_coordinator)?.get_mut(group)))
    }

    /// Calls `visit` with the name and the state machine of each classic group.
    pub(super) fn for_each(&self, mut visit: impl FnMut(&Arc<str>, &Machine)) {
        self.machines.lock().iter().flatten().for_each(|(name, machine)| visit(name, machine));
    }
}
