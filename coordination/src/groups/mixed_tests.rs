//! Randomized test of a group that changes its protocol. Clients crash and return with any protocol, answers arrive
//! late, and the coordinator is replaced. No two clients may ever read the same partition.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, Timestamp, TopicId, TopicPartition};

use super::assignment::WantedTopic;
use super::classic::mixed::{must_rejoin, sender};
use super::classic::{ClassicGroup, ClassicRules, Effects, JoinRequest, Joined, Refusal, Sender, SyncRequest};
use super::commands::conversion::{Conversion, ConvertedMember, Reversion};
use super::commands::mixed::{ClassicJoin, JoinEnd};
use super::commands::{FinishedGeneration, GroupCommand, GroupReply, Join, Report, Subscription};
use super::pattern::Patterns;
use super::plan::AssignmentInput;
use super::state::{Group, GroupTable, Member, Protocol};
use super::tasks::TaskState;
use crate::access::AccessRules;
use crate::coordinator::StateMachine;
use crate::metadata::placement::SeededRandom;

const GROUP: &str = "readers";
const TOPIC: &str = "orders";
const PARTITIONS: u8 = 7;
const CLIENTS: usize = 4;
/// No time passes. Members that have crashed are removed by a step of the test.
const TIMEOUT: Duration = Duration::from_secs(60);
const RULES: ClassicRules = ClassicRules { initial_delay: Duration::ZERO, members_max: 1_000 };

/// Subscriptions and assignments are lists of partition numbers, one byte each.
fn decode(bytes: &[u8]) -> Vec<TopicPartition> {
    let tp = |number: &u8| TopicPartition { topic: TopicId::new(1), partition: PartitionId::new(i32::from(*number)) };
    bytes.iter().map(tp).collect()
}

fn encode(partitions: &[TopicPartition]) -> Bytes {
    partitions.iter().map(|tp| tp.partition.get() as u8).collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    /// A classic client that drops all partitions before it joins.
    Eager,
    /// A classic client that goes on reading while it joins.
    Cooperative,
    /// A client that needs the coordinator to assign its partitions.
    Assigned,
}

#[derive(Clone, Debug)]
enum Doing {
    Down,
    MustJoin,
    /// Waits for the answer to the request with this number.
    Waiting(u32),
    /// The coordinator has stored the client's join, and not ended it yet.
    Ending(JoinEnd),
    /// An answer is on its way to the client.
    Joined(Result<Joined, Refusal>),
    Synced(Result<Bytes, Refusal>),
    Told(i32, Vec<TopicPartition>),
    Working,
}

#[derive(Clone, Debug)]
struct Client {
    kind: Kind,
    id: Arc<str>,
    knows_id: bool,
    instance: String,
    generation: i32,
    reading: Vec<TopicPartition>,
    doing: Doing,
}

impl Client {
    fn is_up(&self) -> bool {
        !matches!(self.doing, Doing::Down)
    }

    fn sender(&self) -> Sender<'_> {
        Sender { member: &self.id, instance: &self.instance, generation: self.generation }
    }
}

struct World {
    seed: u64,
    draws: SeededRandom,
    now: Instant,
    table: GroupTable,
    records: i64,
    machine: Option<ClassicGroup<u32, u32>>,
    /// Generations that were submitted and are not committed yet.
    unstored: VecDeque<FinishedGeneration>,
    /// The command that the driver has computed and not submitted yet.
    planned: Option<GroupCommand>,
    clients: Vec<Client>,
    numbers: u32,
    has_reloaded: bool,
    conversions: usize,
    reversions: usize,
}

fn joining(id: &Arc<str>, instance: &str) -> Join {
    Join {
        group: GROUP.into(),
        member: Arc::clone(id),
        epoch: 0,
        instance: instance.to_owned(),
        client_id: String::new(),
        host: String::new(),
        identity: None,
        rack: String::new(),
        subscription: Subscription { topics: vec![TOPIC.to_owned()], pattern: String::new() },
        assignor: String::new(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        owned: Vec::new(),
    }
}

fn classic_member(instance: &str, claimed: &[TopicPartition]) -> Member {
    Member {
        instance: instance.to_owned(),
        topics: vec![TOPIC.to_owned()],
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        classic_protocols: vec![Protocol { name: "range".to_owned(), metadata: encode(claimed) }],
        ..Member::default()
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

impl World {
    fn new(seed: u64) -> Self {
        let client = |number: usize| Client {
            kind: Kind::Eager,
            id: "".into(),
            knows_id: false,
            instance: if number < 2 { format!("static-{number}") } else { String::new() },
            generation: -1,
            reading: Vec::new(),
            doing: Doing::Down,
        };
        Self {
            seed,
            draws: SeededRandom::from_seed(seed),
            now: Instant::now(),
            table: GroupTable::new(Arc::default()),
            records: 0,
            machine: None,
            unstored: VecDeque::new(),
            planned: None,
            clients: (0..CLIENTS).map(client).collect(),
            numbers: 0,
            has_reloaded: false,
            conversions: 0,
            reversions: 0,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        (self.draws.next() % end as u64) as usize
    }

    fn number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    fn decide(&mut self, command: GroupCommand) -> Result<GroupReply, Error> {
        let (records, reply) = self.table.decide(command, Timestamp::new(1_000));
        for record in records {
            self.table.apply(record, Offset::new(self.records)).expect("it was decided in this very state");
            self.records += 1;
        }
        reply
    }

    fn commit_generations(&mut self) {
        while let Some(finished) = self.unstored.pop_front() {
            let generation = finished.generation.id;
            self.decide(GroupCommand::StoreGeneration(finished)).expect("stored");
            if let Some(machine) = &mut self.machine {
                let effects = machine.stored(generation, Ok(()), self.now);
                self.carry_out(effects);
            }
        }
    }

    fn run(&mut self, command: GroupCommand) -> Result<GroupReply, Error> {
        self.commit_generations();
        self.decide(command)
    }

    fn carry_out(&mut self, effects: Effects<u32, u32>) {
        let holds_joins = effects.store.is_some() && !effects.joins.is_empty();
        self.unstored.extend(effects.store);
        if holds_joins {
            self.commit_generations();
        }
        let joins = effects.joins.into_iter().map(|(request, answer)| (request, Doing::Joined(answer)));
        let syncs = effects.syncs.into_iter();
        let syncs = syncs.map(|(request, answer)| (request, Doing::Synced(answer.map(|synced| synced.assignment))));
        for (request, answer) in joins.chain(syncs) {
            let mut clients = self.clients.iter_mut();
            if let Some(client) = clients.find(|it| matches!(it.doing, Doing::Waiting(number) if number == request)) {
                client.doing = answer;
            }
        }
    }

    /// Gives the group a state machine if it is classic, and none otherwise, as the broker does before each request.
    fn align(&mut self) {
        let (name, group): (Arc<str>, _) = (GROUP.into(), self.table.group(GROUP));
        if group.is_some_and(Group::has_assigned_members) {
            if let Some(machine) = self.machine.take() {
                self.carry_out(machine.dissolve());
            }
        } else if self.machine.is_none() {
            self.machine = Some(match group {
                Some(group) => ClassicGroup::restored(&name, group, RULES, self.now),
                None => ClassicGroup::new(&name, RULES),
            });
        }
    }

    fn start(&mut self, of: usize, kind: Kind) {
        let id = format!("member-{}", self.number()).into();
        let client = &mut self.clients[of];
        (client.kind, client.id, client.knows_id, client.doing) = (kind, id, false, Doing::MustJoin);
        client.reading.clear();
    }

    fn crash(&mut self, of: usize) {
        self.clients[of].doing = Doing::Down;
        self.clients[of].reading.clear();
    }

    fn remove_crashed_members(&mut self) {
        self.align();
        let mut ids: Vec<Arc<str>> = match &self.machine {
            Some(machine) => machine.members().into_iter().map(|(id, _)| id).collect(),
            None => self.table.group(GROUP).into_iter().flat_map(|group| group.members.keys().cloned()).collect(),
        };
        ids.retain(|id| !self.clients.iter().any(|client| client.is_up() && client.id == *id));
        if let Some(machine) = &mut self.machine {
            let (_, effects) = machine.leave(ids.iter().map(|id| (&**id, "")), self.now);
            self.carry_out(effects);
            return;
        }
        for member in ids {
            self.run(GroupCommand::Remove { group: GROUP.into(), member }).expect("removed");
        }
    }

    fn reload(&mut self) {
        let checkpoint = self.table.checkpoint();
        self.table.restore(&checkpoint).expect("its own checkpoint");
        (self.machine, self.planned, self.has_reloaded) = (None, None, true);
        self.unstored.clear();
        for of in 0..CLIENTS {
            let is_lost = match self.clients[of].doing {
                Doing::Waiting(_) | Doing::Ending(_) => true,
                Doing::Joined(_) | Doing::Synced(_) => self.below(2) == 0,
                _ => false,
            };
            if is_lost {
                self.clients[of].doing = Doing::MustJoin;
            }
        }
    }

    /// Submits what the driver has computed, or else computes it.
    fn drive(&mut self) {
        if let Some(command) = self.planned.take() {
            let is_reversion = matches!(command, GroupCommand::Revert(_));
            self.run(command).expect("never refused");
            self.reversions +=
                usize::from(is_reversion && self.table.group(GROUP).is_some_and(Group::has_classic_members));
            return;
        }
        let Some(group) = self.table.group(GROUP).filter(|group| group.has_assigned_members()) else { return };
        let name: Arc<str> = GROUP.into();
        self.planned = if group.is_due_to_revert() {
            Some(GroupCommand::Revert(Reversion::of(&name, group, |_, held| encode(held))))
        } else {
            let partitions = PARTITIONS.into();
            let topic = WantedTopic { id: TopicId::new(1), name: TOPIC.to_owned(), partitions, racks: Vec::new() };
            let input = AssignmentInput::of(&name, group, |_| TaskState::default());
            input.plan(&[topic], &mut Patterns::default(), &AccessRules::default()).install.map(GroupCommand::Install)
        };
    }

    /// Lets a client take its next step.
    fn step(&mut self, of: usize) {
        self.align();
        let client = self.clients[of].clone();
        match (client.doing.clone(), client.kind) {
            (Doing::Down | Doing::Waiting(_), _) => {}
            (Doing::MustJoin, Kind::Assigned) => self.join_assigned(of, &client),
            (Doing::MustJoin, _) => self.join_classic(of),
            (Doing::Ending(end), _) => {
                let joined = Joined {
                    generation: end.epoch,
                    protocol_type: String::new(),
                    protocol: String::new(),
                    leader: "".into(),
                    member: Arc::clone(&end.id),
                    members: Vec::new(),
                    skip_assignment: false,
                };
                self.run(GroupCommand::EndClassicJoin(end)).expect("never refused");
                self.clients[of].doing = Doing::Joined(Ok(joined));
            }
            (Doing::Joined(Ok(joined)), _) => self.sync(of, &joined),
            (Doing::Synced(Ok(assignment)), _) => {
                let assigned = decode(&assignment);
                let has_revoked = client.reading.iter().any(|tp| !assigned.contains(tp));
                self.clients[of].reading = assigned;
                self.clients[of].doing = if has_revoked { Doing::MustJoin } else { Doing::Working };
            }
            (Doing::Joined(Err(refusal)) | Doing::Synced(Err(refusal)), _) => self.refused(of, &refusal),
            (Doing::Told(epoch, owned), _) => {
                (self.clients[of].reading, self.clients[of].doing) = (owned.clone(), Doing::Working);
                let report =
                    Report { group: GROUP.into(), member: client.id, epoch, owned: Some(owned), subscription: None };
                self.run(GroupCommand::Report(report)).expect("a member");
            }
            (Doing::Working, Kind::Assigned) => {
                let member = &self.table.group(GROUP).expect("a group").members[&client.id];
                self.clients[of].doing = Doing::Told(member.epoch, member.owned.clone());
            }
            (Doing::Working, _) => {
                let answer = match &mut self.machine {
                    Some(machine) => machine.heartbeat(&client.id, &client.instance, client.generation, self.now),
                    None => sender(self.table.group(GROUP), client.sender()).and_then(|(group, member)| {
                        if must_rejoin(group, member) { Err(Refusal::Rebalancing) } else { Ok(()) }
                    }),
                };
                if let Err(refusal) = answer {
                    self.refused(of, &refusal);
                }
            }
        }
        self.check_one_reader();
    }

    fn refused(&mut self, of: usize, refusal: &Refusal) {
        let client = &mut self.clients[of];
        client.doing = Doing::MustJoin;
        if *refusal != Refusal::Rebalancing {
            // The client drops its partitions without a commit, which no change of protocol may cause.
            assert!(self.has_reloaded, "seed {}: {refusal:?} for {client:?}", self.seed);
            client.reading.clear();
            client.knows_id &= *refusal == Refusal::OtherGeneration;
        }
    }

    fn join_assigned(&mut self, of: usize, client: &Client) {
        // A static member that polls could not replace its own crashed predecessor.
        let (join, polls) = (joining(&client.id, &client.instance), client.instance.is_empty());
        let machine = self.machine.take_if(|machine| machine.has_members());
        let command = match &machine {
            Some(machine) => {
                let members = machine.members_to_convert().into_iter().map(|(id, member)| ConvertedMember {
                    id,
                    assigned: decode(&member.assignment),
                    claimed: decode(&member.metadata),
                    member: Member { topics: vec![TOPIC.to_owned()], ..member },
                });
                self.conversions += 1;
                GroupCommand::Convert(Box::new(Conversion { join, polls, members: members.collect() }))
            }
            None if polls => GroupCommand::JoinPolling(join),
            None => GroupCommand::Join(join),
        };
        self.run(command).expect("joined");
        if let Some(machine) = machine {
            self.carry_out(machine.dissolve());
        }
        self.align();
        self.clients[of].doing = Doing::Working;
    }

    fn join_classic(&mut self, of: usize) {
        if self.clients[of].kind == Kind::Eager {
            self.clients[of].reading.clear();
        }
        let (Client { id, knows_id, instance, reading: claimed, .. }, number) =
            (self.clients[of].clone(), self.number());
        let member = classic_member(&instance, &claimed);
        if let Some(machine) = &mut self.machine {
            let request = JoinRequest {
                member: if knows_id { Arc::clone(&id) } else { "".into() },
                new_id: id,
                instance,
                client_id: String::new(),
                host: String::new(),
                session_timeout: TIMEOUT,
                rebalance_timeout: TIMEOUT,
                protocol_type: "consumer".to_owned(),
                protocols: member.classic_protocols,
                needs_id: false,
                can_skip_assignment: true,
            };
            self.clients[of].doing = Doing::Waiting(number);
            let effects = machine.join(request, number, self.now);
            self.carry_out(effects);
            return;
        }
        let group: Arc<str> = GROUP.into();
        let wanted = ClassicJoin {
            group: Arc::clone(&group),
            id: Arc::clone(&id),
            is_new: !knows_id,
            member,
            claimed: claimed.clone(),
        };
        self.clients[of].doing = match self.run(GroupCommand::JoinClassic(Box::new(wanted))) {
            Ok(GroupReply::Joined { epoch, .. }) => Doing::Ending(JoinEnd { group, id, epoch, claimed }),
            Ok(other) => panic!("seed {}: {other:?}", self.seed),
            Err(error) => Doing::Joined(Err(error.into())),
        };
    }

    fn sync(&mut self, of: usize, joined: &Joined) {
        let number = self.number();
        let client = &mut self.clients[of];
        (client.knows_id, client.generation) = (true, joined.generation);
        let Some(machine) = &mut self.machine else {
            let synced = sender(self.table.group(GROUP), client.sender()).map(|(_, member)| encode(&member.owned));
            client.doing = Doing::Synced(synced);
            return;
        };
        client.doing = Doing::Waiting(number);
        let request = SyncRequest {
            member: Arc::clone(&client.id),
            instance: client.instance.clone(),
            generation: joined.generation,
            protocol_type: None,
            protocol: None,
            assignments: assignments(joined),
        };
        let effects = machine.sync(request, number, self.now);
        self.carry_out(effects);
    }

    /// Returns the number of partitions that are being read.
    fn check_one_reader(&self) -> usize {
        let mut read = BTreeSet::new();
        for tp in self.clients.iter().flat_map(|client| &client.reading) {
            assert!(read.insert(*tp), "seed {}: {tp} has two readers: {:#?}", self.seed, self.clients);
        }
        read.len()
    }

    /// Runs without faults until all partitions are read, under the protocol that the clients call for.
    fn settle(&mut self) {
        let is_classic = self.clients.iter().all(|client| !client.is_up() || client.kind != Kind::Assigned);
        for turn in 1..200 {
            self.remove_crashed_members();
            self.commit_generations();
            self.drive();
            (0..CLIENTS).for_each(|of| self.step(of));
            let has_protocol = self.table.group(GROUP).is_some_and(|group| group.classic.is_some() == is_classic);
            if has_protocol && self.check_one_reader() == usize::from(PARTITIONS) {
                return;
            }
            if is_classic && turn % 40 == 0 {
                // In Kafka's classic protocol, a static member that restarts never releases what was withheld for it.
                let working = self.clients.iter_mut().filter(|client| matches!(client.doing, Doing::Working));
                working.for_each(|client| client.doing = Doing::MustJoin);
            }
        }
        panic!("seed {}: the group does not settle: {:#?}", self.seed, self.clients);
    }
}

#[test]
fn no_partition_has_two_readers_while_members_roll_forwards_and_back() {
    let (mut conversions, mut reversions) = (0, 0);
    for seed in 0..200 {
        let mut world = World::new(seed);
        for forwards in [false, true, false, true, false] {
            for _ in 0..300 {
                let of = world.below(CLIENTS);
                match world.below(100) {
                    0..4 => {
                        let classic = [Kind::Eager, Kind::Cooperative, Kind::Cooperative][world.below(3)];
                        let is_assigned = world.below(8) < if forwards { 5 } else { 1 };
                        world.start(of, if is_assigned { Kind::Assigned } else { classic });
                    }
                    4 => world.crash(of),
                    5 | 6 if seed % 2 == 1 => world.reload(),
                    7..14 => world.remove_crashed_members(),
                    14..24 => world.commit_generations(),
                    24..36 => world.drive(),
                    _ => world.step(of),
                }
            }
            if !world.clients[0].is_up() {
                world.start(0, Kind::Cooperative);
            }
            world.settle();
        }
        conversions += world.conversions;
        reversions += world.reversions;
    }
    assert!(conversions > 100 && reversions > 50, "only {conversions} conversions and {reversions} reversions");
}

#[test]
fn conversion_keeps_claims_and_refuses_what_the_coordinator_cannot_continue() {
    let converted = |id: &str, assigned: &[u8], claimed: &[u8]| ConvertedMember {
        id: id.into(),
        member: Member { epoch: 3, ..classic_member("", &[]) },
        assigned: decode(assigned),
        claimed: decode(claimed),
    };
    let convert = |join: Join, members| GroupCommand::Convert(Box::new(Conversion { join, polls: false, members }));
    let (mut world, new) = (World::new(0), joining(&"new".into(), ""));
    let refused = [
        (new.clone(), vec![converted("a", &[0], &[]), converted("b", &[0], &[])], ErrorCode::InvalidGroup),
        (Join { assignor: "tasks".into(), ..new.clone() }, vec![converted("a", &[0], &[])], ErrorCode::InvalidGroup),
        (new.clone(), vec![converted("new", &[0], &[])], ErrorCode::InvalidRequest),
    ];
    for (join, members, code) in refused {
        assert_eq!(world.run(convert(join, members)).map_err(|error| error.code), Err(code));
    }
    world.run(convert(new, vec![converted("a", &[0], &[0, 1, 2]), converted("b", &[1], &[])])).expect("converted");
    let a = &world.table.group(GROUP).expect("a group").members["a"];
    assert_eq!((a.epoch, &a.owned, &a.revoking), (3, &decode(&[0]), &decode(&[2])));
}
