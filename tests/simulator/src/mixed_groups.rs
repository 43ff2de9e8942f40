//! Runs in which members of both protocols share a group, under the usual faults. They restart all the time with any
//! protocol, so the group is converted and becomes classic again. No two of them may ever read the same partition.
//!
//! This module has the run and the format of assignments. `coordinator` has the broker's side, and `members` the clients.

mod coordinator;
mod members;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::TopicPartition;

use self::members::Roster;
use crate::World;
use crate::names::Kind;
use crate::plan::{Claims, Fault, Plan};

const GROUP: &str = "mixed";
const PARTITIONS: u8 = 4;
/// Longer than a run. A member that timed out would go on reading, which no protocol can prevent.
const TIMEOUT_MS: i32 = 3_600_000;

/// Subscriptions and assignments are lists of partition numbers, one byte each.
fn decode(bytes: &[u8]) -> Vec<TopicPartition> {
    bytes.iter().map(|number| Kind::Records.partition(i32::from(*number))).collect()
}

fn encode(partitions: &[TopicPartition]) -> Bytes {
    partitions.iter().map(|tp| tp.partition.get() as u8).collect()
}

impl Plan {
    /// Derives random settings from a seed, for a run with a group whose members have both protocols.
    pub fn with_mixed_groups(seed: u64) -> Self {
        let (plain, mut random) = (Self::plain(seed), Random::for_purpose(seed, 300));
        Self {
            groups: PARTITIONS.into(),
            plain_groups: 0,
            producers: 1,
            readers: 0,
            produce_gap: Duration::from_secs(3),
            faulty_for: Duration::from_secs(10 + random.below(6)),
            fault_gap: Duration::from_millis(random.one_of(&[1_000, 2_500, 5_000])),
            faults: plain.faults.iter().copied().filter(|fault| *fault != Fault::LoseMajority).collect(),
            relaxed: false,
            keeps_for: None,
            feature_level: flowstone_basics::levels::NEWEST,
            upgrades: false,
            mixed_groups: Some(Claims::Honest),
            ..plain
        }
    }
}

impl World {
    /// Starts the members. The run ends only after they have settled, and read all partitions.
    pub(crate) fn start_mixed_group(&mut self, claims: Claims) {
        let roster = Roster::start(self, claims);
        let tended = Rc::clone(&roster);
        self.add_caller(async move |caller| tended.tend(&caller).await);
        self.add_finite_caller(async move |caller| {
            // Few of the usual faults hit the coordinator.
            while !caller.with(|world| world.is_healing).await {
                caller.tell(World::change_group_coordinator);
                caller.idle(500, 4_000).await;
            }
            while !roster.is_settled() {
                caller.idle(50, 50).await;
            }
        });
    }

    fn change_group_coordinator(&mut self) {
        if let Some(group) = self.group_with(Kind::Groups).filter(|_| self.plan.faults.contains(&Fault::Transfer)) {
            self.transfer(group);
        }
    }
}
