//! Notes the brokers that are set up unlike the others, or that others cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::table::BrokerEntry;
use flowstone_protocol::{BrokerId, advice, pb};

use crate::admin::causes::check_network;
use crate::health_notes::note;

/// Returns the notes about the listeners and racks of the live `brokers`.
pub(super) fn setup_notes(brokers: &[&BrokerEntry]) -> Vec<pb::HealthNote> {
    let mut notes = listener_notes(brokers);
    if brokers.iter().any(|broker| !broker.rack.is_empty()) {
        notes.extend(brokers.iter().filter(|broker| broker.rack.is_empty()).map(|broker| {
            let what = format!(
                "broker {} has no rack, although others have one, so most replicas of a partition may be in one zone",
                broker.id
            );
            about(
                broker.id,
                note(
                    "no_rack",
                    what,
                    advice!(racks_listeners_and_replicas_are_evened_out, "set its `node.rack`, and restart it"),
                ),
            )
        }));
    }
    notes
}

/// For each Kafka listener that only some brokers have, notes the brokers that are in the minority.
fn listener_notes(brokers: &[&BrokerEntry]) -> Vec<pb::HealthNote> {
    let names: BTreeSet<&str> = brokers.iter().flat_map(|it| &it.kafka_listeners).map(|it| it.name.as_str()).collect();
    let mut notes = Vec::new();
    for name in names {
        let has = |broker: &BrokerEntry| broker.kafka_listeners.iter().any(|listener| listener.name == name);
        let is_usual = 2 * brokers.iter().filter(|broker| has(broker)).count() >= brokers.len();
        for id in brokers.iter().filter(|broker| has(broker) != is_usual).map(|broker| broker.id) {
            let what = if is_usual {
                format!(
                    "broker {id} lacks the Kafka listener `{name}`, whose clients cannot use partitions that it leads"
                )
            } else {
                format!("broker {id} has the Kafka listener `{name}`, whose clients cannot use most other brokers")
            };
            let remedy = advice!(
                racks_listeners_and_replicas_are_evened_out,
                "give all brokers the same names in `listen.kafka`, and restart those that you change"
            );
            notes.push(about(id, note("listeners", what, remedy)));
        }
    }
    notes
}

/// Returns a note for each broker that others cannot reach. In each of `links`, the first cannot reach the second.
pub(super) fn link_notes(links: impl Iterator<Item = (BrokerId, BrokerId)>) -> Vec<pb::HealthNote> {
    let mut by_target: BTreeMap<BrokerId, Vec<String>> = BTreeMap::new();
    for (from, to) in links {
        by_target.entry(to).or_default().push(from.to_string());
    }
    let notes = by_target.into_iter().map(|(to, from)| {
        let what =
            format!("broker{} {} cannot reach broker {to}", if from.len() == 1 { "" } else { "s" }, from.join(", "));
        about(to, note("network", what, check_network()))
    });
    notes.collect()
}

fn about(broker: BrokerId, note: pb::HealthNote) -> pb::HealthNote {
    pb::HealthNote { broker_id: broker.get(), ..note }
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::table::KafkaListener;
    use flowstone_protocol::{DirectoryId, ReplicaId};

    use super::*;

    /// Returns the notes about brokers 1, 2 and so on, each given by its rack and its listeners.
    fn noted(setups: &[(&str, &[&str])]) -> Vec<String> {
        let listener = |name: &&str| KafkaListener { name: (*name).to_owned(), address: String::new() };
        let brokers = (1..).zip(setups).map(|(id, (rack, listeners))| BrokerEntry {
            id: BrokerId::new(id),
            directory: DirectoryId::new(1),
            client_address: String::new(),
            peer_address: String::new(),
            rack: (*rack).to_owned(),
            version: String::new(),
            metadata_replica: ReplicaId::new(1),
            incarnation: 1,
            feature_level: 6,
            kafka_listeners: listeners.iter().map(listener).collect(),
            fenced: false,
            draining: false,
        });
        let brokers: Vec<BrokerEntry> = brokers.collect();
        let notes = setup_notes(&brokers.iter().collect::<Vec<_>>());
        notes.iter().map(|note| note.what.split(',').next().unwrap_or_default().to_owned()).collect()
    }

    #[test]
    fn broker_that_differs_from_most_is_noted() {
        assert!(noted(&[("", &["a"]), ("", &["a"])]).is_empty());
        assert!(noted(&[("x", &[]), ("y", &[])]).is_empty());
        assert_eq!(noted(&[("x", &[]), ("", &[])]), ["broker 2 has no rack"]);
        assert_eq!(
            noted(&[("", &["a"]), ("", &["a"]), ("", &["b"])]),
            ["broker 3 lacks the Kafka listener `a`", "broker 3 has the Kafka listener `b`"]
        );
    }

    #[test]
    fn cut_links_are_noted_by_their_target() {
        let links = [(1, 3), (2, 3), (3, 1)].map(|(from, to)| (BrokerId::new(from), BrokerId::new(to)));
        let notes: Vec<String> = link_notes(links.into_iter()).into_iter().map(|note| note.what).collect();
        assert_eq!(notes, ["broker 3 cannot reach broker 1", "brokers 1, 2 cannot reach broker 3"]);
    }
}
