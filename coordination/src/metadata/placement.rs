//! Places the replicas that one command creates. It asks [`Ranking`] for each, and counts the replica for the next
//! choice.

use std::collections::{BTreeMap, HashMap};

use flowstone_basics::random::{Random, mix};
use flowstone_protocol::{BrokerId, DirectoryId, ReplicaId, TopicPartition};

use super::change::ReplicaLocation;
use super::ranking::{BrokerCondition, Counts, Evenness, Prospect, Ranking};
use super::table::{MetadataTable, Topic};
use super::unfit::UnfitBrokers;
use super::usage::Usage;

/// A move of a partition's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub topic: String,
    pub tp: TopicPartition,
    /// Brokers that host the partition before the move, the preferred leader first. `to` is ordered in the same way.
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
}

/// Source of replica ids and of the choices among equal brokers. Its seed keeps replica placement deterministic.
#[derive(Clone, Debug)]
pub struct SeededRandom(Random);

impl SeededRandom {
    pub fn from_seed(seed: u64) -> Self {
        Self(Random::from_seed(seed))
    }

    /// Returns the next pseudo-random number. It is never 0, so that it can serve as a replica id.
    pub(crate) fn next(&mut self) -> u64 {
        loop {
            let bits = self.0.bits();
            if bits != 0 {
                return bits;
            }
        }
    }

    pub fn replica(&mut self) -> ReplicaId {
        ReplicaId::new(self.next())
    }
}

/// A broker that may get replicas, and its current load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub broker: BrokerId,
    pub directory: DirectoryId,
    condition: BrokerCondition,
    busy: bool,
    /// Free bytes of the disk, less those of the replicas that are on their way to it.
    free_bytes: u64,
    /// The part of `free_bytes` that is below `autopilot.disk_max`.
    spare_bytes: u64,
    rack: usize,
    replicas: u32,
    preferred: u32,
    replicas_here: u32,
    preferred_here: u32,
}

impl Candidate {
    fn reserve(&mut self, bytes: u64) {
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
        self.spare_bytes = self.spare_bytes.saturating_sub(bytes);
    }
}

/// A replica for which a broker is sought.
#[derive(Clone, Copy, Debug)]
struct Sought {
    is_preferred: bool,
    bytes: u64,
    minds_disk_max: bool,
}

/// State for placing new replicas: the candidate brokers and their loads, which are updated after each placement.
#[derive(Clone, Debug)]
pub struct Placement {
    ranking: Ranking,
    candidates: Vec<Candidate>,
    /// Rack of each broker, including brokers that accept no replicas. Each rack name is represented by a number.
    racks: HashMap<BrokerId, usize>,
}

impl Placement {
    /// Creates the placement state, with every broker that accepts replicas as a candidate.
    pub fn of(table: &MetadataTable) -> Self {
        Self::over(table, Ranking::Move)
    }

    /// Creates the placement state for new partitions. Fenced brokers are candidates too, but are chosen last.
    pub fn of_new(table: &MetadataTable) -> Self {
        Self::over(table, Ranking::NewPartition)
    }

    fn over(table: &MetadataTable, ranking: Ranking) -> Self {
        let mut numbers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut racks = HashMap::new();
        for broker in table.brokers() {
            let next = numbers.len();
            racks.insert(broker.id, *numbers.entry(&broker.rack).or_insert(next));
        }
        let unfit = UnfitBrokers::default().with_metadata(table);
        let candidates = table.brokers().map(|broker| {
            let load = table.load(broker.id);
            Candidate {
                broker: broker.id,
                directory: broker.directory,
                condition: BrokerCondition::of(broker, &unfit),
                busy: false,
                free_bytes: u64::MAX,
                spare_bytes: u64::MAX,
                rack: racks[&broker.id],
                replicas: load.replicas,
                preferred: load.preferred,
                replicas_here: 0,
                preferred_here: 0,
            }
        });
        Self { ranking, candidates: candidates.filter(|it| ranking.admits(it.condition)).collect(), racks }
    }

    /// Takes the brokers' disks and loads into account, and the bytes that moves under way bring to them.
    #[must_use]
    pub fn knowing(mut self, table: &MetadataTable, usage: &Usage) -> Self {
        let mut incoming: HashMap<BrokerId, u64> = HashMap::new();
        for (tp, entry) in table.changing() {
            for place in entry.joining() {
                let bytes = incoming.entry(place.broker).or_default();
                *bytes = bytes.saturating_add(usage.bytes_of(tp));
            }
        }
        let (disk_max, unfit) = (table.autopilot_settings().disk_max(), usage.unfit_brokers(table));
        // A broker that has not reported its disk is no better than the best that has. Otherwise it would get every
        // partition of a new topic while the others are above the limit.
        let reported = self.candidates.iter().map(|it| it.broker).filter(|broker| usage.disks.contains_key(broker));
        let most_spare = reported.map(|broker| usage.bytes_below(broker, disk_max)).max().unwrap_or(u64::MAX);
        for candidate in &mut self.candidates {
            let broker = candidate.broker;
            candidate.condition =
                table.broker(broker).map_or(candidate.condition, |known| BrokerCondition::of(known, &unfit));
            candidate.busy = usage.measured.busy.contains(&broker);
            candidate.free_bytes = usage.free_bytes(broker);
            candidate.spare_bytes = usage.bytes_below(broker, disk_max).min(most_spare);
            candidate.reserve(incoming.get(&broker).copied().unwrap_or_default());
        }
        self
    }

    /// Excludes `broker` from the brokers on which new replicas may be placed.
    #[must_use]
    pub fn without(mut self, broker: BrokerId) -> Self {
        self.candidates.retain(|candidate| candidate.broker != broker);
        self
    }

    pub(super) fn len(&self) -> usize {
        self.candidates.len()
    }

    /// Puts another of a partition's `brokers` first if the first one should stay a follower.
    pub(super) fn order(&self, brokers: &mut [BrokerId]) {
        let condition = |broker: BrokerId| self.candidates.iter().find(|it| it.broker == broker).map(|it| it.condition);
        if condition(brokers[0]).is_some_and(BrokerCondition::stays_follower)
            && let Some(other) = brokers.iter().position(|it| condition(*it).is_some_and(BrokerCondition::may_lead))
        {
            brokers.swap(0, other);
        }
    }

    fn rack(&self, broker: BrokerId) -> Option<usize> {
        self.racks.get(&broker).copied()
    }

    /// Counts each broker's existing replicas of `topic`, so that the next placements spread that topic evenly.
    pub fn focus(&mut self, topic: &Topic) {
        let mut here: HashMap<BrokerId, (u32, u32)> = HashMap::new();
        for entry in topic.partitions.iter() {
            for (order, place) in entry.replicas().iter().enumerate() {
                let (replicas, preferred) = here.entry(place.broker).or_default();
                *replicas += 1;
                *preferred += u32::from(order == 0);
            }
        }
        for candidate in &mut self.candidates {
            (candidate.replicas_here, candidate.preferred_here) =
                here.get(&candidate.broker).copied().unwrap_or_default();
        }
    }

    /// Chooses the locations of one new partition's `replicas` replicas, each on a different broker. Returns them with
    /// the preferred leader first.
    ///
    /// The caller must ensure that at least `replicas` brokers are candidates for new replicas.
    pub fn partition(&mut self, replicas: u32, draws: &mut SeededRandom) -> Vec<ReplicaLocation> {
        assert!(self.len() >= replicas as usize, "{} candidates for {replicas} replicas", self.len());
        let mut places: Vec<ReplicaLocation> = Vec::with_capacity(replicas as usize);
        // If the partition must use a disk above the limit anyway, such a broker may also lead. Otherwise the few others
        // would lead everything.
        let spare =
            self.candidates.iter().filter(|it| Ranking::Move.admits(it.condition) && it.spare_bytes > 0).count();
        for order in 0..replicas {
            let sought =
                Sought { is_preferred: order == 0, bytes: 0, minds_disk_max: order > 0 || spare >= replicas as usize };
            let taken: Vec<BrokerId> = places.iter().map(|place| place.broker).collect();
            if let Some(chosen) = self.pick(&taken, &taken, sought, draws) {
                places.push(ReplicaLocation {
                    broker: chosen.broker,
                    directory: chosen.directory,
                    replica: draws.replica(),
                });
            }
        }
        places
    }

    /// Chooses a broker for a new replica, and counts the replica in that broker's load. `kept` lists the brokers of
    /// the partition's other replicas, whose racks are avoided. `is_preferred` is set if the replica will be the
    /// preferred leader. Never chooses a broker in `excluded`, and returns `None` if no other candidate is left.
    pub fn choose(
        &mut self,
        kept: &[BrokerId],
        excluded: &[BrokerId],
        is_preferred: bool,
        draws: &mut SeededRandom,
    ) -> Option<Candidate> {
        self.choose_for(0, kept, excluded, is_preferred, draws)
    }

    /// Does the same as [`Self::choose`] for a replica that will copy `bytes`.
    pub fn choose_for(
        &mut self,
        bytes: u64,
        kept: &[BrokerId],
        excluded: &[BrokerId],
        is_preferred: bool,
        draws: &mut SeededRandom,
    ) -> Option<Candidate> {
        self.pick(kept, excluded, Sought { is_preferred, bytes, minds_disk_max: true }, draws)
    }

    fn pick(
        &mut self,
        kept: &[BrokerId],
        excluded: &[BrokerId],
        Sought { is_preferred, bytes, minds_disk_max }: Sought,
        draws: &mut SeededRandom,
    ) -> Option<Candidate> {
        // Ties are broken at random, so that brokers do not form fixed groups that share all their partitions. When a
        // broker dies, all others then take over a part of its load.
        let salt = draws.next();
        let in_rack = |rack: usize| kept.iter().filter(|broker| self.rack(**broker) == Some(rack)).count();
        let prospect = |it: &Candidate| {
            let leaders = Counts { of_topic: it.preferred_here, is_busy: it.busy, of_all_topics: it.preferred };
            Prospect {
                broker: it.broker,
                condition: it.condition,
                lacks_space: bytes >= it.free_bytes,
                passes_limit: minds_disk_max && bytes >= it.spare_bytes,
                filling: 0.0,
                in_rack: in_rack(it.rack),
                evenness: Evenness {
                    added_cost: 0.0,
                    leaders: if is_preferred { leaders } else { Counts::default() },
                    replicas: Counts { of_topic: it.replicas_here, is_busy: it.busy, of_all_topics: it.replicas },
                    lot: mix(salt ^ it.broker.get() as u64),
                },
            }
        };
        let open = self.candidates.iter().enumerate().filter(|(_, it)| !excluded.contains(&it.broker));
        let best = self.ranking.best(open.map(|(index, it)| (index, prospect(it))))?;
        let chosen = &mut self.candidates[best];
        chosen.reserve(bytes);
        chosen.replicas += 1;
        chosen.replicas_here += 1;
        chosen.preferred += u32::from(is_preferred);
        chosen.preferred_here += u32::from(is_preferred);
        Some(*chosen)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::super::testing::Cluster;
    use super::*;

    /// Returns (replica count, preferred-leader count) for each broker.
    fn counts(placed: &[Vec<ReplicaLocation>], brokers: usize) -> Vec<(usize, usize)> {
        let mut counts = vec![(0, 0); brokers];
        for partition in placed {
            for (order, place) in partition.iter().enumerate() {
                counts[place.broker.get() as usize - 1].0 += 1;
                counts[place.broker.get() as usize - 1].1 += usize::from(order == 0);
            }
        }
        counts
    }

    #[test]
    fn replicas_are_spread_over_racks_and_brokers() {
        for racks in [&["", "", ""][..], &["a", "a", "b", "b", "c", "c"], &["a", "a", "a", "b", "b", "b"]] {
            let cluster = Cluster::of_racks(racks);
            let mut placement = Placement::of(cluster.table());
            let mut draws = SeededRandom::from_seed(7);
            let placed: Vec<_> = (0..60).map(|_| placement.partition(3, &mut draws)).collect();
            let mut ids = HashSet::new();
            for partition in &placed {
                let brokers: HashSet<usize> = partition.iter().map(|place| place.broker.get() as usize - 1).collect();
                assert_eq!(brokers.len(), 3);
                let distinct: HashSet<&str> = brokers.iter().map(|id| racks[*id]).collect();
                assert_eq!(distinct.len(), racks.iter().collect::<HashSet<_>>().len().min(3));
                assert!(partition.iter().all(|place| ids.insert(place.replica)));
            }
            let counts = counts(&placed, racks.len());
            let even = (180 / racks.len(), 60 / racks.len());
            assert!(counts.iter().all(|(_, preferred)| *preferred == even.1), "{counts:?}");
            assert!(counts.iter().all(|(replicas, _)| replicas.abs_diff(even.0) <= 1), "{counts:?}");
            // Every two brokers share some partition, unless the racks rule it out.
            let pairs: HashSet<(i32, i32)> = placed
                .iter()
                .flat_map(|places| places.iter().flat_map(|a| places.iter().map(|b| (a.broker.get(), b.broker.get()))))
                .filter(|(a, b)| a < b)
                .collect();
            let apart = if racks.len() == 6 && racks[2] == "b" { 3 } else { 0 };
            assert_eq!(pairs.len(), racks.len() * (racks.len() - 1) / 2 - apart, "{racks:?}: {pairs:?}");
        }
    }

    #[test]
    fn fenced_brokers_are_chosen_last_and_never_preferred() {
        let mut cluster = Cluster::of_racks(&["a", "b", "c", "a"]);
        cluster.fence(2);
        let (mut placement, mut draws) = (Placement::of_new(cluster.table()), SeededRandom::from_seed(7));
        for _ in 0..40 {
            let brokers =
                |places: Vec<ReplicaLocation>| places.iter().map(|place| place.broker.get()).collect::<Vec<_>>();
            let three = brokers(placement.partition(3, &mut draws));
            assert!(!three.contains(&2), "there are three others: {three:?}");
            let four = brokers(placement.partition(4, &mut draws));
            assert_eq!(four[3], 2, "{four:?}");
        }
        assert_eq!(Placement::of(cluster.table()).len(), 3, "nothing is moved to one that is down");
    }

    #[test]
    fn new_topic_is_spread_evenly_despite_empty_broker() {
        let mut cluster = Cluster::of(3);
        cluster.create("old", 30, 1);
        cluster.register(4);
        let mut placement = Placement::of(cluster.table());
        let mut draws = SeededRandom::from_seed(1);
        let placed: Vec<_> = (0..8).map(|_| placement.partition(1, &mut draws)).collect();
        assert_eq!(counts(&placed, 4), [(2, 2); 4], "even within the topic");
        let mut placement = Placement::of(cluster.table());
        let placed: Vec<_> = (0..8).map(|_| placement.partition(2, &mut draws)).collect();
        assert_eq!(counts(&placed, 4), [(4, 2); 4], "followers as well");
        let mut placement = Placement::of(cluster.table());
        assert_eq!(
            placement.partition(1, &mut draws)[0].broker,
            BrokerId::new(4),
            "a single replica goes to the least loaded broker"
        );
    }

    #[test]
    fn existing_replicas_of_topic_count_for_placement() {
        let mut cluster = Cluster::of(2);
        cluster.create("t", 1, 1);
        let topic = cluster.topic("t");
        let holder = topic.partitions.get(0).expect("there").replicas()[0].broker;
        let mut placement = Placement::of(cluster.table());
        placement.focus(&topic);
        let placed = placement.partition(1, &mut SeededRandom::from_seed(3));
        assert_ne!(placed[0].broker, holder);
    }

    #[test]
    fn same_seed_gives_same_placement() {
        let cluster = Cluster::of(3);
        let placed = |seed| Placement::of(cluster.table()).partition(2, &mut SeededRandom::from_seed(seed));
        assert_eq!(placed(1), placed(1));
        assert_ne!(placed(1), placed(2));
    }
}
