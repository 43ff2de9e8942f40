//! Finds the partitions that would lose their majority with one rack, although another placement would keep it.

use std::collections::{BTreeMap, HashMap};

use flowstone_protocol::BrokerId;

use super::table::MetadataTable;

/// The racks of a cluster's brokers. Brokers without `node.rack` form one rack with an empty name, as they do in
/// [`super::placement`].
#[derive(Clone, Debug)]
pub struct Racks {
    /// Name of each rack, and the number of its brokers that may keep replicas. Dead brokers count, since they may
    /// return. Draining ones do not.
    racks: Vec<(String, usize)>,
    /// Index into `racks` of every registered broker.
    by_broker: HashMap<BrokerId, usize>,
}

impl Racks {
    pub fn of(table: &MetadataTable) -> Self {
        let mut indexes: BTreeMap<&str, usize> = BTreeMap::new();
        let (mut racks, mut by_broker) = (Vec::new(), HashMap::new());
        for broker in table.brokers() {
            let index = *indexes.entry(&broker.rack).or_insert_with(|| {
                racks.push((broker.rack.clone(), 0));
                racks.len() - 1
            });
            racks[index].1 += usize::from(!broker.draining);
            by_broker.insert(broker.id, index);
        }
        Self { racks, by_broker }
    }

    /// Returns the rack whose loss would cost the replicas on `brokers` their majority. Returns `None` if there is no
    /// such rack, or if every placement of so many replicas has one: with one or two replicas, or with two racks.
    pub fn avoidable_majority(&self, brokers: &[BrokerId]) -> Option<&str> {
        // With fewer than three racks, one of them always has half of the replicas.
        if self.racks.len() < 3 {
            return None;
        }
        let expendable = brokers.len().saturating_sub(1) / 2;
        let racks = || brokers.iter().filter_map(|broker| self.by_broker.get(broker).copied());
        let crowded = racks().find(|rack| racks().filter(|other| other == rack).count() > expendable)?;
        let safe_places: usize = self.racks.iter().map(|(_, size)| expendable.min(*size)).sum();
        (safe_places >= brokers.len()).then(|| self.racks[crowded].0.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::*;

    #[test]
    fn crowded_rack_is_named_only_if_another_placement_survives() {
        let rows: [(&[&str], &[i32], Option<&str>); 12] = [
            (&["a", "b", "c", "a"], &[2, 1, 4], Some("a")),
            (&["a", "b", "c", "a"], &[1, 2, 3], None),
            (&["a", "b", "c", "a"], &[1, 4], None),
            (&["a", "b", "c", "a"], &[1], None),
            (&["a", "b", "c", "a"], &[1, 2, 3, 4], None),
            (&["a", "b", "c", "a", "d"], &[1, 2, 3, 4], Some("a")),
            (&["a", "b", "a", "b"], &[1, 2, 3], None),
            (&["", "", "", ""], &[1, 2, 3], None),
            (&["", "", "b", "c"], &[1, 2, 3], Some("")),
            (&["a", "a", "a", "b", "b", "c"], &[1, 2, 3, 4, 6], Some("a")),
            (&["a", "a", "a", "b", "b", "c"], &[1, 2, 4, 5, 6], None),
            (&["a", "a", "a", "b", "c"], &[1, 2, 3, 4, 5], None),
        ];
        for (racks, brokers, expected) in rows {
            let brokers: Vec<BrokerId> = brokers.iter().copied().map(BrokerId::new).collect();
            let found = Racks::of(Cluster::of_racks(racks).table());
            assert_eq!(found.avoidable_majority(&brokers), expected, "{brokers:?} of {racks:?}");
        }
    }
}
