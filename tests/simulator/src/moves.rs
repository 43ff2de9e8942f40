//! Runs with one move, in which brokers fail at a random step and stay away. The partition must go on taking writes.

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_protocol::Offset;
use flowstone_storage::sim_disk::Crash;

use crate::World;
use crate::messages::Call;
use crate::network::Node;
use crate::plan::Plan;

const BROKERS: usize = 6;
/// Maximum number of brokers that fail: one zone of three. The others are a majority of the metadata's voters.
const ZONE: usize = BROKERS / 3;
/// Time in which each step of the run must succeed.
const STEP_MAX: Duration = Duration::from_secs(30);

impl Plan {
    /// Derives random settings from a seed, for a run in which a zone fails during a move.
    pub fn with_move(seed: u64) -> Self {
        let (plain, mut random) = (Self::plain(seed), Random::for_purpose(seed, 60));
        Self {
            brokers: BROKERS,
            replicas: random.one_of(&[1, 1, 2, 3, 3, 3, 3, 5]),
            producers: 1,
            readers: 1,
            produce_gap: Duration::from_millis(random.one_of(&[40, 200])),
            weather: plain.weather,
            checkpoint_entries: plain.checkpoint_entries,
            journal_bytes: plain.journal_bytes,
            has_move: true,
            ..Self::calm(seed)
        }
    }
}

impl World {
    /// Moves the first partition, lets brokers fail meanwhile, and waits for writes without them.
    pub(crate) fn play_move(&mut self) {
        let mut random = Random::for_purpose(self.plan.seed, 61);
        self.expect("the partition is not created", |world| world.groups[0].version > 0 && world.is_settled(0));
        let old = self.wanted_brokers_of(0);
        let new = destination(&old, &mut random);
        let changes = self.counts.membership_changes + random.below(6);
        let until = self.now + STEP_MAX;
        while self.wanted_brokers_of(0) != new && self.broken().is_none() {
            if self.now > until {
                return self.fail(&format!("stuck: the move from {old:?} to {new:?} is refused"));
            }
            self.call(Node::Clients, Call::Move { group: 0, brokers: new.clone() });
            self.run_until(self.now + Duration::from_millis(500), |world| world.wanted_brokers_of(0) == new);
        }
        self.expect("the move stands still", |world| world.counts.membership_changes >= changes || world.is_settled(0));
        let delay_max = random.one_of(&[1, 5_000, 300_000]);
        self.run_for(random.micros(0, delay_max));

        // While the move can be cancelled, the partition needs none of its new replicas.
        let can_be_cancelled = !self.groups[0].leaving.is_empty() && !self.groups[0].may_remove;
        let needed: &[&[usize]] = if can_be_cancelled { &[&old] } else { &[&old, &new] };
        let mut zone = failing(needed, &[&new[..], &old[..]].concat(), &mut random);
        let written = (0..BROKERS).filter_map(|broker| self.end_on(broker)).max().unwrap_or(Offset::ZERO);
        self.fail_brokers(&zone, &mut random);
        let what = format!("no writes without the brokers {zone:?} in a move from {old:?} to {new:?}");
        if let Some(&target) = zone.iter().find(|broker| !old.contains(broker))
            && can_be_cancelled
            && random.one_in(3)
        {
            self.give_empty_disk(target);
            // It returns, and may lead before the producer's next write. Only the others can have given it the log.
            zone.retain(|broker| *broker != target);
        }
        self.expect(&what, |world| {
            let leader = world.leader_of(0).filter(|leader| !zone.contains(leader));
            let handle = leader.and_then(|leader| world.brokers[leader].handle(world.groups[0].tp));
            handle.is_some_and(|handle| handle.status().high_watermark > written)
        });
        // The move may go on without them.
        self.run_for(Duration::from_millis(random.one_of(&[0, 0, 0, 4_000])));
    }

    /// Cuts the brokers `zone` off, or cuts their power. Other brokers may crash at the same moment, and start again.
    fn fail_brokers(&mut self, zone: &[usize], random: &mut Random) {
        self.note("zone", &[zone.len() as u64], || format!("the brokers with the indexes {zone:?} fail"));
        if random.one_in(2) {
            self.cut_brokers_off(zone);
        } else {
            zone.iter().for_each(|&broker| self.cut_power(broker));
        }
        let crashing_permille = random.one_of(&[0, 0, 400, 1_000]);
        for broker in (0..BROKERS).filter(|broker| !zone.contains(broker)) {
            if random.permille(crashing_permille) {
                self.kill(broker, random.one_of(&[Crash::Power, Crash::Process]), random.millis(20, 500));
            }
        }
    }

    fn end_on(&self, broker: usize) -> Option<Offset> {
        Some(self.brokers[broker].handle(self.groups[0].tp)?.status().end_offset)
    }

    fn expect(&mut self, otherwise: &str, is_so: impl Fn(&Self) -> bool) {
        if !self.run_until(self.now + STEP_MAX, is_so) {
            self.fail(&format!("stuck: {otherwise}: {}", self.describe(0)));
        }
    }
}

/// Draws the brokers to which a partition on `old` moves. Half of the moves replace one replica; the others may replace
/// all, and change their number.
fn destination(old: &[usize], random: &mut Random) -> Vec<usize> {
    let mut new = old.to_vec();
    if random.one_in(2) {
        let free: Vec<usize> = (0..BROKERS).filter(|broker| !old.contains(broker)).collect();
        new[random.index(old.len())] = random.one_of(&free);
    }
    while new.len() == old.len() && new.iter().all(|broker| old.contains(broker)) {
        let (mut all, count) = (Vec::from_iter(0..BROKERS), random.one_of(&[1, 2, 3, 3, 3, 5]));
        new = (0..count).filter_map(|_| random.take(&mut all)).collect();
    }
    new
}

/// Draws as many of the brokers `involved` as can fail while each of the sets `needed` keeps a majority.
fn failing(needed: &[&[usize]], involved: &[usize], random: &mut Random) -> Vec<usize> {
    let (mut zone, mut left) = (Vec::new(), involved.to_vec());
    while zone.len() < ZONE && !left.is_empty() {
        let broker = left[random.index(left.len())];
        left.retain(|other| *other != broker);
        zone.push(broker);
        if needed.iter().any(|set| 2 * set.iter().filter(|it| !zone.contains(*it)).count() <= set.len()) {
            zone.pop();
        }
    }
    zone
}
