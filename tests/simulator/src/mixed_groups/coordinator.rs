//! The coordinator of the mixed group: the real state machine of a classic group, and the real commands. They are
//! connected as in `broker/node/src/groups`. The targets come from the periodic work in `group_coordinators`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_coordination::groups::classic::mixed::{must_rejoin, sender};
use flowstone_coordination::groups::classic::{
    ClassicGroup, ClassicRules, Effects, JoinRequest, Joined, Refusal, Sender, SyncRequest, Synced,
};
use flowstone_coordination::groups::commands::conversion::{Conversion, ConvertedMember, Reversion};
use flowstone_coordination::groups::commands::mixed::{ClassicJoin, JoinEnd};
use flowstone_coordination::groups::commands::{GroupCommand, GroupReply, Join};
use flowstone_coordination::groups::state::{Group, Member};
use flowstone_protocol::{Error, Term, TopicPartition};
use futures::channel::oneshot;

use super::{GROUP, TIMEOUT_MS, decode, encode};
use crate::broker::host::Host;
use crate::broker::local::View;
use crate::coordination::{Command, GroupsView, MemberView};
use crate::counts::Counts;
use crate::errors::nobody_there;
use crate::names::Kind;

const RULES: ClassicRules = ClassicRules { initial_delay: Duration::ZERO, members_max: 1_000 };

type Held<T> = oneshot::Sender<Result<T, Refusal>>;
type Machine = ClassicGroup<Held<Joined>, Held<Synced>>;

/// The coordinator of each term. One that has crashed or was deposed is never used again.
#[derive(Default)]
pub(super) struct Coordinators(RefCell<BTreeMap<Term, Rc<Coordinator>>>);

pub(super) struct Coordinator {
    pub(super) term: Term,
    host: Host,
    view: GroupsView,
    /// `None` while the coordinator assigns the partitions.
    machine: RefCell<Option<Machine>>,
    is_converting: Cell<bool>,
}

/// Returns the term in which the broker coordinates the group.
fn term_of(host: &Host) -> Result<Term, Error> {
    let status = host.process.handle(Kind::Groups.first())?.status();
    if status.is_ready() { Ok(status.term) } else { Err(nobody_there()) }
}

fn topics() -> Vec<String> {
    vec![Kind::Records.topic().to_owned()]
}

impl Coordinators {
    /// Returns the coordinator on `host`, once it can take a request.
    pub(super) async fn on(&self, host: Host) -> Result<Rc<Coordinator>, Error> {
        let term = term_of(&host)?;
        let view = host.process.replicas.lock().get(&Kind::Groups.first()).map(|local| local.view.clone());
        let Some(View::Groups(view)) = view else { return Err(nobody_there()) };
        let begin = || {
            let new = Coordinator { term, host, view, machine: RefCell::new(None), is_converting: Cell::new(false) };
            match new.group() {
                Some(group) if group.has_classic_members() => new.count(|counts| &mut counts.mixed_classic_failovers),
                Some(group) if group.members.values().any(|member| member.is_classic()) => {
                    new.count(|counts| &mut counts.mixed_failovers);
                }
                _ => {}
            }
            Rc::new(new)
        };
        let coordinator = Rc::clone(self.0.borrow_mut().entry(term).or_insert_with(begin));
        coordinator.align().await?;
        Ok(coordinator)
    }
}

impl Coordinator {
    fn group(&self) -> Option<Arc<Group>> {
        self.view.0.with(|table| table.shared_group(GROUP))
    }

    fn now(&self) -> Instant {
        self.host.process.clock.now()
    }

    fn count(&self, counter: fn(&mut Counts) -> &mut u64) {
        self.host.process.tell(move |world| *counter(&mut world.counts) += 1);
    }

    /// Passes an event to the state machine; `None` if the coordinator assigns the partitions.
    fn classic<T>(&self, event: impl FnOnce(&mut Machine) -> T) -> Option<T> {
        self.machine.borrow_mut().as_mut().map(event)
    }

    fn check_term(&self) -> Result<(), Error> {
        if term_of(&self.host)? == self.term { Ok(()) } else { Err(nobody_there()) }
    }

    async fn submit(&self, command: GroupCommand) -> Result<GroupReply, Error> {
        self.check_term()?;
        Ok(self.host.process.submit(Kind::Groups.first(), Command::groups(command)).await?.of_groups())
    }

    /// Waits for the end of a conversion. Then gives the group a state machine if it is classic, and none otherwise.
    async fn align(&self) -> Result<(), Error> {
        while self.is_converting.get() {
            self.host.process.idle(1, 20).await;
        }
        self.check_term()?;
        match self.group() {
            Some(group) if group.has_assigned_members() => self.dissolve(),
            group => {
                self.machine.borrow_mut().get_or_insert_with(|| match group {
                    Some(group) => Machine::restored(&GROUP.into(), &group, RULES, self.now()),
                    None => Machine::new(&GROUP.into(), RULES),
                });
            }
        }
        Ok(())
    }

    fn dissolve(&self) {
        let Some(effects) = self.machine.take().map(Machine::dissolve) else { return };
        effects.joins.into_iter().for_each(|(held, answer)| drop(held.send(answer)));
        effects.syncs.into_iter().for_each(|(held, answer)| drop(held.send(answer)));
    }

    /// Sends the state machine's answers, and stores its generation. Successful joins wait for that.
    async fn carry_out(&self, mut effects: Effects<Held<Joined>, Held<Synced>>) -> Result<(), Error> {
        loop {
            let Effects { joins, syncs, store } = effects;
            let (waiting, due): (Vec<_>, Vec<_>) = joins.into_iter().partition(|it| store.is_some() && it.1.is_ok());
            due.into_iter().for_each(|(held, answer)| drop(held.send(answer)));
            syncs.into_iter().for_each(|(held, answer)| drop(held.send(answer)));
            let Some(finished) = store else { return Ok(()) };
            let generation = finished.generation.id;
            let stored = self.submit(GroupCommand::StoreGeneration(finished)).await.map(drop);
            if stored.is_ok() {
                self.count(|counts| &mut counts.mixed_generations);
            }
            for (held, answer) in waiting {
                drop(held.send(stored.clone().map_err(Refusal::Failed).and(answer)));
            }
            self.align().await?;
            effects = self.classic(|machine| machine.stored(generation, stored, self.now())).unwrap_or_default();
        }
    }

    /// Handles `JoinGroup`.
    pub(super) async fn join(&self, request: JoinRequest) -> Result<Joined, Refusal> {
        let (held, answer) = oneshot::channel();
        let Some(effects) = self.classic(|machine| machine.join(request.clone(), held, self.now())) else {
            return self.join_mixed(request).await;
        };
        self.carry_out(effects).await?;
        answer.await.unwrap_or(Err(Refusal::Rebalancing))
    }

    async fn join_mixed(&self, request: JoinRequest) -> Result<Joined, Refusal> {
        let (is_new, claimed) = (request.member.is_empty(), decode(&request.protocols[0].metadata));
        let (id, protocol) = (if is_new { request.new_id } else { request.member }, request.protocols[0].name.clone());
        let member = Member {
            instance: request.instance,
            topics: topics(),
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
            classic_protocols: request.protocols,
            ..Member::default()
        };
        let join = ClassicJoin { group: GROUP.into(), id: Arc::clone(&id), is_new, member, claimed: claimed.clone() };
        let GroupReply::Joined { epoch, .. } = self.submit(GroupCommand::JoinClassic(Box::new(join))).await? else {
            return Err(Refusal::Rebalancing);
        };
        self.count(|counts| &mut counts.mixed_joins);
        // New targets may be stored meanwhile.
        self.host.process.idle(0, 300).await;
        if self.group().is_some_and(|group| group.members.get(&id).is_some_and(|member| must_rejoin(&group, member))) {
            let end = JoinEnd { group: GROUP.into(), id: Arc::clone(&id), epoch, claimed };
            self.submit(GroupCommand::EndClassicJoin(end)).await?;
            self.count(|counts| &mut counts.mixed_join_ends);
        }
        Ok(Joined {
            generation: epoch,
            protocol_type: request.protocol_type,
            protocol,
            leader: Arc::default(),
            member: id,
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    /// Handles `SyncGroup`, and returns the member's assignment.
    pub(super) async fn sync(&self, request: SyncRequest) -> Result<Bytes, Refusal> {
        let (held, answer) = oneshot::channel();
        let Some(effects) = self.classic(|machine| machine.sync(request.clone(), held, self.now())) else {
            let from = Sender { member: &request.member, instance: &request.instance, generation: request.generation };
            return sender(self.group().as_deref(), from).map(|(_, member)| encode(&member.owned));
        };
        self.carry_out(effects).await?;
        answer.await.unwrap_or(Err(Refusal::Rebalancing)).map(|synced| synced.assignment)
    }

    /// Handles `Heartbeat`.
    pub(super) fn heartbeat(&self, from: Sender<'_>) -> Result<(), Refusal> {
        let answer = self.classic(|machine| machine.heartbeat(from.member, from.instance, from.generation, self.now()));
        answer.unwrap_or_else(|| {
            let is_behind = sender(self.group().as_deref(), from).map(|(group, member)| must_rejoin(group, member))?;
            if is_behind { Err(Refusal::Rebalancing) } else { Ok(()) }
        })
    }

    /// Adds a member that needs the coordinator to assign its partitions. That converts a classic group.
    pub(super) async fn admit(&self, join: Join, polls: bool) -> Result<(), Error> {
        let classic = self.classic(|machine| machine.members_to_convert()).unwrap_or_default();
        if classic.is_empty() {
            let command = if polls { GroupCommand::JoinPolling(join) } else { GroupCommand::Join(join) };
            return self.submit(command).await.map(drop);
        }
        let members = classic.into_iter().map(|(id, member)| ConvertedMember {
            id,
            assigned: decode(&member.assignment),
            claimed: decode(&member.metadata),
            member: Member { topics: topics(), ..member },
        });
        let conversion = Conversion { join, polls, members: members.collect() };
        self.is_converting.set(true);
        let decided = self.submit(GroupCommand::Convert(Box::new(conversion))).await;
        self.is_converting.set(false);
        decided?;
        self.dissolve();
        self.count(|counts| &mut counts.mixed_conversions);
        Ok(())
    }

    /// Handles the heartbeat of a member that is not classic.
    pub(super) async fn report(&self, id: &str, epoch: i32, owned: Vec<TopicPartition>) -> Result<MemberView, Refusal> {
        self.host.process.submit(Kind::Groups.first(), Command::report(GROUP, id, epoch, owned)).await?;
        self.view.member(GROUP, id).ok_or(Refusal::UnknownMember)
    }

    /// Removes the members that are gone, and makes the group classic again if that is due.
    pub(super) async fn tend(&self, is_gone: impl Fn(&str) -> bool) -> Result<(), Error> {
        let left = self.classic(|machine| {
            let members = machine.members();
            machine.leave(members.iter().filter(|(id, _)| is_gone(id)).map(|(id, _)| (&**id, "")), self.now())
        });
        if let Some((_, effects)) = left {
            return self.carry_out(effects).await;
        }
        let Some(group) = self.group() else { return Ok(()) };
        for member in group.members.keys().filter(|id| is_gone(id)) {
            self.submit(GroupCommand::Remove { group: GROUP.into(), member: Arc::clone(member) }).await?;
        }
        let Some(group) = self.group().filter(|group| group.is_due_to_revert()) else { return Ok(()) };
        let reversion = Reversion::of(&GROUP.into(), &group, |_, held| encode(held));
        // The group may change meanwhile.
        self.host.process.idle(0, 50).await;
        self.submit(GroupCommand::Revert(reversion)).await?;
        if self.group().is_some_and(|group| group.has_classic_members()) {
            self.count(|counts| &mut counts.mixed_reversions);
        }
        Ok(())
    }
}
