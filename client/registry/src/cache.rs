//! A map of bounded size that keeps what was used recently.

use std::collections::HashMap;
use std::hash::Hash;

use flowstone_schemas::wire::SchemaId;

/// Values with their weights, in two generations. When the newer one is full, the older one is dropped.
pub(crate) struct Cache<V, K = SchemaId> {
    newer: HashMap<K, (V, usize)>,
    older: HashMap<K, (V, usize)>,
    newer_weight: usize,
    generation_weight: usize,
}

impl<V: Clone, K: Clone + Eq + Hash> Cache<V, K> {
    /// The cache exceeds `weight_max` only by values that weigh more than half of that.
    pub(crate) fn new(weight_max: usize) -> Self {
        Self { newer: HashMap::new(), older: HashMap::new(), newer_weight: 0, generation_weight: weight_max / 2 }
    }

    pub(crate) fn get(&mut self, id: K) -> Option<V> {
        if let Some((value, weight)) = self.older.remove(&id) {
            self.insert(id.clone(), value, weight);
        }
        self.newer.get(&id).map(|(value, _)| value.clone())
    }

    pub(crate) fn insert(&mut self, id: K, value: V, weight: usize) {
        self.older.remove(&id);
        self.newer_weight -= self.newer.remove(&id).map_or(0, |(_, weight)| weight);
        if self.newer_weight + weight > self.generation_weight {
            (self.older, self.newer_weight) = (std::mem::take(&mut self.newer), 0);
        }
        self.newer_weight += weight;
        self.newer.insert(id, (value, weight));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_value_outlives_any_number_of_others() {
        let mut cache = Cache::new(8);
        cache.insert(SchemaId::Id(0), 0, 1);
        for id in 1..100 {
            cache.insert(SchemaId::Id(id), id, 1);
            assert_eq!(cache.get(SchemaId::Id(0)), Some(0));
            assert!(cache.newer.len() + cache.older.len() <= 8);
        }
        assert_eq!([cache.get(SchemaId::Id(99)), cache.get(SchemaId::Id(1))], [Some(99), None]);
    }
}
