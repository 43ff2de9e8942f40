//! Simulates coordinators of consumer groups: the requests of members, and periodic work. All decisions are made by the
//! real broker code, not by the simulator.

use std::time::Duration;

use crate::coordination::{Command, GroupUpkeep, GroupsView, Joining};
use flowstone_protocol::{Error, Offset, Term, TopicPartition, TransactionNumber};

use super::transactions::{ADD_MAX, Purpose};
use crate::World;
use crate::broker::local::View;
use crate::broker::outbox::{Answer, Commanded, Out};
use crate::clients::members::GROUP;
use crate::errors::nobody_there;
use crate::messages::{Ask, Committing, Errand};
use crate::names::{Kind, broker_id};

/// State of a simulated broker as group coordinator: the term in which it became the coordinator, and the coordinator's
/// in-memory state. `None` if the broker is not the coordinator.
pub(crate) type Grouping = Option<(Term, GroupUpkeep)>;

impl Committing {
    pub(crate) fn command(&self, number: Option<TransactionNumber>) -> Command {
        let member = self.member.as_ref().map(|(member, epoch)| (member.as_str(), *epoch));
        let owner = self.transaction.as_ref().map(|&(_, (producer, epoch), _)| (producer, epoch, number));
        Command::commit_offsets(&self.group, member, &[(self.tp, self.offset)], owner)
    }
}

impl World {
    /// Returns the committed state of consumer groups on this broker. `None` if the broker has no replica of the
    /// coordinator's partition.
    pub(crate) fn groups_view(&self, broker: usize) -> Option<GroupsView> {
        let tp = self.groups[self.group_with(Kind::Groups)?].tp;
        match &self.brokers[broker].running.as_ref()?.replicas.get(&tp)?.view {
            View::Groups(view) => Some(view.clone()),
            _ => None,
        }
    }

    /// Handles a client's request to the consumer group coordinator, when the request arrives at a simulated broker.
    pub(crate) fn on_group_ask(&mut self, broker: usize, operation: u64, tp: TopicPartition, ask: &Ask) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        let Some(running) = &mut it.running else { return };
        if let (Some((_, upkeep)), Ask::Join(Joining { member, .. }) | Ask::Report { member, .. }) =
            (&mut running.grouping, ask)
        {
            upkeep.heard(GROUP, member, now);
        }
        let it = &self.brokers[broker];
        let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) else { return };
        let asked = running.outbox.reply(move |result| Out::Asked { operation, result });
        match ask {
            Ask::Join(joining) => handle.command(Command::join(joining), asked),
            Ask::Leave { member, keep_place } => handle.command(Command::leave(GROUP, member, *keep_place), asked),
            Ask::Report { member, epoch, owned } => {
                let command = Command::report(GROUP, member, *epoch, owned.clone());
                let member = member.clone();
                let reply = running.outbox.reply(move |result| Out::Reported { operation, member, result });
                handle.command(command, reply);
            }
            Ask::Fetch { tp: of } => {
                let of = *of;
                let reply = running.outbox.reply(move |result| Out::Confirmed { operation, of, result });
                handle.read_index(reply);
            }
            Ask::Commit(committing) => match &committing.transaction {
                None => handle.command(committing.command(None), asked),
                Some((id, owner, version)) => {
                    // The coordinator's partition must first be added to the transaction, so that it receives the
                    // transaction's marker.
                    let errand = Errand::Add {
                        id: id.clone(),
                        owner: *owner,
                        tp,
                        group: Some(committing.group.clone()),
                        version: *version,
                    };
                    let until = self.now + ADD_MAX;
                    let purpose = Purpose::Commit { operation, tp, committing: committing.clone(), until };
                    self.errand(broker, errand, purpose, Duration::ZERO);
                }
            },
            Ask::Expire => handle.command(Command::expire_offsets(), asked),
            Ask::Init { .. }
            | Ask::InitOnce { .. }
            | Ask::Add { .. }
            | Ask::End { .. }
            | Ask::Abort { .. }
            | Ask::Release { .. } => {
                unreachable!("{ask:?} is not a request for a group coordinator")
            }
        }
    }

    /// Commits a consumer offset within a transaction. Called after the group coordinator's `__consumer_offsets`
    /// partition was added to that transaction.
    pub(crate) fn commit_added(
        &mut self,
        broker: usize,
        operation: u64,
        tp: TopicPartition,
        committing: &Committing,
        number: Option<TransactionNumber>,
    ) {
        let it = &self.brokers[broker];
        let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) else {
            return self.answer(broker, operation, Answer::Asked(Err(nobody_there())));
        };
        handle
            .command(committing.command(number), running.outbox.reply(move |result| Out::Asked { operation, result }));
    }

    /// Answers the heartbeat of a group member with the member's assignment. Returns an error to the member if this
    /// broker is no longer the coordinator.
    pub(crate) fn on_reported(&mut self, broker: usize, operation: u64, member: &str, result: Commanded) {
        let led = self.group_with(Kind::Groups).and_then(|group| self.brokers[broker].handle(self.groups[group].tp));
        let status = led.map(|handle| handle.status()).filter(|status| status.is_ready());
        let result = result.and_then(|answer| answer).and(status.ok_or_else(nobody_there));
        let view = result.map(|status| Some((status.term, self.groups_view(broker)?.member(GROUP, member)?)));
        self.coordinate_groups(broker);
        self.answer(broker, operation, Answer::Member(view));
    }

    /// Answers a request for a committed offset, after a majority has confirmed that this broker is still the
    /// coordinator.
    pub(crate) fn on_confirmed(
        &mut self,
        broker: usize,
        operation: u64,
        of: TopicPartition,
        result: Result<Offset, Error>,
    ) {
        let view = self.groups_view(broker).ok_or_else(nobody_there);
        let offset = result.and(view).map(|view| view.offset(GROUP, of));
        self.answer(broker, operation, Answer::Offset(offset));
    }

    /// Does the periodic work of the coordinator of consumer groups, if this broker is the coordinator.
    pub(crate) fn coordinate_groups(&mut self, broker: usize) {
        let Some(group) = self.group_with(Kind::Groups) else { return };
        let tp = self.groups[group].tp;
        let expires = self.random.one_in(20);
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        let Some(running) = &mut it.running else { return };
        let led = running.replicas.get(&tp).and_then(|local| {
            let handle = local.handle.as_ref()?;
            let status = handle.status();
            let View::Groups(view) = &local.view else { return None };
            status.is_ready().then_some((handle, view, status.term))
        });
        let (Some((handle, view, term)), Some(metadata)) = (led, &running.view) else {
            running.grouping = None;
            return;
        };
        let upkeep = match &mut running.grouping {
            Some((since, upkeep)) if *since == term => upkeep,
            other => &mut other.insert((term, GroupUpkeep::new(view, now))).1,
        };
        let mut commands = upkeep.due(view, metadata, now);
        for command in &commands {
            self.trace
                .note(self.now, "duty", &[broker as u64], || format!("broker {}: {command:?}", broker_id(broker)));
        }
        if expires {
            commands.push(Command::expire_offsets());
        }
        for command in commands {
            handle.command(command, running.outbox.reply(|result| Out::Commanded { result }));
        }
    }
}
