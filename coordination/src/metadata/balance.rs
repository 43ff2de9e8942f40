//! Computes plans that spread replicas and preferred leaders evenly over brokers. Callers carry the plans out, a few
//! replica moves at a time.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use flowstone_protocol::{BrokerId, TopicId, TopicPartition};

use super::change::PartitionEntry;
use super::placement::{Placement, PlannedMove, SeededRandom};
use super::table::{METADATA_TOPIC_ID, MetadataTable, Topic};

/// Plan that moves all replicas off one broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Emptied {
    /// Planned moves of replicas off the broker that is being drained, at most as many as the caller asked for.
    pub moves: Vec<PlannedMove>,
    /// Partitions whose replica must stay on the draining broker because no other broker can take it.
    pub stuck: Vec<TopicPartition>,
}

/// Plans up to `moves_max` replica moves that drain `broker`. Skips partitions that are already being reassigned.
pub fn emptied(table: &MetadataTable, broker: BrokerId, moves_max: usize, draws: &mut SeededRandom) -> Emptied {
    let mut emptied = Emptied::default();
    let mut placement = Placement::of(table).without(broker);
    let mut focused: Option<TopicId> = None;
    for (topic, tp, entry) in table.entries() {
        let Some(order) = entry.replicas().iter().position(|place| place.broker == broker) else { continue };
        if entry.is_changing() {
            continue;
        }
        if emptied.moves.len() >= moves_max {
            break;
        }
        if focused.replace(topic.id) != Some(topic.id) {
            placement.focus(topic);
        }
        let from: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
        let kept: Vec<BrokerId> = from.iter().copied().filter(|other| *other != broker).collect();
        match placement.choose(&kept, &from, order == 0, draws) {
            Some(chosen) => {
                let mut to = from.clone();
                to[order] = chosen.broker;
                emptied.moves.push(PlannedMove { topic: topic.name.clone(), tp, from, to });
            }
            None => emptied.stuck.push(tp),
        }
    }
    emptied
}

/// Changes that spread replicas and leaders evenly over the brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Planned partition reassignments: first those that copy a replica to another broker, then those that only change
    /// the preferred leader.
    pub moves: Vec<PlannedMove>,
    /// Planned leadership transfers, as pairs of a partition and its preferred leader. There is one pair for each
    /// partition whose current leader is not the preferred one.
    pub transfers: Vec<(TopicPartition, BrokerId)>,
    /// Whether more moves are needed than the plan contains, because the planner stopped at the caller's limit
    /// `moves_max`.
    pub more: bool,
}

/// A partition, with its replicas before and after the planned moves.
#[derive(Debug)]
struct Planned {
    topic: Arc<Topic>,
    tp: TopicPartition,
    bytes: u64,
    from: Vec<BrokerId>,
    to: Vec<BrokerId>,
}

/// Plans moves that spread replicas and preferred leaders evenly over the brokers that accept replicas.
///
/// The plan first puts each partition's replicas into different racks, then evens out the brokers' replica counts. The
/// smallest partitions move first; `bytes` holds the size of each partition.
///
/// - Skips partitions whose replicas are being changed, or that have a replica on a broker that is down.
/// - Plans at most `moves_max` moves that copy data, and no such moves if `leaders_only` is true.
/// - Iterates over all partitions more than once, so pass a copy of the metadata table instead of holding its lock.
pub fn plan(table: &MetadataTable, bytes: &HashMap<TopicPartition, u64>, moves_max: usize, leaders_only: bool) -> Plan {
    let placement = Placement::of(table);
    let able: HashSet<BrokerId> =
        table.brokers().filter(|broker| broker.takes_replicas()).map(|broker| broker.id).collect();
    let is_up = |broker: BrokerId| table.broker(broker).is_some_and(|broker| !broker.fenced);
    let movable =
        |entry: &PartitionEntry| !entry.is_changing() && entry.replicas().iter().all(|place| is_up(place.broker));
    let partitions = table
        .entries()
        // The operator chooses the voters of the metadata partition.
        .filter(|(topic, _, entry)| topic.id != METADATA_TOPIC_ID && movable(entry))
        .map(|(topic, tp, entry)| {
            let from: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
            let bytes = bytes.get(&tp).copied().unwrap_or_default();
            Planned { topic: Arc::clone(topic), tp, bytes, to: from.clone(), from }
        })
        .collect();
    let mut state = BalanceState { placement, partitions, able, more: false };
    if !leaders_only {
        let moved = state.spread_racks(moves_max);
        state.even_replicas(moves_max - moved, table);
    }
    state.even_leaders();
    let transfers = state.transfers(table);

    let (mut data, mut orders) = (Vec::new(), Vec::new());
    for Planned { topic, tp, from, to, .. } in state.partitions.into_iter().filter(|planned| planned.from != planned.to)
    {
        let moves_data = to.iter().any(|broker| !from.contains(broker));
        let planned = PlannedMove { topic: topic.name.clone(), tp, from, to };
        if moves_data { data.push(planned) } else { orders.push(planned) }
    }
    data.append(&mut orders);
    Plan { moves: data, transfers, more: state.more }
}

#[derive(Debug)]
struct BalanceState {
    placement: Placement,
    partitions: Vec<Planned>,
    able: HashSet<BrokerId>,
    more: bool,
}

impl BalanceState {
    /// Returns how many replicas each broker will have after the moves planned so far. Leaves out brokers that are
    /// fenced or draining.
    fn counts(&self, table: &MetadataTable) -> BTreeMap<BrokerId, i64> {
        let mut counts: BTreeMap<BrokerId, i64> =
            self.able.iter().map(|broker| (*broker, i64::from(table.load(*broker).replicas))).collect();
        for planned in &self.partitions {
            for broker in planned.from.iter().filter(|broker| !planned.to.contains(broker)) {
                counts.entry(*broker).and_modify(|count| *count -= 1);
            }
            for broker in planned.to.iter().filter(|broker| !planned.from.contains(broker)) {
                counts.entry(*broker).and_modify(|count| *count += 1);
            }
        }
        counts
    }

    /// Returns how many of `brokers` share their rack with a broker earlier in the list. The result is 0 if all are in
    /// different racks.
    fn crowding(&self, brokers: &[BrokerId]) -> usize {
        let racks: HashSet<Option<usize>> = brokers.iter().map(|broker| self.placement.rack(*broker)).collect();
        brokers.len() - racks.len()
    }

    /// For each partition with two replicas in the same rack, plans to move one replica to a rack that has none.
    /// Returns the number of moves.
    fn spread_racks(&mut self, moves_max: usize) -> usize {
        let mut draws = SeededRandom::from_seed(0);
        let mut moved = 0;
        for index in 0..self.partitions.len() {
            let to = self.partitions[index].to.clone();
            if self.crowding(&to) == 0 {
                continue;
            }
            let rack = |broker: BrokerId| self.placement.rack(broker);
            // Moves the last replica that shares its rack, so that the preferred leader stays.
            let crowded = (0..to.len()).rev().find(|order| {
                to.iter().enumerate().any(|(other, broker)| other != *order && rack(*broker) == rack(to[*order]))
            });
            let Some(order) = crowded else { continue };
            let kept: Vec<BrokerId> = to.iter().copied().filter(|broker| *broker != to[order]).collect();
            let mut placement = self.placement.clone();
            let Some(chosen) = placement.choose(&kept, &to, order == 0, &mut draws) else { continue };
            let mut better = to.clone();
            better[order] = chosen.broker;
            if self.crowding(&better) >= self.crowding(&to) {
                continue;
            }
            if moved == moves_max {
                self.more = true;
                break;
            }
            self.placement = placement;
            self.partitions[index].to = better;
            moved += 1;
        }
        moved
    }

    /// Plans replica moves from the most loaded brokers to the least loaded. Stops when the replica counts differ by at
    /// most one, no move is possible, or `moves_max` is reached.
    fn even_replicas(&mut self, moves_max: usize, table: &MetadataTable) {
        let mut counts = self.counts(table);
        let mut held: HashMap<BrokerId, Vec<usize>> = HashMap::new();
        let mut of_topic: HashMap<(TopicId, BrokerId), i64> = HashMap::new();
        for (index, planned) in self.partitions.iter().enumerate() {
            for broker in &planned.to {
                held.entry(*broker).or_default().push(index);
                *of_topic.entry((planned.tp.topic, *broker)).or_default() += 1;
            }
        }
        // Pairs of brokers between which nothing can be moved. That stays true, because a replica is not moved twice in
        // one plan.
        let mut hopeless = HashSet::new();
        for moved in 0.. {
            let Some((index, many, few)) = self.next_move(&counts, &held, &of_topic, &mut hopeless) else { return };
            if moved == moves_max {
                self.more = true;
                return;
            }
            let planned = &mut self.partitions[index];
            for broker in planned.to.iter_mut().filter(|broker| **broker == many) {
                *broker = few;
            }
            let topic = planned.tp.topic;
            held.entry(many).or_default().retain(|held| *held != index);
            // The partition is not added to `held` of `few`: a plan moves each partition once at most.
            for (broker, by) in [(many, -1), (few, 1)] {
                counts.entry(broker).and_modify(|count| *count += by);
                *of_topic.entry((topic, broker)).or_default() += by;
            }
        }
    }

    /// Chooses the next replica to move from a broker with many replicas to a broker with few. Returns the index of its
    /// partition, the source broker and the target broker.
    fn next_move(
        &self,
        counts: &BTreeMap<BrokerId, i64>,
        held: &HashMap<BrokerId, Vec<usize>>,
        of_topic: &HashMap<(TopicId, BrokerId), i64>,
        hopeless: &mut HashSet<(BrokerId, BrokerId)>,
    ) -> Option<(usize, BrokerId, BrokerId)> {
        let mut order: Vec<(i64, BrokerId)> = counts.iter().map(|(broker, count)| (*count, *broker)).collect();
        order.sort_unstable();
        let here = |topic: TopicId, broker: BrokerId| of_topic.get(&(topic, broker)).copied().unwrap_or_default();
        for (much, many) in order.iter().rev() {
            for (little, few) in order.iter().take_while(|(little, _)| much - little >= 2) {
                debug_assert!(little < much);
                if hopeless.contains(&(*many, *few)) {
                    continue;
                }
                let best = held.get(many).into_iter().flatten().copied();
                let best = best.filter(|index| self.can_move(&self.partitions[*index], *many, *few));
                let best = best.min_by_key(|index| {
                    let Planned { tp, bytes, .. } = &self.partitions[*index];
                    (here(tp.topic, *few) - here(tp.topic, *many), *bytes, *tp)
                });
                if let Some(index) = best {
                    return Some((index, *many, *few));
                }
                hopeless.insert((*many, *few));
            }
        }
        None
    }

    /// Returns whether the partition's replica may move from the overloaded broker `many` to the underloaded broker
    /// `few`. The move must not reduce the number of racks that the partition spans.
    fn can_move(&self, planned: &Planned, many: BrokerId, few: BrokerId) -> bool {
        let Planned { from, to, .. } = planned;
        // A partition is not moved twice in one plan.
        if to.contains(&few) || to.iter().any(|broker| !from.contains(broker)) {
            return false;
        }
        let is_shared =
            |rack: Option<usize>| to.iter().any(|broker| *broker != many && self.placement.rack(*broker) == rack);
        !is_shared(self.placement.rack(few)) || is_shared(self.placement.rack(many))
    }

    /// Reassigns preferred leaders until their counts per broker differ by at most one. If an overloaded and an
    /// underloaded broker share no partition, leadership is shifted along a chain of other brokers.
    fn even_leaders(&mut self) {
        let mut preferred: BTreeMap<BrokerId, Vec<usize>> =
            self.able.iter().map(|broker| (*broker, Vec::new())).collect();
        for (index, planned) in self.partitions.iter().enumerate() {
            preferred.entry(planned.to[0]).or_default().push(index);
        }
        'next: loop {
            let mut order: Vec<(usize, BrokerId)> =
                preferred.iter().map(|(broker, led)| (led.len(), *broker)).collect();
            order.sort_unstable();
            let least = order.first().map_or(0, |(least, _)| *least);
            for (most, start) in order.into_iter().rev().take_while(|(most, _)| *most >= least + 2) {
                if let Some(path) = self.path_down(&preferred, start, most) {
                    for (index, from, to) in path {
                        let planned = &mut self.partitions[index].to;
                        if let Some(order) = planned.iter().position(|broker| *broker == to) {
                            planned.swap(0, order);
                        }
                        preferred.entry(from).or_default().retain(|led| *led != index);
                        preferred.entry(to).or_default().push(index);
                    }
                    continue 'next;
                }
            }
            return;
        }
    }

    /// Finds a chain of preferred-leader changes that moves one leadership from broker `start` to a less loaded broker.
    /// Returns each change as (partition index, old leader, new leader).
    ///
    /// `most` is the number of partitions whose preferred leader is `start`. The last broker in the chain must be the
    /// preferred leader of `most - 2` partitions or fewer.
    fn path_down(
        &self,
        preferred: &BTreeMap<BrokerId, Vec<usize>>,
        start: BrokerId,
        most: usize,
    ) -> Option<Vec<(usize, BrokerId, BrokerId)>> {
        let mut came: HashMap<BrokerId, (usize, BrokerId)> = HashMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            for index in preferred.get(&from).into_iter().flatten() {
                for to in &self.partitions[*index].to[1..] {
                    if *to == start || came.contains_key(to) || !self.able.contains(to) {
                        continue;
                    }
                    came.insert(*to, (*index, from));
                    if preferred.get(to).map_or(0, Vec::len) + 2 <= most {
                        let mut path = Vec::new();
                        let mut at = *to;
                        while let Some((index, from)) = came.get(&at) {
                            path.push((*index, *from, at));
                            at = *from;
                        }
                        return Some(path);
                    }
                    queue.push_back(*to);
                }
            }
        }
        None
    }

    fn transfers(&self, table: &MetadataTable) -> Vec<(TopicPartition, BrokerId)> {
        let transfers = self.partitions.iter().filter_map(|planned| {
            let leader = table.partition(planned.tp)?.leader()?.broker;
            let preferred = planned.to[0];
            let could_lead = planned.from.contains(&preferred) && self.able.contains(&preferred);
            (leader != preferred && could_lead).then_some((planned.tp, preferred))
        });
        transfers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::commands::{MetadataCommand, MovePartition};
    use super::super::testing::Cluster;
    use super::*;

    /// Returns (replica count, preferred-leader count) for each broker. Internal topics are not counted.
    fn counts(cluster: &Cluster) -> Vec<(usize, usize)> {
        let brokers = cluster.table().brokers().count();
        let mut counts = vec![(0, 0); brokers];
        for (topic, _, entry) in cluster.table().entries() {
            for (order, place) in entry.replicas().iter().enumerate().filter(|_| !topic.internal) {
                counts[place.broker.get() as usize - 1].0 += 1;
                counts[place.broker.get() as usize - 1].1 += usize::from(order == 0);
            }
        }
        counts
    }

    fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
        counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
    }

    fn carry_out(cluster: &mut Cluster, plan: &Plan) {
        for planned in &plan.moves {
            let command = MovePartition {
                topic: planned.topic.clone(),
                partition: planned.tp.partition.get(),
                brokers: planned.to.clone(),
                seed: cluster.draw(),
                validate_only: false,
            };
            cluster.run(MetadataCommand::MovePartition(command)).expect("as planned");
            cluster.finish_moves();
        }
    }

    #[test]
    fn new_brokers_are_filled_a_few_moves_at_a_time() {
        let mut cluster = Cluster::of(3);
        cluster.create("a", 40, 3);
        cluster.create("b", 7, 1);
        for id in 4..=5 {
            cluster.register(id);
        }
        let mut rounds = 0;
        loop {
            let plan = plan(cluster.table(), &HashMap::new(), 10, false);
            let data = plan.moves.iter().filter(|planned| planned.to.iter().any(|to| !planned.from.contains(to)));
            assert!(data.count() <= 10, "a few at a time");
            if plan.moves.is_empty() {
                break;
            }
            carry_out(&mut cluster, &plan);
            rounds += 1;
            assert!(rounds < 50, "balancing does not terminate");
        }
        let counts = counts(&cluster);
        assert!(rounds > 3, "{rounds} rounds");
        // The replicas of the metadata, on the first three brokers, count as well.
        assert!(spread(counts.iter().map(|(replicas, _)| *replicas)) <= 2, "{counts:?}");
        assert!(spread(counts.iter().map(|(_, preferred)| *preferred)) <= 1, "{counts:?}");
    }

    #[test]
    fn replicas_stay_in_different_racks_while_evening_out() {
        let mut cluster = Cluster::of_racks(&["a", "a"]);
        cluster.create("t", 12, 2);
        cluster.register_in(3, "b");
        cluster.register_in(4, "b");
        for _ in 0..10 {
            let plan = plan(cluster.table(), &HashMap::new(), 5, false);
            carry_out(&mut cluster, &plan);
        }
        for (_, tp, entry) in cluster.table().entries().filter(|(topic, ..)| !topic.internal) {
            let racks: HashSet<bool> = entry.replicas().iter().map(|place| place.broker.get() <= 2).collect();
            assert_eq!(racks.len(), 2, "{tp}: {:?}", entry.replicas());
        }
        let counts = counts(&cluster);
        assert!(spread(counts.iter().map(|(replicas, _)| *replicas)) <= 2, "{counts:?}");
    }

    #[test]
    fn replicas_sharing_rack_are_separated_despite_equal_counts() {
        let mut cluster = Cluster::of_racks(&["a", "a", "b", "b"]);
        cluster.create_on("t", &[&[1, 2], &[4, 3]]);
        assert_eq!(plan(cluster.table(), &HashMap::new(), 0, false).moves, [], "the move limit holds");
        let plan = plan(cluster.table(), &HashMap::new(), 9, false);
        assert_eq!(plan.moves.len(), 2);
        for planned in &plan.moves {
            assert_eq!(planned.to[0], planned.from[0], "the preferred leader stays");
            assert_ne!(planned.to[0].get() <= 2, planned.to[1].get() <= 2, "{planned:?}");
        }
    }

    #[test]
    fn small_rack_keeps_more_replicas_than_average() {
        let mut cluster = Cluster::of_racks(&["a", "a", "b"]);
        cluster.create("t", 12, 2);
        assert_eq!(counts(&cluster)[2].0, 12);
        let plan = plan(cluster.table(), &HashMap::new(), 9, false);
        let in_small = BrokerId::new(3);
        assert!(plan.moves.iter().all(|planned| planned.to.contains(&in_small)), "{:?}", plan.moves);
    }

    #[test]
    fn smallest_partitions_move_first() {
        let mut cluster = Cluster::of(1);
        cluster.create("t", 4, 1);
        cluster.register(2);
        let topic = cluster.topic("t");
        let bytes: HashMap<TopicPartition, u64> =
            topic.entries().map(|(tp, _)| (tp, [50, 10, 40, 20][tp.partition.get() as usize])).collect();
        let plan = plan(cluster.table(), &bytes, 9, false);
        let mut moved: Vec<u64> = plan.moves.iter().map(|planned| bytes[&planned.tp]).collect();
        moved.sort_unstable();
        assert_eq!(moved, [10, 20]);
    }

    #[test]
    fn leaders_only_plan_moves_no_data() {
        let mut cluster = Cluster::of(3);
        cluster.create("t", 9, 3);
        // One broker leads all partitions and is preferred everywhere.
        let topic = cluster.topic("t");
        for (tp, entry) in topic.entries() {
            let mut brokers: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
            brokers.sort_unstable();
            let command = MovePartition {
                topic: "t".to_owned(),
                partition: tp.partition.get(),
                brokers,
                seed: 0,
                validate_only: false,
            };
            cluster.run(MetadataCommand::MovePartition(command)).expect("another order");
            cluster.lead(tp, 1, 1);
        }
        assert_eq!(counts(&cluster).iter().map(|(_, preferred)| *preferred).collect::<Vec<_>>(), [9, 0, 0]);
        let plan = plan(cluster.table(), &HashMap::new(), 10, true);
        assert_eq!(plan.moves.len(), 6);
        assert_eq!(plan.transfers.len(), 6, "{:?}", plan.transfers);
        carry_out(&mut cluster, &plan);
        assert_eq!(counts(&cluster), [(9, 3); 3]);
    }

    #[test]
    fn leaders_are_evened_through_intermediate_broker() {
        // Brokers 1 and 3 share no partition: the surplus of broker 1 goes to broker 2, and that of broker 2 to broker
        // 3.
        let mut cluster = Cluster::of(3);
        for (name, brokers) in
            [("a", [1, 2]), ("b", [1, 2]), ("c", [1, 2]), ("d", [2, 3]), ("e", [2, 3]), ("f", [2, 3])]
        {
            cluster.create_on(name, &[&brokers]);
        }
        let plan = plan(cluster.table(), &HashMap::new(), 0, true);
        carry_out(&mut cluster, &plan);
        assert_eq!(counts(&cluster).iter().map(|(_, preferred)| *preferred).collect::<Vec<_>>(), [2, 2, 2]);
    }

    #[test]
    fn partitions_on_fenced_broker_are_not_moved() {
        let mut cluster = Cluster::of(3);
        cluster.create("t", 12, 2);
        cluster.fence(3);
        cluster.register(4);
        let plan = plan(cluster.table(), &HashMap::new(), 100, false);
        let down = BrokerId::new(3);
        assert!(plan.moves.iter().all(|planned| !planned.from.contains(&down) && !planned.to.contains(&down)));
        assert!(!plan.moves.is_empty());
    }
}
