//! The health's notes about dormant guards: settings that clients read back, but that do not guard any record.

use flowstone_coordination::config::guards::{GUARDS, Guard, is_relaxed};
use flowstone_coordination::config::topic::TopicOverrides;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{advice, pb};

use crate::access::{Caller, Operation, Resource};
use crate::health_notes::note;

const KIND: &str = "settings";
/// Maximum number of topics that a note names.
const NAMED_MAX: usize = 20;

/// Returns a note for each dormant guard that would make a difference.
pub(super) fn notes(table: &MetadataTable, caller: &Caller) -> Vec<pb::HealthNote> {
    let defaults = table.config().topic_defaults();
    let has_relaxed = is_relaxed(defaults, &TopicOverrides::new())
        || table.topics().any(|topic| is_relaxed(defaults, &topic.overrides));
    let mut notes = Vec::new();
    for guard in &GUARDS {
        notes.extend(of_topics(table, caller, guard));
        notes.extend(of_brokers(table, guard, has_relaxed));
    }
    notes
}

fn of_topics(table: &MetadataTable, caller: &Caller, guard: &Guard) -> Option<pb::HealthNote> {
    let defaults = table.config().topic_defaults();
    let concerned = table.topics().filter(|topic| {
        let text = guard.dormant_in_topic(&topic.overrides);
        text.is_some_and(|text| guard.is_needed(text, is_relaxed(defaults, &topic.overrides)))
    });
    let mut names: Vec<&str> = concerned.map(|topic| topic.name.as_str()).collect();
    let count = names.len();
    if count == 0 {
        return None;
    }
    names.retain(|name| caller.may(Operation::Describe, Resource::Topic(name)));
    names.sort_unstable();
    names.truncate(NAMED_MAX);
    let topics = match count - names.len() {
        0 => names.join(", "),
        _ if names.is_empty() => format!("{count} that you may not describe"),
        more => format!("{} and {more} more", names.join(", ")),
    };
    let key = guard.name;
    // STORED(0.4.0): It stored these settings without giving them an effect.
    let what = format!("`{key}` was stored before feature level 6, and has no effect on these topics: {topics}");
    let remedy = advice!(
        guard_from_before_the_upgrade_takes_effect_once_it_is_set_again,
        "set it again or unset it: `flowstone topic alter TOPIC -c {key}=VALUE`; Kafka's tools show the value"
    );
    Some(note(KIND, what, remedy))
}

fn of_brokers(table: &MetadataTable, guard: &Guard, has_relaxed: bool) -> Vec<pb::HealthNote> {
    let Some(name) = guard.in_broker else { return Vec::new() };
    let needed = |broker| {
        let text = guard.dormant_in_brokers(table.config(), broker)?;
        guard.is_needed(text, has_relaxed).then(|| text.trim())
    };
    let key = guard.name;
    let of_all = needed(None).map(|value| {
        // STORED(0.4.0): It stored these defaults without giving them an effect.
        let what = format!("the default `{name}` of all brokers was stored before feature level 6, and has no effect");
        let remedy = advice!(
            guard_from_before_the_upgrade_takes_effect_once_it_is_set_again,
            "set it again or unset it: `flowstone cluster config set topic.{key}={value}`"
        );
        note(KIND, what, remedy)
    });
    let of_each = table.brokers().filter(|broker| needed(Some(broker.id)).is_some()).map(|broker| {
        let what = format!("`{name}` is set for broker {} alone, and has no effect", broker.id);
        let remedy = advice!(
            guard_of_one_broker_is_named_until_it_is_set_for_all,
            "delete it with Kafka's tools, and set it for all brokers"
        );
        pb::HealthNote { broker_id: broker.id.get(), ..note(KIND, what, remedy) }
    });
    of_all.into_iter().chain(of_each).collect()
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::access::Authority;
    use flowstone_coordination::config::given;
    use flowstone_coordination::config::guards::in_effect;
    use flowstone_coordination::metadata::commands::{AlterClusterConfig, AlterTopic, CreateTopic, MetadataCommand};
    use flowstone_protocol::{BrokerId, TopicId};

    use super::*;
    use crate::cluster::controller_state::tests::{commit, of_three_brokers};

    fn set_for_all(table: &mut MetadataTable, key: &str, value: &str) {
        let (set, authority) = (vec![(key.to_owned(), value.to_owned())], Authority::Operator);
        let alter = AlterClusterConfig { set, unset: Vec::new(), authority, validate_only: false };
        commit(table, MetadataCommand::AlterClusterConfig(alter));
    }

    /// Returns metadata at level 6 with two guards as release 0.4.0 stored them: only their texts.
    fn with_dormant_guards() -> MetadataTable {
        let mut table = of_three_brokers(6);
        let configs = [(given::key_of("flush.messages"), "1"), ("flowstone.flush".to_owned(), "relaxed")];
        let topic = CreateTopic {
            name: "orders".to_owned(),
            partitions: 1,
            replication_factor: 3,
            configs: configs.map(|(key, value)| (key, value.to_owned())).to_vec(),
            topic_id: TopicId::new(11),
            seed: 0,
            validate_only: false,
        };
        commit(&mut table, MetadataCommand::CreateTopic(topic));
        set_for_all(&mut table, &given::key_of("log.flush.interval.ms"), "5");
        table
    }

    /// Returns the guards that restrict `orders`, and the notes with their remedies.
    fn shown(table: &MetadataTable) -> (Vec<&'static str>, Vec<String>) {
        let topic = table.topic_named("orders").expect("created");
        let guards = in_effect(table.config().topic_defaults(), &topic.overrides).map(|guard| guard.name);
        let notes = notes(table, &Caller::broker(BrokerId::new(1)));
        (guards.collect(), notes.iter().map(|note| format!("{}: {}", note.what, note.remedy)).collect())
    }

    #[test]
    fn guard_from_before_the_upgrade_takes_effect_once_it_is_set_again() {
        let mut table = with_dormant_guards();
        let (guards, notes) = shown(&table);
        assert_eq!(guards, [""; 0]);
        let [of_topic, of_all] = &notes[..] else { panic!("{notes:?}") };
        assert!(of_topic.contains("topics: orders") && of_topic.contains("flowstone topic alter TOPIC"), "{of_topic}");
        assert!(of_all.contains("flowstone cluster config set topic."), "{of_all}");

        let (name, set) = ("orders".to_owned(), vec![("flush.messages".to_owned(), "1".to_owned())]);
        let alter = AlterTopic { name, set, unset: Vec::new(), partitions: 0, seed: 0, validate_only: false };
        commit(&mut table, MetadataCommand::AlterTopic(alter));
        assert_eq!(shown(&table), (vec!["flush.messages"], vec![of_all.clone()]));
        set_for_all(&mut table, "topic.flush.ms", "5");
        assert_eq!(shown(&table), (vec!["flush.messages", "flush.ms"], Vec::new()));
    }

    #[test]
    fn guards_from_before_the_upgrade_take_effect_with_the_safe_defaults() {
        let mut table = with_dormant_guards();
        commit(&mut table, MetadataCommand::RaiseFeatureLevel);
        assert_eq!(shown(&table), (vec!["flush.messages", "flush.ms"], Vec::new()));
    }
}
