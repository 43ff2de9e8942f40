//! Finds the brokers that lack a listener which clients need. Such clients cannot use the partitions that it leads.
//!
//! Every broker has a gRPC listener, so only the named listeners for Kafka's protocol can differ.

use std::collections::BTreeMap;

use flowstone_protocol::BrokerId;

use super::table::{BrokerEntry, MetadataTable};

/// Returns the brokers whose listeners serve fewer clients than those of another live broker.
///
/// The cluster does not record which listener a topic's clients use, so a listener's weight is the number of brokers
/// that have it. A listener on fewer than a third of the brokers is ignored, because those few brokers would otherwise
/// lead every partition. At least one live broker is never returned.
pub(super) fn lacking(table: &MetadataTable) -> Vec<BrokerId> {
    let serving = || table.brokers().filter(|broker| broker.takes_replicas());
    let mut weights: BTreeMap<&str, usize> = BTreeMap::new();
    for listener in serving().flat_map(|broker| &broker.kafka_listeners) {
        *weights.entry(&listener.name).or_default() += 1;
    }
    let all = serving().count();
    weights.retain(|_, brokers| 3 * *brokers >= all);
    let weight = |broker: &BrokerEntry| -> usize {
        broker.kafka_listeners.iter().filter_map(|listener| weights.get(listener.name.as_str())).sum()
    };
    let best = serving().map(|broker| weight(broker)).max().unwrap_or(0);
    table.brokers().filter(|broker| weight(broker) < best).map(|broker| broker.id).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::*;

    #[test]
    fn broker_lacks_a_listener_that_a_third_of_the_brokers_have() {
        let rows: [(&[&[&str]], &[i32]); 6] = [
            (&[&[], &[], &[]], &[]),
            (&[&["a"], &["a"], &["a"], &[]], &[4]),
            (&[&["a"], &["b"], &["a"]], &[2]),
            (&[&["a", "b"], &["a"], &["a", "b"]], &[2]),
            (&[&["a"], &[], &[]], &[2, 3]),
            (&[&["a", "b"], &["a"], &["a"], &["a"]], &[]),
        ];
        for (listeners, expected) in rows {
            let mut cluster = Cluster::of(listeners.len());
            (1..).zip(listeners).for_each(|(id, names)| cluster.restart_with_listeners(id, names));
            let found: Vec<i32> = lacking(cluster.table()).into_iter().map(BrokerId::get).collect();
            assert_eq!(found, expected, "{listeners:?}");
        }
    }
}
