//! Randomized tests of one consumer group under Kafka's classic protocol (`JoinGroup`, `SyncGroup`). Simulated clients
//! join, leave, crash and return.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode};

use super::{ClassicGroup, ClassicRules, Effects, JoinRequest, Joined, Phase, Protocol, Refusal, SyncRequest, Synced};
use crate::groups::commands::FinishedGeneration;
use crate::metadata::placement::SeededRandom;

const SESSION: Duration = Duration::from_secs(10);
const REBALANCE: Duration = Duration::from_secs(20);
const CLIENTS: usize = 5;

#[derive(Clone, Debug, PartialEq)]
enum Doing {
    Nothing,
    Joining(u32),
    MustSync,
    Syncing(u32),
    Working,
}

/// A simulated consumer that follows Kafka's classic group protocol (`JoinGroup`, `SyncGroup`).
#[derive(Clone, Debug)]
struct Client {
    id: Arc<str>,
    instance: String,
    generation: i32,
    doing: Doing,
    joined: Option<Joined>,
}

struct World {
    draws: SeededRandom,
    group: ClassicGroup<u32, u32>,
    now: Instant,
    next: u32,
    clients: Vec<Client>,
    unstored: Vec<FinishedGeneration>,
    /// Leader and protocol of each generation, according to the `JoinGroup` responses.
    told: BTreeMap<i32, (Arc<str>, String)>,
    assigned: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let client = |number: usize| Client {
            id: "".into(),
            instance: if number < 2 { format!("static-{number}") } else { String::new() },
            generation: -1,
            doing: Doing::Nothing,
            joined: None,
        };
        let mut draws = SeededRandom::from_seed(seed);
        let initial_delay = Duration::from_secs(draws.next() % 2 * 3);
        Self {
            draws,
            group: ClassicGroup::new(&"g".into(), ClassicRules { initial_delay, members_max: 100 }),
            now: Instant::now(),
            next: 0,
            clients: (0..CLIENTS).map(client).collect(),
            unstored: Vec::new(),
            told: BTreeMap::new(),
            assigned: 0,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        (self.draws.next() % end as u64) as usize
    }

    fn take(&mut self, effects: Effects<u32, u32>) {
        self.unstored.extend(effects.store);
        for (request, answer) in effects.joins {
            let of = self.clients.iter().position(|client| client.doing == Doing::Joining(request));
            if let Some(of) = of {
                self.answer_join(of, answer);
            }
        }
        for (request, answer) in effects.syncs {
            let of = self.clients.iter().position(|client| client.doing == Doing::Syncing(request));
            if let Some(of) = of {
                self.answer_sync(of, answer);
            }
        }
    }

    fn answer_join(&mut self, of: usize, answer: Result<Joined, Refusal>) {
        let client = &mut self.clients[of];
        client.doing = Doing::Nothing;
        match answer {
            Ok(joined) => {
                let shared = (Arc::clone(&joined.leader), joined.protocol.clone());
                let told = self.told.entry(joined.generation).or_insert_with(|| shared.clone());
                assert_eq!(told.1, shared.1, "members of a generation share a protocol");
                // The leader's place may have gone to its successor, which does not assign.
                if !joined.members.is_empty() && !joined.skip_assignment {
                    assert_eq!(joined.member, joined.leader);
                    assert_eq!(told.0, shared.0, "only one member leads a generation");
                }
                client.id = Arc::clone(&joined.member);
                client.generation = joined.generation;
                client.doing = Doing::MustSync;
                client.joined = Some(joined);
            }
            Err(Refusal::NeedsId(id)) => client.id = id,
            Err(Refusal::Rebalancing) => {}
            Err(_) => client.id = "".into(),
        }
    }

    fn answer_sync(&mut self, of: usize, answer: Result<Synced, Refusal>) {
        let client = &mut self.clients[of];
        client.doing = Doing::Nothing;
        match answer {
            Ok(synced) => {
                if !synced.assignment.is_empty() {
                    let expected = format!("{}", client.generation);
                    assert_eq!(synced.assignment, expected.as_bytes(), "an assignment of another generation");
                    self.assigned += 1;
                }
                client.doing = Doing::Working;
            }
            Err(Refusal::Rebalancing) => {}
            Err(_) => client.id = "".into(),
        }
    }

    /// Makes the client with index `of` take its next step in the group protocol, such as sending `JoinGroup`.
    fn go_on(&mut self, of: usize) {
        let client = self.clients[of].clone();
        self.next += 1;
        match client.doing {
            Doing::Nothing => {
                let names = ["range", "sticky", "roundrobin"];
                let first = self.below(2);
                let protocols = names[first..]
                    .iter()
                    .map(|name| Protocol { name: (*name).to_owned(), metadata: Bytes::from_static(b"topics") });
                let request = JoinRequest {
                    member: Arc::clone(&client.id),
                    new_id: format!("member-{}", self.next).into(),
                    instance: client.instance,
                    client_id: "c".to_owned(),
                    host: "h".to_owned(),
                    session_timeout: SESSION,
                    rebalance_timeout: REBALANCE,
                    protocol_type: "consumer".to_owned(),
                    protocols: protocols.collect(),
                    needs_id: self.below(2) == 0,
                    can_skip_assignment: self.below(2) == 0,
                };
                self.clients[of].doing = Doing::Joining(self.next);
                let effects = self.group.join(request, self.next, self.now);
                self.take(effects);
            }
            Doing::MustSync => {
                let Some(joined) = client.joined else { return };
                let all = joined.members.iter().filter(|_| !joined.skip_assignment);
                let assignment = Bytes::from(joined.generation.to_string());
                let request = SyncRequest {
                    member: client.id,
                    instance: client.instance,
                    generation: joined.generation,
                    protocol_type: Some(joined.protocol_type.clone()),
                    protocol: Some(joined.protocol.clone()),
                    assignments: all.map(|member| (Arc::clone(&member.id), assignment.clone())).collect(),
                };
                self.clients[of].doing = Doing::Syncing(self.next);
                let effects = self.group.sync(request, self.next, self.now);
                self.take(effects);
            }
            Doing::Working => {
                let heard = self.group.heartbeat(&client.id, &client.instance, client.generation, self.now);
                match heard {
                    Ok(()) => {}
                    Err(Refusal::Rebalancing) => self.clients[of].doing = Doing::Nothing,
                    Err(_) => {
                        self.clients[of].doing = Doing::Nothing;
                        self.clients[of].id = "".into();
                    }
                }
            }
            Doing::Joining(_) | Doing::Syncing(_) => {}
        }
    }

    fn store(&mut self, may_fail: bool) {
        if self.unstored.is_empty() {
            return;
        }
        let finished = self.unstored.remove(0);
        let fails = may_fail && self.below(10) == 0;
        let result = if fails { Err(Error::new(ErrorCode::Overloaded, "later")) } else { Ok(()) };
        let effects = self.group.stored(finished.generation.id, result, self.now);
        self.take(effects);
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        let effects = self.group.pass_time(self.now);
        self.take(effects);
    }

    fn step(&mut self) {
        let of = self.below(CLIENTS);
        match self.below(20) {
            0..=10 => self.go_on(of),
            11..=14 => self.store(true),
            15 => {
                let client = self.clients[of].clone();
                if !client.id.is_empty() {
                    let (_, effects) = self.group.leave([(&*client.id, &*client.instance)], self.now);
                    self.take(effects);
                    self.clients[of].doing = Doing::Nothing;
                    self.clients[of].id = "".into();
                }
            }
            // The client dies and starts anew, without its id.
            16 => {
                let (Doing::Joining(gone) | Doing::Syncing(gone)) = self.clients[of].doing else { return };
                self.group.drop_waiting(|join| *join == gone, |sync| *sync == gone, self.now);
                self.clients[of].doing = Doing::Nothing;
                self.clients[of].id = "".into();
            }
            _ => {
                let time = Duration::from_millis(self.below(4_000) as u64);
                self.pass(time);
            }
        }
    }
}

#[test]
fn members_agree_in_any_order_of_events() {
    let mut assigned = 0;
    for seed in 0..600 {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        // Without further faults the group comes to rest, and everyone has the same generation.
        for _ in 0..200 {
            for of in 0..CLIENTS {
                world.go_on(of);
            }
            while !world.unstored.is_empty() {
                world.store(false);
            }
            world.pass(Duration::from_secs(1));
        }
        assert_eq!(world.group.phase(), Phase::Stable, "seed {seed}");
        let generations: BTreeSet<i32> = world.clients.iter().map(|client| client.generation).collect();
        assert_eq!(generations.len(), 1, "seed {seed}: {:?}", world.clients);
        assert!(world.clients.iter().all(|client| client.doing == Doing::Working), "seed {seed}: {:?}", world.clients);
        assigned += world.assigned;
    }
    assert!(assigned > 10_000, "{assigned}");
}
