//! Decides which brokers hold a topic's partitions after its replication factor changes. Uses no network.
//!
//! A partition only gains or only loses replicas, so no record is copied without need. The criteria, in this order:
//!
//! 1. Replicas that work are kept, the preferred leader before the others.
//! 2. The replicas of a partition are in different racks.
//! 3. The topic's replicas are spread evenly over the brokers.
//! 4. All replicas are spread evenly over the brokers.

use std::collections::BTreeMap;

/// A broker, as far as placing replicas is concerned.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) rack: String,
    /// Whether the broker is alive and not draining.
    pub(crate) takes_replicas: bool,
    /// Number of the broker's replicas, of all topics.
    pub(crate) replicas: i32,
}

/// The brokers of a cluster, by id.
pub(crate) type Hosts = BTreeMap<i32, Host>;

/// The brokers of one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placed<'a> {
    /// Brokers with a replica, the preferred leader first.
    pub(super) replicas: &'a [i32],
    pub(super) in_sync: &'a [i32],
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
        choice.brokers.iter().for_each(|id| spread.count(*id, 1));
    }
    for choice in &mut choices {
        while choice.brokers.len() < count
            && let Some(best) = spread.best(choice)
        {
            spread.count(best, 1);
            choice.brokers.push(best);
        }
    }
    // An early choice did not know the later ones. Each correction lowers a cost, so the loop ends.
    while choices.iter_mut().map(|choice| spread.correct(choice)).sum::<usize>() > 0 {}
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
    fn count(&mut self, id: i32, change: i32) {
        *self.of_topic.entry(id).or_default() += change;
        self.hosts.entry(id).and_modify(|host| host.replicas += change);
    }

    /// Returns the cost of adding broker `id` to a choice. Lower is better.
    fn cost(&self, choice: &Choice<'_>, id: i32) -> ((bool, bool), usize, i32, i32) {
        let rack = |id: i32| self.hosts.get(&id).map(|host| &host.rack);
        (
            defects(choice.placed, id, self.hosts),
            choice.brokers.iter().filter(|other| rack(**other) == rack(id)).count(),
            self.of_topic.get(&id).copied().unwrap_or_default(),
            self.hosts.get(&id).map_or(0, |host| host.replicas),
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
            self.count(old, -1);
            let new = self.best(choice).filter(|new| self.cost(choice, *new) < self.cost(choice, old)).unwrap_or(old);
            self.count(new, 1);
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
        };
        (1..).zip(racks.chars().map(host)).collect()
    }

    fn resized(partitions: &[Vec<i32>], count: usize, hosts: &mut Hosts) -> Result<Vec<Vec<i32>>, String> {
        let placed: Vec<_> = partitions.iter().map(|replicas| Placed { replicas, in_sync: replicas }).collect();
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
        let placed = Placed { replicas: &[1, 2, 3], in_sync: &[3] };
        assert_eq!(resize(&[placed], 1, &mut hosts("abc")), Ok(vec![vec![3]]));
    }

    #[test]
    fn next_topic_goes_to_other_brokers() {
        let mut hosts = hosts("aaa");
        assert_eq!([(); 2].map(|()| resized(&[vec![1]], 2, &mut hosts)), [Ok(vec![vec![1, 2]]), Ok(vec![vec![1, 3]])]);
    }
}
