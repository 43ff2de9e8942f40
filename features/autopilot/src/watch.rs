//! What this controller has seen happen, and when: deaths of brokers and disks, and the progress of moves.
//!
//! None of it is stored. A new controller counts every time from its own start, so it acts later, but never earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation, Rule};
use flowstone_coordination::metadata::table::{BrokerEntry, MetadataTable};
use flowstone_coordination::metadata::unfit::{Unfit, UnfitBrokers};
use flowstone_protocol::{BrokerId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::action::{Action, ActionKind, brokers};
use crate::loads::Loads;
use crate::times::{Times, roughly};

/// How long the disks' figures may lag behind a move that has ended. They arrive with the heartbeats.
const DISK_LAG: Duration = Duration::from_secs(5);
/// How long a disk must work before its fault is forgotten. A disk that works now and then is healed all the same.
const FAULT_REMEMBERED_FOR: Duration = Duration::from_secs(120);

/// Returns whether the replica's broker is alive, can serve, and still has the replica's data directory.
pub(crate) fn is_up(table: &MetadataTable, unfit: &UnfitBrokers, place: &ReplicaLocation) -> bool {
    table.broker(place.broker).is_some_and(|broker| !broker.fenced && broker.directory == place.directory)
        && unfit.outage(place.broker).is_none()
}

/// Returns the replicas that a move keeps. The move cannot end while one of them is down.
pub(crate) fn kept(entry: &PartitionEntry) -> impl Iterator<Item = &ReplicaLocation> {
    entry.replicas().iter().filter(|place| entry.before().contains(&place.replica))
}

pub(crate) fn has_majority(table: &MetadataTable, unfit: &UnfitBrokers, entry: &PartitionEntry) -> bool {
    let voters = entry.voters();
    voters.iter().filter(|place| is_up(table, unfit, place)).count() > voters.len() / 2
}

/// Returns the numbers of dead brokers and of all brokers, if more than a third are dead. That is more likely a split
/// of the network than a loss. Dead brokers without replicas do not count: a healed one need not be decommissioned.
/// A broker with a faulty disk counts as dead, because disks may share a storage network.
pub(crate) fn split(table: &MetadataTable, unfit: &UnfitBrokers) -> Option<(usize, usize)> {
    let dead = table.brokers().filter(|broker| is_lost(broker, unfit) && holds_replicas(table, broker.id)).count();
    let all = dead + table.brokers().filter(|broker| !is_lost(broker, unfit)).count();
    (dead * 3 > all && !is_injected(Bug::HealDuringSplit)).then_some((dead, all))
}

/// Returns whether the broker is healed if it stays as it is.
pub(crate) fn is_lost(broker: &BrokerEntry, unfit: &UnfitBrokers) -> bool {
    broker.fenced || unfit.cannot_store(broker.id)
}

fn holds_replicas(table: &MetadataTable, broker: BrokerId) -> bool {
    let load = table.load(broker);
    load.replicas + load.leaving > 0
}

/// A move under way, of the autopilot or of a person.
#[derive(Clone, Debug)]
pub(crate) struct Flight {
    to: Vec<BrokerId>,
    pub(crate) joining: Vec<BrokerId>,
    pub(crate) leaving: Vec<BrokerId>,
    /// Bytes of all new replicas together.
    copied: u64,
    progress_at: Instant,
}

impl Flight {
    fn new(from: &[BrokerId], to: Vec<BrokerId>, now: Instant) -> Self {
        let only = |of: &[BrokerId], not: &[BrokerId]| -> Vec<BrokerId> {
            of.iter().copied().filter(|broker| !not.contains(broker)).collect()
        };
        Self { joining: only(&to, from), leaving: only(from, &to), to, copied: 0, progress_at: now }
    }
}

/// The loss of a broker's process, or of its disk.
#[derive(Clone, Copy, Debug)]
struct Death {
    since: Instant,
    incarnation: u64,
    /// The fault of the disk, if the broker had one at this or an earlier observation.
    disk: Option<Unfit>,
    is_fenced: bool,
    /// Since when the broker seems to work again. Only a fault of the disk is remembered then.
    works_since: Option<Instant>,
    /// Whether an earlier controller has begun to heal this broker, and so has already waited.
    was_overdue: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub(crate) began: Instant,
    /// The last time at which more than a third of the brokers were dead. After a split, brokers return one by one, so
    /// `autopilot.dead_after` counts from here.
    split_at: Instant,
    dead: BTreeMap<BrokerId, Death>,
    /// The live brokers with their incarnations, and the time of the last change.
    live: Vec<(BrokerId, u64)>,
    pub(crate) live_since: Instant,
    /// All registered brokers; `None` before the first observation.
    known: Option<BTreeSet<BrokerId>>,
    /// Whether a broker has joined since the balance was last examined.
    pub(crate) has_new_broker: bool,
    /// Whether balancing has started, and goes on until every broker is within the narrow band.
    pub(crate) is_balancing: bool,
    /// Whether sizes had weight in the last plan.
    pub(crate) weighs_bytes: bool,
    pub(crate) flights: BTreeMap<TopicPartition, Flight>,
    /// Moves that have ended within [`DISK_LAG`].
    pub(crate) landed: Vec<(TopicPartition, Flight, Instant)>,
    /// Partitions whose replicas have moved within the window.
    pub(crate) moved: BTreeMap<TopicPartition, Instant>,
    /// Partitions whose leader was chosen within the window. Their followers may still move.
    pub(crate) led: BTreeMap<TopicPartition, Instant>,
    /// Brokers to which a move was given up within the window.
    pub(crate) shunned: BTreeMap<BrokerId, Instant>,
}

impl Watch {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            began: now,
            split_at: now,
            dead: BTreeMap::new(),
            live: Vec::new(),
            live_since: now,
            known: None,
            has_new_broker: false,
            is_balancing: false,
            weighs_bytes: false,
            flights: BTreeMap::new(),
            landed: Vec::new(),
            moved: BTreeMap::new(),
            led: BTreeMap::new(),
            shunned: BTreeMap::new(),
        }
    }

    /// Compares the metadata with what was seen before. Returns whether a move has ended.
    pub(crate) fn observe(
        &mut self,
        table: &MetadataTable,
        unfit: &UnfitBrokers,
        loads: &Loads,
        times: &Times,
        now: Instant,
    ) -> bool {
        let is_first = self.known.is_none();
        self.observe_deaths(table, unfit, now);
        self.observe_brokers(table, unfit, now);
        if is_first {
            self.inherit(table);
        }
        let is_split = split(table, unfit).is_some();
        if is_split {
            self.split_at = now;
            self.dead.values_mut().for_each(|death| death.was_overdue = false);
        }
        let is_recent = |since: &Instant| now.saturating_duration_since(*since) < times.window;
        self.moved.retain(|_, since| is_recent(since));
        self.led.retain(|_, since| is_recent(since));
        self.shunned.retain(|_, since| is_recent(since));
        self.landed.retain(|(_, _, at)| now.saturating_duration_since(*at) < DISK_LAG);
        let has_landed = self.land(table, now);
        self.observe_progress(table, unfit, loads, is_split, now);
        has_landed
    }

    fn observe_deaths(&mut self, table: &MetadataTable, unfit: &UnfitBrokers, now: Instant) {
        self.dead.retain(|broker, death| {
            table.broker(*broker).is_some_and(|known| match death.disk {
                // A restart does not repair a disk.
                Some(_) => death.works_since.is_none_or(|at| now.saturating_duration_since(at) < FAULT_REMEMBERED_FOR),
                None => known.fenced && known.incarnation == death.incarnation,
            })
        });
        for broker in table.brokers() {
            if is_lost(broker, unfit) {
                let (incarnation, is_fenced) = (broker.incarnation, broker.fenced);
                let new =
                    Death { since: now, incarnation, disk: None, is_fenced, works_since: None, was_overdue: false };
                let death = self.dead.entry(broker.id).or_insert(new);
                let disk = unfit.outage(broker.id).filter(|reason| reason.is_disk_fault()).or(death.disk);
                *death = Death { disk, is_fenced, works_since: None, ..*death };
            } else if let Some(death) = self.dead.get_mut(&broker.id) {
                death.works_since.get_or_insert(now);
            }
        }
    }

    fn observe_brokers(&mut self, table: &MetadataTable, unfit: &UnfitBrokers, now: Instant) {
        let live =
            table.brokers().filter(|broker| !is_lost(broker, unfit)).map(|broker| (broker.id, broker.incarnation));
        let live: Vec<_> = live.collect();
        if live != self.live {
            (self.live, self.live_since) = (live, now);
        }
        let all: BTreeSet<BrokerId> = table.brokers().map(|broker| broker.id).collect();
        self.has_new_broker |= self.known.as_ref().is_some_and(|known| !all.is_subset(known));
        self.known = Some(all);
    }

    /// Continues where the last controller stopped, as far as its moves show that.
    fn inherit(&mut self, table: &MetadataTable) {
        for (_, entry) in table.changing() {
            self.is_balancing |= entry.autopilot_rule() == Some(Rule::Replicas);
            for place in entry.leaving().iter().filter(|_| entry.autopilot_rule() == Some(Rule::Heal)) {
                self.dead.entry(place.broker).and_modify(|death| death.was_overdue = true);
            }
        }
    }

    fn land(&mut self, table: &MetadataTable, now: Instant) -> bool {
        let mut has_landed = false;
        for (tp, flight) in std::mem::take(&mut self.flights) {
            let entry = table.partition(tp);
            let target = entry.map(|entry| brokers(entry.replicas())).unwrap_or_default();
            if entry.is_some_and(PartitionEntry::is_changing) && target == flight.to {
                self.flights.insert(tp, flight);
                continue;
            }
            let has_arrived = flight.joining.iter().all(|broker| target.contains(broker));
            has_landed = true;
            self.moved.insert(tp, now);
            if has_arrived {
                self.landed.push((tp, flight, now));
            }
        }
        has_landed
    }

    fn observe_progress(
        &mut self,
        table: &MetadataTable,
        unfit: &UnfitBrokers,
        loads: &Loads,
        is_split: bool,
        now: Instant,
    ) {
        for (tp, entry) in table.changing() {
            let flight = self.flights.entry(tp).or_insert_with(|| Flight {
                joining: entry.joining().map(|place| place.broker).collect(),
                leaving: brokers(entry.leaving()),
                ..Flight::new(&[], brokers(entry.replicas()), now)
            });
            let copied = flight.joining.iter().map(|broker| loads.copied(*broker, tp)).fold(0, u64::saturating_add);
            // Another target would not help a move that waits for the partition's other replicas.
            let is_held_up =
                is_split || !has_majority(table, unfit, entry) || kept(entry).any(|place| !is_up(table, unfit, place));
            if copied > flight.copied || is_held_up {
                flight.progress_at = now;
            } else if copied == 0 {
                // The copy may be queued behind others on its broker.
                let others = flight.joining.iter().filter_map(|broker| loads.heard(*broker)?.copied_at);
                flight.progress_at = others.fold(flight.progress_at, Instant::max);
            }
            flight.copied = copied;
        }
    }

    /// Notes an action that the metadata has accepted.
    pub(crate) fn carried_out(&mut self, action: &Action, now: Instant) {
        let flight = Flight::new(&action.from, action.to.clone(), now);
        match action.kind {
            // A small move may end before the next observation.
            ActionKind::Move => _ = self.flights.insert(action.tp, flight),
            ActionKind::Lead => _ = self.led.insert(action.tp, now),
            ActionKind::GiveUp => self.shunned.extend(flight.leaving.into_iter().map(|broker| (broker, now))),
            ActionKind::Cancel => {}
        }
    }

    /// Returns how long this controller has known the broker to be dead, or its disk to be faulty; `None` if it works.
    pub(crate) fn dead_for(&self, broker: BrokerId, now: Instant) -> Option<Duration> {
        let death = self.dead.get(&broker).filter(|death| death.works_since.is_none())?;
        Some(now.saturating_duration_since(death.since))
    }

    /// Returns the fault of the broker's disk, if that is why it is healed.
    pub(crate) fn disk_fault(&self, broker: BrokerId) -> Option<Unfit> {
        self.dead.get(&broker).filter(|death| !death.is_fenced)?.disk
    }

    /// Returns whether the broker's disk is faulty, or was a moment ago.
    pub(crate) fn doubts_disk(&self, broker: BrokerId) -> bool {
        self.dead.get(&broker).is_some_and(|death| death.disk.is_some())
    }

    /// Describes for people how and since when the broker is lost.
    pub(crate) fn describe_loss(&self, broker: BrokerId, now: Instant) -> String {
        let time = roughly(self.dead_for(broker, now).unwrap_or_default());
        match self.disk_fault(broker) {
            Some(Unfit::HungDisk) => format!("the disk of broker {broker} has been hanging for {time}"),
            Some(_) => format!("the disk of broker {broker} has been failing for {time}"),
            None if self.doubts_disk(broker) => {
                format!("broker {broker} is down, and its disk began to fail {time} ago")
            }
            None => format!("broker {broker} has been dead for {time}"),
        }
    }

    /// Returns the dead brokers that are not in maintenance, each with the time until it is healed.
    pub(crate) fn until_overdue(&self, table: &MetadataTable, now: Instant) -> BTreeMap<BrokerId, Duration> {
        let dead_after = table.autopilot_settings().dead_after;
        let left = |death: &Death| match death.was_overdue {
            true => Duration::ZERO,
            false => dead_after.saturating_sub(now.saturating_duration_since(death.since.max(self.split_at))),
        };
        let dead =
            self.dead.iter().filter(|(broker, death)| death.works_since.is_none() && !table.is_maintained(**broker));
        dead.map(|(broker, death)| (*broker, left(death))).collect()
    }

    pub(crate) fn is_stalled(&self, tp: TopicPartition, times: &Times, now: Instant) -> bool {
        self.flights.get(&tp).is_some_and(|flight| now.saturating_duration_since(flight.progress_at) >= times.stall)
    }
}
