//! Decides which brokers hold a topic's partitions after its replication factor changes. Uses no network.
//!
//! A partition only gains or only loses replicas, so no record is copied without need. The criteria, in this order:
//!
//! 1. Replicas that work are kept, the preferred leader before the others.
//! 2. A new replica fits on its broker's disk.
//! 3. The replicas of a partition are in different racks.
//! 4. The disk stays below `autopilot.disk_max`, and a new replica's broker is neither in maintenance nor degraded.
//! 5. The topic's replicas are spread evenly over the brokers.
//! 6. All replicas are spread evenly over the brokers.

use std::collections::BTreeMap;

/// Number of times that all choices are corrected at most. Choices that compete for disk space may never settle.
const CORRECTIONS_MAX: usize = 100;

/// A broker, as far as placing replicas is concerned.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) rack: String,
    /// Whether the broker is alive and not draining.
    pub(crate) takes_replicas: bool,
    /// Number of the broker's replicas, of all topics.
    pub(crate) replicas: i32,
    /// Whether the broker is in maintenance or degraded.
    pub(crate) is_unfit: bool,
    /// Bytes that the broker can still write; `u64::MAX` if that is unknown.
    pub(crate) free_bytes: u64,
    /// The part of `free_bytes` that is below `autopilot.disk_max`.
    pub(crate) spare_bytes: u64,
    /// Bytes of the new replicas that were planned for the broker so far.
    pub(crate) planned_bytes: u64,
}

/// The brokers of a cluster, by id.
pub(crate) type Hosts = BTreeMap<i32, Host>;

/// The brokers of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placed<'a> {
    /// Brokers with a replica, the preferred leader first.
    pub(super) replicas: &'a [i32],
    pub(super) in_sync: &'a [i32],
    /// Size of one replica.
    pub(super) bytes: u64,
}

impl Placed<'_> {
    /// Returns the bytes that broker `id` would copy; `None` if it has a replica already.
    fn copied_by(&self, id: i32) -> Option<u64> {
        (!self.replicas.contains(&id)).then_some(self.bytes)
    }
}

/// Returns `count` brokers for each partition, and updates the loads in `hosts` for the next topic.
///
/// # Errors
/// Fails with a message if too few brokers accept replicas.
pub(super) fn resize(partitions: &[Placed<'_>], count: usize, hosts: &mut Hosts) -> Result<Vec<Vec<i32>>, String> {
    let mut spread = Spread { hosts, of_topic: BTreeMap::new() };
    let mut choices: Vec<Choice<'_>> =
        partitions.iter().map(|placed| Choice::new(*placed, count, spread.hosts)).collect();
    if let Some(short) = choices.iter().find(|choice| choice.brokers.len() + choice.open.len() < count) {
        return Err(format!(
            "{count} replicas cannot be placed: each needs a broker of its own, and brokers that are down or draining \
             get none; add or start brokers, or ask for at most {}",
            short.brokers.len() + short.open.len()
        ));
    }
    for choice in &choices {
        for id in choice.placed.replicas {
            spread.hosts.entry(*id).and_modify(|host| host.replicas -= 1);
        }
        choice.brokers.iter().for_each(|id| spread.count(choice.placed, *id, 1));
    }
    for choice in &mut choices {
        while choice.brokers.len() < count
            && let Some(best) = spread.best(choice)
        {
            spread.count(choice.placed, best, 1);
            choice.brokers.push(best);
        }
    }
    // An early choice did not know the later ones.
    for _ in 0..CORRECTIONS_MAX {
        if choices.iter_mut().map(|choice| spread.correct(choice)).sum::<usize>() == 0 {
            break;
        }
    }
    Ok(choices.into_iter().map(|choice| choice.brokers).collect())
}

/// The brokers that were chosen for one partition so far.
struct Choice<'a> {
    placed: Placed<'a>,
    /// The first `fixed` of these brokers stay in any case.
    brokers: Vec<i32>,
    fixed: usize,
    /// Brokers among which the others are chosen.
    open: Vec<i32>,
}

impl<'a> Choice<'a> {
    fn new(placed: Placed<'a>, count: usize, hosts: &Hosts) -> Self {
        let (brokers, mut open): (Vec<i32>, Vec<i32>) = if placed.replicas.len() <= count {
            let able = hosts.iter().filter(|(_, host)| host.takes_replicas);
            (placed.replicas.to_vec(), able.map(|(id, _)| *id).collect())
        } else {
            let leader = placed.replicas.first().filter(|id| defects(placed, **id, hosts) == (false, false));
            (leader.into_iter().copied().collect(), placed.replicas.to_vec())
        };
        open.retain(|id| !brokers.contains(id));
        Choice { placed, fixed: brokers.len(), brokers, open }
    }
}

/// Returns whether a broker's replica lacks records, and whether the broker is down or draining.
fn defects(placed: Placed<'_>, id: i32, hosts: &Hosts) -> (bool, bool) {
    let is_behind = placed.replicas.contains(&id) && !placed.in_sync.contains(&id);
    (is_behind, hosts.get(&id).is_none_or(|host| !host.takes_replicas))
}

/// The brokers' loads after the choices so far.
struct Spread<'a> {
    hosts: &'a mut Hosts,
    of_topic: BTreeMap<i32, i32>,
}

impl Spread<'_> {
    /// Counts a replica of `placed` on broker `id` if `change` is 1, and takes that back if it is -1.
    fn count(&mut self, placed: Placed<'_>, id: i32, change: i32) {
        *self.of_topic.entry(id).or_default() += change;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let bytes = placed.copied_by(id).unwrap_or(0);
        host.replicas += change;
        host.planned_bytes = if change > 0 { host.planned_bytes + bytes } else { host.planned_bytes - bytes };
    }

    /// Returns the cost of adding broker `id` to a choice. Lower is better.
    fn cost(&self, choice: &Choice<'_>, id: i32) -> ((bool, bool), bool, usize, bool, i32, i32) {
        let (host, copied) = (self.hosts.get(&id), choice.placed.copied_by(id));
        let needed = |host: &Host| host.planned_bytes + copied.unwrap_or(0);
        let rack = |id: i32| self.hosts.get(&id).map(|host| &host.rack);
        (
            defects(choice.placed, id, self.hosts),
            host.is_some_and(|host| copied.is_some() && needed(host) >= host.free_bytes),
            choice.brokers.iter().filter(|other| rack(**other) == rack(id)).count(),
            host.is_some_and(|host| (copied.is_some() && host.is_unfit) || needed(host) >= host.spare_bytes),
            self.of_topic.get(&id).copied().unwrap_or_default(),
            host.map_or(0, |host| host.replicas),
        )
    }

    fn best(&self, choice: &Choice<'_>) -> Option<i32> {
        choice.open.iter().copied().filter(|id| !choice.brokers.contains(id)).min_by_key(|id| self.cost(choice, *id))
    }

    /// Replaces each chosen broker for which there is a better one. Returns the number of replacements.
    fn correct(&mut self, choice: &mut Choice<'_>) -> usize {
        let mut replaced = 0;
        for at in choice.fixed..choice.brokers.len() {
            let old = choice.brokers.remove(at);
            self.count(choice.placed, old, -1);
            let new = self.best(choice).filter(|new| self.cost(choice, *new) < self.cost(choice, old)).unwrap_or(old);
            self.count(choice.placed, new, 1);
            choice.brokers.insert(at, new);
            replaced += usize::from(new != old);
        }
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Returns brokers 1, 2, ... Each letter is a broker's rack; a capital letter is a broker that is down.
    fn hosts(racks: &str) -> Hosts {
        let host = |rack: char| Host {
            rack: rack.to_ascii_lowercase().to_string(),
            takes_replicas: rack.is_lowercase(),
            replicas: 0,
            is_unfit: false,
            free_bytes: u64::MAX,
            spare_bytes: u64::MAX,
            planned_bytes: 0,
        };
        (1..).zip(racks.chars().map(host)).collect()
    }

    fn resized(partitions: &[Vec<i32>], count: usize, hosts: &mut Hosts) -> Result<Vec<Vec<i32>>, String> {
        let placed: Vec<_> =
            partitions.iter().map(|replicas| Placed { replicas, in_sync: replicas, bytes: 10 }).collect();
        resize(&placed, count, hosts)
    }

    #[test]
    fn replicas_are_in_different_racks_and_spread_evenly() {
        for racks in ["aaa", "aaaa", "aaaaa", "abc", "aabbcc", "abcabcabc", "abcde"] {
            let brokers = racks.len();
            let single: Vec<Vec<i32>> = (0..4 * brokers).map(|number| vec![(number % brokers) as i32 + 1]).collect();
            let mut before = single.clone();
            for count in [3, brokers, 3, 2, 1] {
                let after = resized(&before, count, &mut hosts(racks)).expect("enough brokers");
                for (from, to) in before.iter().zip(&after) {
                    let in_racks: BTreeSet<u8> = to.iter().map(|id| racks.as_bytes()[*id as usize - 1]).collect();
                    assert_eq!(in_racks.len(), count.min(BTreeSet::from_iter(racks.bytes()).len()), "{racks}: {to:?}");
                    let (from_set, to_set) = (BTreeSet::from_iter(from), BTreeSet::from_iter(to));
                    assert!(from_set.is_subset(&to_set) || to_set.is_subset(&from_set), "{from:?} to {to:?}");
                    assert_eq!((to_set.len(), to[0]), (count, from[0]));
                }
                for id in 1..=brokers as i32 {
                    let held = after.iter().filter(|to| to.contains(&id)).count();
                    assert!(held.abs_diff(4 * count) <= 1, "{racks}, {count}: {after:?}");
                }
                before = after;
            }
            assert_eq!(before, single);
        }
    }

    #[test]
    fn broker_that_is_down_gets_no_replica_and_loses_its_own_first() {
        assert_eq!(resized(&[vec![1]], 3, &mut hosts("aAaa")), Ok(vec![vec![1, 3, 4]]));
        assert_eq!(resized(&[vec![1, 2, 3]], 2, &mut hosts("Abb")), Ok(vec![vec![2, 3]]));
        assert!(resized(&[vec![1]], 3, &mut hosts("aAa")).is_err_and(|why| why.ends_with("at most 2")));
    }

    #[test]
    fn replica_that_is_behind_is_dropped_first() {
        let placed = Placed { replicas: &[1, 2, 3], in_sync: &[3], bytes: 10 };
        assert_eq!(resize(&[placed], 1, &mut hosts("abc")), Ok(vec![vec![3]]));
    }

    #[test]
    fn next_topic_goes_to_other_brokers() {
        let mut hosts = hosts("aaa");
        assert_eq!([(); 2].map(|()| resized(&[vec![1]], 2, &mut hosts)), [Ok(vec![vec![1, 2]]), Ok(vec![vec![1, 3]])]);
    }

    #[test]
    fn full_disk_and_unfit_broker_get_replicas_last() {
        // Racks; the free and the spare bytes of broker 2, and whether it is unfit; its share of 4 replicas of 10 bytes.
        let rows = [
            ("aaa", 99, 99, false, 2),
            ("aaa", 99, 15, false, 1),
            ("aaa", 99, 0, false, 0),
            ("aaa", 99, 99, true, 0),
            ("aba", 99, 0, true, 4),
            ("aba", 25, 0, false, 2),
            ("aba", 0, 0, false, 0),
            ("aa", 0, 0, false, 4),
        ];
        for row @ (racks, free_bytes, spare_bytes, is_unfit, expected) in rows {
            let mut hosts = hosts(racks);
            let second = Host { free_bytes, spare_bytes, is_unfit, ..hosts[&2].clone() };
            hosts.insert(2, second);
            let after = resized(&vec![vec![1]; 4], 2, &mut hosts).expect("enough brokers");
            assert_eq!(after.iter().filter(|to| to.contains(&2)).count(), expected, "{row:?}");
        }
    }

    #[test]
    fn replica_on_disk_above_the_limit_is_dropped_first() {
        let mut hosts = hosts("aaa");
        hosts.entry(2).and_modify(|host| host.spare_bytes = 0);
        assert_eq!(resized(&[vec![1, 2, 3]], 2, &mut hosts), Ok(vec![vec![1, 3]]));
    }
}
