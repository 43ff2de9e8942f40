//! State machine of one consumer group that uses Kafka's classic rebalance protocol (`JoinGroup` and `SyncGroup`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode};

use super::members::{Member, Members, protocol_bytes};
use super::{Effects, JoinRequest, Joined, JoinedMember, Protocol, Refusal, Sender, SyncRequest, Synced};
use crate::coordinator::COMMAND_BYTES_MAX;
use crate::groups::commands::FinishedGeneration;
use crate::groups::state::{Generation, Group, Member as StoredMember};

/// Size limit and initial rebalance delay for groups that use Kafka's classic protocol, from this broker's
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassicRules {
    /// How long an empty group waits for more members after its first one has joined.
    pub initial_delay: Duration,
    /// Maximum number of members of one group.
    pub members_max: usize,
}

/// Rebalance phase of a consumer group that uses Kafka's classic protocol (`JoinGroup` and `SyncGroup`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The members have their assignments, or the group is empty.
    Stable,
    /// The group waits for `JoinGroup` requests (Kafka's `PreparingRebalance`).
    Joining,
    /// The members have joined and wait for their assignments.
    Syncing,
}

/// Rebalance phase of a classic consumer group. Unlike [`Phase`], it includes each phase's data, such as a deadline.
#[derive(Debug)]
enum RoundState {
    Stable,
    Joining {
        /// Deadline of the join phase. After it, the rebalance continues without the members that have not rejoined.
        until: Instant,
        first: Option<FirstRound>,
    },
    Syncing {
        /// Whether the partition assignments that the group leader sent are being written to the coordinator's log.
        is_storing: bool,
    },
}

/// Initial rebalance of a previously empty group. It always waits for its deadline, so that consumers that start
/// together join the same generation.
#[derive(Clone, Copy, Debug)]
struct FirstRound {
    /// Time by which the first rebalance of a previously empty group must end. Joining members extend the rebalance,
    /// but not beyond this time.
    ends: Instant,
    /// Whether a member has joined since the rebalance deadline was last extended.
    has_grown: bool,
}

/// Kind of member that a join request comes from.
enum JoiningMember {
    /// A new member, with the member id that it gets.
    New(Arc<str>),
    /// A new member that must first learn its member id. The coordinator sends it the enclosed id in a
    /// `MEMBER_ID_REQUIRED` response, and the member must repeat `JoinGroup` with that id.
    Promised(Arc<str>),
    /// A member that is already in the group, with its member id.
    Known(Arc<str>),
    /// A restarted static member. Its new member id `id` replaces the old one, `before`.
    Successor { before: Arc<str>, id: Arc<str> },
}

/// State machine of one classic group. `J` identifies a pending `JoinGroup` request, and `S` a pending `SyncGroup`.
#[derive(Debug)]
pub struct ClassicGroup<J, S> {
    name: Arc<str>,
    rules: ClassicRules,
    state: RoundState,
    generation: i32,
    next_generation: i32,
    /// The generation that each member knows, from the group's return to the classic protocol until its next
    /// generation. Each member had an epoch of its own, and would drop its partitions uncommitted if that were refused.
    epochs: BTreeMap<Arc<str>, i32>,
    protocol_type: String,
    /// Name of the assignment protocol, such as `range`, chosen for the current generation; empty if the group has no
    /// members.
    protocol: String,
    leader: Option<Arc<str>>,
    members: Members<J, S>,
    /// Pending member ids (sent with `MEMBER_ID_REQUIRED`), and the deadline for joining with each.
    promised: BTreeMap<Arc<str>, Instant>,
    /// Deadline for `SyncGroup` in the current generation. Members that miss it are removed.
    sync_until: Option<Instant>,
    /// Whether writing the stable group's state to the coordinator's log has failed, and must be retried.
    is_unsaved: bool,
    effects: Effects<J, S>,
}

impl<J, S> ClassicGroup<J, S> {
    /// Returns a group without members.
    pub fn new(name: &Arc<str>, rules: ClassicRules) -> Self {
        Self {
            name: Arc::clone(name),
            rules,
            state: RoundState::Stable,
            generation: 0,
            next_generation: 1,
            epochs: BTreeMap::new(),
            protocol_type: String::new(),
            protocol: String::new(),
            leader: None,
            members: Members::default(),
            promised: BTreeMap::new(),
            sync_until: None,
            is_unsaved: false,
            effects: Effects::default(),
        }
    }

    /// Returns a group as it was last stored. Every member gets a full session timeout. A group that has just returned
    /// to the classic protocol begins a round, because no leader has assigned its partitions yet.
    pub fn restored(name: &Arc<str>, stored: &Group, rules: ClassicRules, now: Instant) -> Self {
        let mut group = Self::new(name, rules);
        let Some(generation) = &stored.classic else { return group };
        group.generation = generation.id;
        // The previous coordinator may have sent the next generation to the stored members, and not finished it.
        group.next_generation = generation.id.saturating_add(if stored.members.is_empty() { 1 } else { 2 });
        group.protocol_type.clone_from(&generation.protocol_type);
        group.protocol.clone_from(&generation.protocol);
        group.leader = stored.members.contains_key(&generation.leader).then(|| Arc::clone(&generation.leader));
        for (id, stored) in &stored.members {
            let protocol = Protocol { name: generation.protocol.clone(), metadata: stored.metadata.clone() };
            let mut member = Member::new(now, vec![protocol]);
            member.instance.clone_from(&stored.instance);
            member.client_id.clone_from(&stored.client_id);
            member.host.clone_from(&stored.host);
            member.session_timeout = stored.session_timeout();
            member.rebalance_timeout = stored.rebalance_timeout();
            member.assignment = stored.assignment.clone();
            group.members.insert(id, member);
            if stored.epoch > 0 {
                group.epochs.insert(Arc::clone(id), stored.epoch);
            }
        }
        if !group.epochs.is_empty() {
            group.begin_round(None, now);
        }
        group
    }

    /// Ends the state machine, because the coordinator assigns the group's partitions from now on. Tells the members
    /// that wait for an answer to join again.
    pub fn dissolve(mut self) -> Effects<J, S> {
        for id in self.members.ids(|_| true) {
            self.remove(&id, &Refusal::Rebalancing);
        }
        self.take_effects()
    }

    pub fn phase(&self) -> Phase {
        match self.state {
            RoundState::Stable => Phase::Stable,
            RoundState::Joining { .. } => Phase::Joining,
            RoundState::Syncing { .. } => Phase::Syncing,
        }
    }

    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    pub fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Changes the limit on members. Those above a lower limit stay.
    pub fn allow_members(&mut self, members_max: usize) {
        self.rules.members_max = members_max;
    }

    /// Returns whether the group is empty and stable, with no pending member ids or unsaved changes.
    pub fn is_idle(&self) -> bool {
        self.members.is_empty()
            && self.promised.is_empty()
            && !self.is_unsaved
            && matches!(self.state, RoundState::Stable)
    }

    /// Handles a `JoinGroup` request. The response may have to wait for the rebalance, so it appears in the `Effects`
    /// of this call or of a later call.
    ///
    /// `waiting` identifies the request for the caller, and is returned together with the response.
    pub fn join(&mut self, request: JoinRequest, waiting: J, now: Instant) -> Effects<J, S> {
        match self.place(&request) {
            Err(refusal) => self.effects.joins.push((waiting, Err(refusal))),
            Ok(JoiningMember::Promised(id)) => {
                self.promised.insert(Arc::clone(&id), now + request.session_timeout);
                self.effects.joins.push((waiting, Err(Refusal::NeedsId(id))));
            }
            Ok(JoiningMember::New(id)) => self.add(&id, request, waiting, now),
            Ok(JoiningMember::Known(id)) => self.join_again(&id, request, waiting, now),
            Ok(JoiningMember::Successor { before, id }) => self.succeed(&before, &id, request, waiting, now),
        }
        self.take_effects()
    }

    /// Handles a `SyncGroup` request. The response may have to wait until the group's leader has sent the assignments.
    /// So it appears in the `Effects` of this call or of a later call.
    ///
    /// `waiting` is the caller's handle for the request. It is returned together with the response.
    pub fn sync(&mut self, request: SyncRequest, waiting: S, now: Instant) -> Effects<J, S> {
        if let Err(refusal) = self.check_sync(&request) {
            self.effects.syncs.push((waiting, Err(refusal)));
            return self.take_effects();
        }
        let Some(member) = self.members.get_mut(&request.member) else { return self.take_effects() };
        member.must_sync = false;
        member.heard = now;
        match &mut self.state {
            RoundState::Syncing { is_storing } => {
                if let Some(earlier) = member.sync.replace(waiting) {
                    self.effects.syncs.push((earlier, Err(Refusal::Rebalancing)));
                }
                if self.leader.as_ref() == Some(&request.member) && !*is_storing {
                    *is_storing = true;
                    let mut assignments: BTreeMap<Arc<str>, Bytes> = request.assignments.into_iter().collect();
                    for (id, member) in self.members.iter_mut() {
                        member.assignment = assignments.remove(id).unwrap_or_default();
                    }
                    self.store();
                }
            }
            _ => {
                let synced = self.synced(&request.member);
                self.effects.syncs.push((waiting, Ok(synced)));
            }
        }
        self.take_effects()
    }

    /// Handles a member's `Heartbeat` request, which restarts the member's session timeout.
    ///
    /// # Errors
    /// `Rebalancing` if the member has to join again. Other errors if the member is unknown or fenced, or is in another
    /// generation.
    pub fn heartbeat(&mut self, member: &str, instance: &str, generation: i32, now: Instant) -> Result<(), Refusal> {
        self.check_member(member, instance)?;
        if generation != self.generation_of(member) {
            return Err(Refusal::OtherGeneration);
        }
        if let Some(member) = self.members.get_mut(member) {
            member.heard = now;
        }
        match self.state {
            RoundState::Joining { .. } => Err(Refusal::Rebalancing),
            RoundState::Stable | RoundState::Syncing { .. } => Ok(()),
        }
    }

    /// Checks whether a member may commit offsets now. A commit outside of a transaction counts as a heartbeat.
    ///
    /// Members may commit during the join phase of a rebalance, because they save their positions before they give up
    /// their partitions.
    ///
    /// # Errors
    /// `Rebalancing` while the members wait for their assignments. A transactional commit never gets this error,
    /// because producers cannot handle it. Other errors if the member is unknown or fenced, or is in another
    /// generation.
    pub fn admit_commit(&mut self, sender: Sender<'_>, in_transaction: bool, now: Instant) -> Result<(), Refusal> {
        self.check_member(sender.member, sender.instance)?;
        if sender.generation != self.generation_of(sender.member) {
            return Err(Refusal::OtherGeneration);
        }
        if in_transaction {
            return Ok(());
        }
        if matches!(self.state, RoundState::Syncing { .. }) {
            return Err(Refusal::Rebalancing);
        }
        if let Some(member) = self.members.get_mut(sender.member) {
            member.heard = now;
        }
        Ok(())
    }

    /// Handles a `LeaveGroup` request. `leaving` lists (member id, instance id) pairs, in which one of the two may be
    /// empty. Returns one result per pair.
    pub fn leave<'a>(
        &mut self,
        leaving: impl IntoIterator<Item = (&'a str, &'a str)>,
        now: Instant,
    ) -> (Vec<Result<(), Refusal>>, Effects<J, S>) {
        let count = self.members.len();
        let results = leaving.into_iter().map(|(id, instance)| {
            if self.promised.remove(id).is_some() {
                return Ok(());
            }
            let known = if id.is_empty() { self.members.instance(instance).cloned() } else { None };
            let id = known.as_deref().unwrap_or(id);
            self.check_member(id, instance)?;
            self.remove(id, &Refusal::UnknownMember);
            Ok(())
        });
        let results = results.collect();
        if self.members.len() < count {
            self.members_left(now);
        }
        self.complete_if_joined(now);
        (results, self.take_effects())
    }

    /// Handles the result of writing the group's state for `generation` to the coordinator's log.
    pub fn stored(&mut self, generation: i32, result: Result<(), Error>, now: Instant) -> Effects<J, S> {
        match (&self.state, result) {
            _ if generation != self.generation => {}
            (RoundState::Syncing { .. }, Ok(())) => {
                self.state = RoundState::Stable;
                for id in self.members.ids(|member| member.sync.is_some()) {
                    let synced = self.synced(&id);
                    let Some(member) = self.members.get_mut(&id) else { continue };
                    member.heard = now;
                    self.effects.syncs.extend(member.sync.take().map(|sync| (sync, Ok(synced))));
                }
            }
            (RoundState::Syncing { .. }, Err(error)) => {
                let is_mixed = error.code == ErrorCode::InvalidGroup;
                let why = if is_mixed { Refusal::NoCommonProtocol } else { Refusal::Failed(error) };
                self.refuse_syncs(&why, now);
                self.begin_round(None, now);
            }
            // The next call of `pass_time` tries again.
            (RoundState::Stable, Err(_)) => self.is_unsaved = true,
            _ => {}
        }
        self.take_effects()
    }

    /// Removes members that have timed out, and ends the join phase if its deadline has passed. Call it periodically.
    pub fn pass_time(&mut self, now: Instant) -> Effects<J, S> {
        self.promised.retain(|_, until| *until > now);
        let is_late = self.sync_until.is_some_and(|until| until <= now);
        if is_late {
            self.sync_until = None;
        }
        let gone = self.members.ids(|member| member.is_silent(now) || (is_late && member.must_sync));
        for id in &gone {
            tracing::info!(group = &*self.name, member = &**id, "removing a group member that timed out");
            self.remove(id, &Refusal::UnknownMember);
        }
        if !gone.is_empty() {
            self.members_left(now);
        }
        if let RoundState::Joining { until, first } = &mut self.state
            && *until <= now
        {
            match first {
                Some(round) if round.has_grown && now < round.ends => {
                    round.has_grown = false;
                    *until = now + self.rules.initial_delay.min(round.ends - now);
                }
                _ => self.complete_round(now),
            }
        }
        self.complete_if_joined(now);
        if self.is_unsaved && matches!(self.state, RoundState::Stable) {
            self.store();
        }
        self.take_effects()
    }

    /// Drops the pending `JoinGroup` and `SyncGroup` requests of disconnected clients, and restarts those members'
    /// session timeouts. `is_join_gone` and `is_sync_gone` return whether a request's client has disconnected.
    pub fn drop_waiting(&mut self, is_join_gone: impl Fn(&J) -> bool, is_sync_gone: impl Fn(&S) -> bool, now: Instant) {
        self.members.drop_joins(is_join_gone, now);
        for (_, member) in self.members.iter_mut() {
            if member.sync.take_if(|sync| is_sync_gone(sync)).is_some() {
                member.heard = now;
            }
        }
    }

    /// Restarts all session timeouts after this process was suspended, because it may have missed messages.
    pub fn restart_sessions(&mut self, now: Instant) {
        self.members.iter_mut().for_each(|(_, member)| member.heard = now);
    }

    fn generation_of(&self, member: &str) -> i32 {
        self.epochs.get(member).copied().unwrap_or(self.generation)
    }

    fn take_effects(&mut self) -> Effects<J, S> {
        std::mem::take(&mut self.effects)
    }

    /// Checks that the member `id` is in the group. If the request has an instance id (`instance` is not empty), also
    /// checks that this instance id still belongs to that member.
    fn check_member(&self, id: &str, instance: &str) -> Result<(), Refusal> {
        if !instance.is_empty() {
            let known = self.members.instance(instance).ok_or(Refusal::UnknownMember)?;
            if **known != *id {
                return Err(Refusal::FencedInstance);
            }
        }
        self.members.get(id).map(|_| ()).ok_or(Refusal::UnknownMember)
    }

    fn check_sync(&self, request: &SyncRequest) -> Result<(), Refusal> {
        self.check_member(&request.member, &request.instance)?;
        let differs = |asked: &Option<String>, current: &String| asked.as_ref().is_some_and(|asked| asked != current);
        if request.generation != self.generation_of(&request.member) {
            return Err(Refusal::OtherGeneration);
        }
        if differs(&request.protocol_type, &self.protocol_type) || differs(&request.protocol, &self.protocol) {
            return Err(Refusal::NoCommonProtocol);
        }
        if matches!(self.state, RoundState::Joining { .. }) {
            return Err(Refusal::Rebalancing);
        }
        Ok(())
    }

    /// Classifies a joining member as a new member, a known member, or the replacement of a static member.
    fn place(&self, request: &JoinRequest) -> Result<JoiningMember, Refusal> {
        let new_id = || Arc::clone(&request.new_id);
        let place = if !request.member.is_empty() {
            let id = Arc::clone(&request.member);
            if self.promised.contains_key(&id) {
                JoiningMember::New(id)
            } else {
                // As in Kafka, a member that could not join anyway is not told to try again under a new id.
                let is_foreign = self.has_members() && !self.fits(request, None);
                let checked = self.check_member(&id, &request.instance);
                checked.map_err(|refusal| if is_foreign { Refusal::NoCommonProtocol } else { refusal })?;
                JoiningMember::Known(id)
            }
        } else if let Some(before) = self.members.instance(&request.instance) {
            JoiningMember::Successor { before: Arc::clone(before), id: new_id() }
        } else if request.needs_id && request.instance.is_empty() {
            JoiningMember::Promised(new_id())
        } else {
            JoiningMember::New(new_id())
        };
        let before = match &place {
            JoiningMember::Known(id) | JoiningMember::Successor { before: id, .. } => Some(&**id),
            JoiningMember::New(_) | JoiningMember::Promised(_) => None,
        };
        let others = self.members.len() - usize::from(before.is_some());
        let fits = self.fits(request, before);
        if request.protocol_type.is_empty() || request.protocols.is_empty() || (others > 0 && !fits) {
            return Err(Refusal::NoCommonProtocol);
        }
        let is_counted = before.is_some() || self.promised.contains_key(&request.member);
        let is_full = !is_counted && self.members.len() + self.promised.len() >= self.rules.members_max;
        let replaced =
            before.and_then(|id| self.members.get(id)).map_or(0, |member| protocol_bytes(member.protocols()));
        let bytes = self.members.protocol_bytes() - replaced + protocol_bytes(&request.protocols);
        if is_full || bytes > COMMAND_BYTES_MAX {
            return Err(Refusal::GroupFull);
        }
        Ok(place)
    }

    /// Returns whether a joining member has a protocol in common with all members other than `except`.
    fn fits(&self, request: &JoinRequest, except: Option<&str>) -> bool {
        request.protocol_type == self.protocol_type && self.members.have_common(&request.protocols, except)
    }

    /// Adds a member to the group, or replaces the member with the same id. `waiting` is the handle of the member's
    /// unanswered `JoinGroup` request, if any.
    fn put(&mut self, id: &Arc<str>, request: JoinRequest, waiting: Option<J>, now: Instant) {
        let mut member = Member::new(now, request.protocols);
        member.instance = request.instance;
        member.client_id = request.client_id;
        member.host = request.host;
        member.session_timeout = request.session_timeout;
        member.rebalance_timeout = request.rebalance_timeout;
        if let Some((before, join)) = self.members.remove(id) {
            member.assignment = before.assignment;
            // The client sent its request again.
            self.effects.joins.extend(join.map(|join| (join, Err(Refusal::Rebalancing))));
            self.effects.syncs.extend(before.sync.map(|sync| (sync, Err(Refusal::Rebalancing))));
        }
        self.members.insert(id, member);
        self.members.set_join(id, waiting);
        self.protocol_type = request.protocol_type;
    }

    fn add(&mut self, id: &Arc<str>, request: JoinRequest, waiting: J, now: Instant) {
        self.promised.remove(id);
        let was_empty = self.members.is_empty();
        self.put(id, request, Some(waiting), now);
        self.leader.get_or_insert_with(|| Arc::clone(id));
        match &mut self.state {
            RoundState::Joining { first, .. } => {
                if let Some(round) = first {
                    round.has_grown = true;
                }
            }
            RoundState::Stable if was_empty => {
                let ends = now + self.members.rebalance_timeout();
                self.begin_round(Some(FirstRound { ends, has_grown: false }), now);
            }
            _ => self.begin_round(None, now),
        }
        self.complete_if_joined(now);
    }

    /// Handles `JoinGroup` from an existing member.
    ///
    /// - If the group is in the join phase, the member joins the running rebalance.
    /// - Otherwise, a rebalance starts if the member's protocols have changed. It also starts if the member leads a
    ///   stable group, because a leader rejoins when it notices that the subscribed topics have changed.
    /// - Any other request counts as a retry after a lost response, and is answered at once.
    fn join_again(&mut self, id: &Arc<str>, request: JoinRequest, waiting: J, now: Instant) {
        let is_same = self.members.get(id).is_some_and(|member| member.protocols() == request.protocols);
        let goes_on = match self.state {
            RoundState::Stable => is_same && self.leader.as_ref() != Some(id),
            RoundState::Syncing { .. } => is_same,
            RoundState::Joining { .. } => false,
        };
        if goes_on {
            if let Some(member) = self.members.get_mut(id) {
                member.heard = now;
            }
            let joined = self.joined(id);
            self.effects.joins.push((waiting, Ok(joined)));
            return;
        }
        self.put(id, request, Some(waiting), now);
        if !matches!(self.state, RoundState::Joining { .. }) {
            self.begin_round(None, now);
        }
        self.complete_if_joined(now);
    }

    /// Handles the `JoinGroup` of a restarted static member. Replaces the old member id `before` with the new member id
    /// `id`. A stable group rebalances only if the join changes the group's assignment protocol.
    fn succeed(&mut self, before: &Arc<str>, id: &Arc<str>, request: JoinRequest, waiting: J, now: Instant) {
        let can_skip_assignment = request.can_skip_assignment;
        let was_leader = self.leader.as_ref() == Some(before);
        let assignment = self.members.get(before).map(|member| member.assignment.clone()).unwrap_or_default();
        self.remove(before, &Refusal::FencedInstance);
        self.put(id, request, None, now);
        if let Some(member) = self.members.get_mut(id) {
            member.assignment = assignment;
        }
        if was_leader {
            self.leader = Some(Arc::clone(id));
        }
        if matches!(self.state, RoundState::Stable) && self.members.elected_protocol() == self.protocol {
            let mut joined = self.joined(id);
            if was_leader && can_skip_assignment {
                joined.skip_assignment = true;
            } else if was_leader {
                // A leader would assign the partitions anew, so this one is told that it is not.
                joined.leader = Arc::clone(before);
                joined.members.clear();
            }
            self.effects.joins.push((waiting, Ok(joined)));
            self.store();
            return;
        }
        self.members.set_join(id, Some(waiting));
        if !matches!(self.state, RoundState::Joining { .. }) {
            self.begin_round(None, now);
        }
        self.complete_if_joined(now);
    }

    /// Removes a member, and fails its pending `JoinGroup` and `SyncGroup` requests with `why`.
    fn remove(&mut self, id: &str, why: &Refusal) {
        let Some((member, join)) = self.members.remove(id) else { return };
        self.effects.joins.extend(join.map(|join| (join, Err(why.clone()))));
        self.effects.syncs.extend(member.sync.map(|sync| (sync, Err(why.clone()))));
        if self.leader.as_deref() == Some(id) {
            self.leader = self.members.iter().next().map(|(id, _)| Arc::clone(id));
        }
    }

    fn members_left(&mut self, now: Instant) {
        if !matches!(self.state, RoundState::Joining { .. }) {
            self.begin_round(None, now);
        }
        self.complete_if_joined(now);
    }

    /// Starts a rebalance, in which all members must rejoin. Pass `Some` as `first` if the group was empty. In that
    /// case, the join phase waits for the initial rebalance delay.
    fn begin_round(&mut self, first: Option<FirstRound>, now: Instant) {
        self.refuse_syncs(&Refusal::Rebalancing, now);
        self.sync_until = None;
        let length = match first {
            Some(_) => self.rules.initial_delay.min(self.members.rebalance_timeout()),
            None => self.members.rebalance_timeout(),
        };
        self.state = RoundState::Joining { until: now + length, first };
        if length.is_zero() {
            self.complete_round(now);
        }
    }

    fn refuse_syncs(&mut self, why: &Refusal, now: Instant) {
        for (_, member) in self.members.iter_mut() {
            member.must_sync = false;
            if let Some(sync) = member.sync.take() {
                // The member could not send heartbeats while it waited.
                member.heard = now;
                self.effects.syncs.push((sync, Err(why.clone())));
            }
        }
    }

    fn complete_if_joined(&mut self, now: Instant) {
        let RoundState::Joining { first, .. } = &self.state else { return };
        let have_all_joined = self.members.joining() == self.members.len() && self.promised.is_empty();
        if self.members.is_empty() || (first.is_none() && have_all_joined) {
            self.complete_round(now);
        }
    }

    /// Ends the join phase and starts the next generation. Removes dynamic members that have not rejoined. Static
    /// members stay until their session times out, so that they can restart without losing their partitions.
    fn complete_round(&mut self, now: Instant) {
        for id in self.members.ids(|member| !member.is_joining() && member.instance.is_empty()) {
            self.remove(&id, &Refusal::UnknownMember);
        }
        let joined = self.members.ids(Member::is_joining);
        let timeout = self.members.rebalance_timeout();
        if joined.is_empty() && !self.members.is_empty() {
            // Nobody could assign the partitions.
            self.state = RoundState::Joining { until: now + timeout.max(Duration::from_secs(1)), first: None };
            return;
        }
        self.epochs.clear();
        self.generation = self.next_generation;
        self.next_generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.members.elected_protocol();
        if self.members.is_empty() {
            self.leader = None;
            self.state = RoundState::Stable;
            self.store();
            return;
        }
        if !self.leader.as_ref().is_some_and(|leader| joined.contains(leader)) {
            self.leader = joined.first().cloned();
        }
        self.state = RoundState::Syncing { is_storing: false };
        self.sync_until = Some(now + timeout);
        for id in joined {
            let answer = self.joined(&id);
            let join = self.members.set_join(&id, None);
            self.effects.joins.extend(join.map(|join| (join, Ok(answer))));
            if let Some(member) = self.members.get_mut(&id) {
                member.heard = now;
                member.must_sync = true;
            }
        }
    }

    /// Builds the `JoinGroup` response for a member of the current generation.
    fn joined(&self, id: &Arc<str>) -> Joined {
        let leader = self.leader.clone().unwrap_or_default();
        let members = (leader == *id).then(|| self.members.iter()).into_iter().flatten();
        let members = members.map(|(id, member)| JoinedMember {
            id: Arc::clone(id),
            instance: member.instance.clone(),
            metadata: member.metadata(&self.protocol),
        });
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: members.collect(),
            leader,
            member: Arc::clone(id),
            skip_assignment: false,
        }
    }

    fn synced(&self, id: &str) -> Synced {
        Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: self.members.get(id).map(|member| member.assignment.clone()).unwrap_or_default(),
        }
    }

    /// Requests that the group's current generation be written to the log. The request is stored in `self.effects`, for
    /// the caller to carry out.
    fn store(&mut self) {
        self.is_unsaved = false;
        self.effects.store = Some(FinishedGeneration {
            group: Arc::clone(&self.name),
            generation: self.generation(),
            members: self.members(),
        });
    }

    /// Returns the current members. During a rebalance, they still have the assignments of the previous generation.
    pub fn members(&self) -> Vec<(Arc<str>, StoredMember)> {
        let ms = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        let members = self.members.iter().map(|(id, member)| {
            let stored = StoredMember {
                instance: member.instance.clone(),
                client_id: member.client_id.clone(),
                host: member.host.clone(),
                session_timeout_ms: ms(member.session_timeout),
                rebalance_timeout_ms: ms(member.rebalance_timeout),
                metadata: member.metadata(&self.protocol),
                assignment: member.assignment.clone(),
                ..StoredMember::default()
            };
            (Arc::clone(id), stored)
        });
        members.collect()
    }

    /// Like [`Self::members`], but each member has all its protocols, and its generation as its epoch.
    pub fn members_to_convert(&self) -> Vec<(Arc<str>, StoredMember)> {
        let mut members = self.members();
        for ((id, converted), (_, member)) in members.iter_mut().zip(self.members.iter()) {
            converted.epoch = self.generation_of(id);
            converted.classic_protocols = member.protocols().to_vec();
        }
        members
    }

    /// Returns the current generation, even if its rebalance is still in progress.
    pub fn generation(&self) -> Generation {
        Generation {
            id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
        }
    }
}
