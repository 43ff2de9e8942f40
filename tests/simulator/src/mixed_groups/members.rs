//! The members of the mixed group, and the invariant that no two of them read the same partition.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_coordination::groups::classic::{JoinRequest, Joined, Protocol, Refusal, Sender, SyncRequest};
use flowstone_coordination::groups::commands::{Join, Subscription};
use flowstone_protocol::{ErrorCode, Term, TopicPartition};

use super::coordinator::{Coordinator, Coordinators};
use super::{GROUP, PARTITIONS, TIMEOUT_MS, decode, encode};
use crate::World;
use crate::clients::callers::{Caller, To};
use crate::errors::nobody_there;
use crate::names::Kind;
use crate::plan::Claims;

/// The instance id of each client. Two are static.
const INSTANCES: [&str; 4] = ["static-0", "static-1", "", ""];
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);

#[derive(Clone, Copy, PartialEq)]
enum Style {
    /// A classic member that drops all partitions before it joins.
    Eager,
    /// A classic member that goes on reading while it joins.
    Cooperative,
    /// A member that needs the coordinator to assign its partitions.
    Assigned,
}

/// What the simulator knows about a client.
#[derive(Default)]
struct Seat {
    /// Member id; empty while the client has none.
    id: RefCell<Arc<str>>,
    reading: RefCell<Vec<TopicPartition>>,
    /// The request for which the client waits, or will send next.
    request: Cell<u64>,
    /// The newest coordinator that has taken one of its requests.
    term: Cell<Option<Term>>,
    /// Whether the faults have ended, and its last heartbeat has changed nothing.
    is_steady: Cell<bool>,
}

/// All clients, and their coordinators.
#[derive(Default)]
pub(super) struct Roster {
    seats: [Seat; INSTANCES.len()],
    coordinators: Coordinators,
}

impl Roster {
    pub(super) fn start(world: &mut World, claims: Claims) -> Rc<Self> {
        let roster = Rc::new(Self::default());
        for number in 0..INSTANCES.len() {
            let (roster, random) = (Rc::clone(&roster), Random::for_purpose(world.plan.seed, 301 + number as u64));
            world.add_caller(async move |caller| {
                Client { roster, caller, number, random, claims, generation: None }.run().await;
            });
        }
        roster
    }

    pub(super) fn is_settled(&self) -> bool {
        let read: usize = self.seats.iter().map(|seat| seat.reading.borrow().len()).sum();
        read == usize::from(PARTITIONS) && self.seats.iter().all(|seat| seat.is_steady.get())
    }

    /// Has the coordinator do its periodic work. Only the session of an id that no client has any more ends.
    pub(super) async fn tend(self: Rc<Self>, caller: &Caller) {
        loop {
            caller.idle(50, 400).await;
            let roster = Rc::clone(&self);
            let tended = caller.call(To::Leader(Kind::Groups.first()), async move |host| {
                let coordinator = roster.coordinators.on(host).await?;
                coordinator.tend(|id| roster.seats.iter().all(|seat| **seat.id.borrow() != *id)).await
            });
            // The next turn does what is left.
            drop(tended.await);
        }
    }
}

/// Deals the partitions out in turn, as a leader does, but withholds those that another member claims.
fn assignments(joined: &Joined) -> Vec<(Arc<str>, Bytes)> {
    let members = &joined.members;
    let assigned = members.iter().enumerate().map(|(index, member)| {
        let is_free = |number: &u8| members.iter().all(|it| it.id == member.id || !it.metadata.contains(number));
        let numbers = (0..PARTITIONS).filter(|number| usize::from(*number) % members.len() == index);
        (Arc::clone(&member.id), numbers.filter(is_free).collect::<Bytes>())
    });
    assigned.collect()
}

struct Client {
    roster: Rc<Roster>,
    caller: Caller,
    number: usize,
    random: Random,
    claims: Claims,
    /// Generation or member epoch; `None` until a join is answered.
    generation: Option<i32>,
}

impl Client {
    fn seat(&self) -> &Seat {
        &self.roster.seats[self.number]
    }

    fn id(&self) -> Arc<str> {
        Arc::clone(&self.seat().id.borrow())
    }

    fn reading(&self) -> Vec<TopicPartition> {
        self.seat().reading.borrow().clone()
    }

    /// Reads exactly these partitions from now on. Fails the run if another member reads one of them.
    fn read(&self, partitions: Vec<TopicPartition>) {
        if self.seat().reading.replace(partitions.clone()) == partitions {
            return;
        }
        let others = self.roster.seats.iter().enumerate().filter(|(number, _)| *number != self.number);
        let rival = others.map(|(_, seat)| seat).find_map(|seat| {
            let shared = seat.reading.borrow().iter().copied().find(|tp| partitions.contains(tp))?;
            Some((shared, Arc::clone(&seat.id.borrow())))
        });
        let (id, numbers) = (self.id(), [self.number as u64, partitions.len() as u64]);
        self.caller.tell(move |world| {
            world.note("reads", &numbers, || format!("member {id}: {partitions:?}"));
            if let Some((tp, other)) = rival {
                world.fail(&format!("two owners: {id} is given {tp}, which {other} reads"));
            }
        });
    }

    fn forget_membership(&mut self) {
        self.read(Vec::new());
        self.seat().id.take();
        self.generation = None;
    }

    /// Runs one process after another, each with any protocol. The last one outlasts the faults.
    async fn run(mut self) {
        loop {
            self.caller.idle(0, 600).await;
            let style = self.random.one_of(&[Style::Eager, Style::Cooperative, Style::Cooperative, Style::Assigned]);
            let crashes_at = self.caller.now() + self.random.millis(300, 5_000);
            let mut must_join = true;
            loop {
                let is_healing = self.caller.with(|world| world.is_healing).await;
                if !is_healing && self.caller.now() >= crashes_at {
                    break;
                }
                let (before, had_joined) = (self.reading(), !must_join);
                let result = self.step(style, must_join).await;
                self.seat().is_steady.set(is_healing && had_joined && result.is_ok() && before == self.reading());
                must_join = result.unwrap_or_else(|refusal| self.refused(&refusal) || must_join);
                self.caller.idle(10, if must_join { 100 } else { 300 }).await;
            }
            self.forget_membership();
        }
    }

    /// Joins, or sends a heartbeat. Returns whether the member must join next.
    async fn step(&mut self, style: Style, must_join: bool) -> Result<bool, Refusal> {
        if self.generation.is_none() {
            self.seat().id.replace(format!("m{}-{}", self.number, self.seat().request.get()).into());
        }
        let (id, instance, generation) = (self.id(), INSTANCES[self.number], self.generation.unwrap_or(0));
        match (style, must_join) {
            (Style::Assigned, true) => {
                // A static member that polls could not replace its own crashed predecessor.
                let (join, polls) = (joining(id, instance), instance.is_empty());
                self.ask(async move |to| to.admit(join, polls).await.map_err(Refusal::Failed)).await?;
                self.generation = Some(0);
                Ok(false)
            }
            (Style::Assigned, false) => {
                let owned = self.reading();
                let told = self.ask(async move |to| to.report(&id, generation, owned).await).await?;
                self.generation = Some(told.epoch);
                self.read(told.owned);
                Ok(false)
            }
            (_, true) => self.join_classic(style).await,
            (_, false) => {
                self.ask(async move |to| to.heartbeat(Sender { member: &id, instance, generation })).await?;
                // Only a new round hands out what was withheld for a static member that has restarted since.
                Ok(self.random.one_in(20))
            }
        }
    }

    /// Joins and syncs. Returns whether the member has given up a partition, and so must join again.
    async fn join_classic(&mut self, style: Style) -> Result<bool, Refusal> {
        if style == Style::Eager {
            self.read(Vec::new());
        }
        let metadata = if self.claims == Claims::Honest { encode(&self.reading()) } else { Bytes::new() };
        let join = JoinRequest {
            member: if self.generation.is_some() { self.id() } else { Arc::default() },
            new_id: self.id(),
            instance: INSTANCES[self.number].to_owned(),
            client_id: String::new(),
            host: String::new(),
            session_timeout: TIMEOUT,
            rebalance_timeout: TIMEOUT,
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol { name: "range".to_owned(), metadata }],
            needs_id: false,
            can_skip_assignment: true,
        };
        let joined = self.ask(async move |to| to.join(join).await).await?;
        self.generation = Some(joined.generation);
        let sync = SyncRequest {
            member: self.id(),
            instance: INSTANCES[self.number].to_owned(),
            generation: joined.generation,
            protocol_type: None,
            protocol: None,
            assignments: assignments(&joined),
        };
        let assigned = decode(&self.ask(async move |to| to.sync(sync).await).await?);
        let has_revoked = self.reading().iter().any(|tp| !assigned.contains(tp));
        self.read(assigned);
        Ok(has_revoked)
    }

    /// Handles a refusal, and returns whether it calls for a join.
    fn refused(&mut self, refusal: &Refusal) -> bool {
        match refusal {
            Refusal::Failed(error) if !matches!(error.code, ErrorCode::UnknownMember | ErrorCode::FencedInstance) => {
                return false;
            }
            Refusal::Rebalancing => {}
            Refusal::OtherGeneration => self.read(Vec::new()),
            _ => self.forget_membership(),
        }
        true
    }

    /// Sends a request to a broker that takes itself for the coordinator. The broker drops it if the client has given up
    /// on it, or has reached a newer coordinator before: the classic protocol has no defence against either.
    async fn ask<T: Send + 'static>(
        &self,
        request: impl AsyncFnOnce(Rc<Coordinator>) -> Result<T, Refusal> + Clone + 'static,
    ) -> Result<T, Refusal> {
        let (roster, number, sent) = (Rc::clone(&self.roster), self.number, self.seat().request.get());
        let answer = self.caller.call(To::Leader(Kind::Groups.first()), async move |host| {
            let (coordinator, seat) = (roster.coordinators.on(host).await?, &roster.seats[number]);
            if seat.request.get() != sent || seat.term.get() > Some(coordinator.term) {
                return Err(nobody_there());
            }
            seat.term.set(Some(coordinator.term));
            Ok(request(coordinator).await)
        });
        let answer = answer.await;
        self.seat().request.set(sent + 1);
        answer?
    }
}

fn joining(member: Arc<str>, instance: &str) -> Join {
    Join {
        group: GROUP.into(),
        member,
        epoch: 0,
        instance: instance.to_owned(),
        client_id: String::new(),
        host: String::new(),
        identity: None,
        rack: String::new(),
        subscription: Subscription { topics: vec![Kind::Records.topic().to_owned()], pattern: String::new() },
        assignor: String::new(),
        session_timeout_ms: TIMEOUT_MS,
        rebalance_timeout_ms: TIMEOUT_MS,
        owned: Vec::new(),
    }
}
