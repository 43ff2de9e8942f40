//! Raises the feature level, and gives an upgraded cluster the safe defaults of a new one.
//!
//! The controller decides each change and stores it as a record. Replay derives nothing from the level, so old metadata
//! gives the state that it always gave, and the brokers' own configurations cannot make them differ.

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{FeatureLevelRaised, MetadataRecord};

use super::super::table::{FEATURE_LEVEL, MetadataTable};
use super::super::usage::Usage;
use super::{AlterClusterConfig, AlterTopic, config, topics};
use crate::access::Authority;
use crate::config::cluster::TOPIC;
use crate::config::guards::{FLUSH_MESSAGES, FLUSH_MS, GUARDS, Guard};
use crate::coordinator::StateMachine;

/// Maximum number of topics' guards that a rise puts into effect, since its records must fit into one batch. The
/// health names the rest.
const WOKEN_MAX: usize = 5_000;

/// Returns the records that raise the cluster to `feature_level`.
pub(super) fn to(table: &MetadataTable, feature_level: i32) -> Vec<Kind> {
    raise(table, feature_level, |_| true)
}

/// Returns the records that raise a migrated cluster to the newest level. No health has named its dormant guards
/// before, so those that refuse records or take them out of the archive stay dormant.
pub(super) fn by_migration(table: &MetadataTable) -> Vec<Kind> {
    raise(table, FEATURE_LEVEL, |guard| [FLUSH_MESSAGES, FLUSH_MS].contains(&guard.name))
}

fn raise(table: &MetadataTable, feature_level: i32, wakes: fn(&Guard) -> bool) -> Vec<Kind> {
    let gate = gates::SAFE_DEFAULTS;
    let brings_defaults = gate.is_open_at(feature_level) && !gate.is_open_at(table.feature_level());
    let lacks_window = brings_defaults && table.default_undelete_window().is_none();
    let undelete_window_ms = lacks_window.then_some(table.rules().undelete_window.as_millis() as u64);
    let rise = Kind::FeatureLevelRaised(FeatureLevelRaised { feature_level, undelete_window_ms });
    let mut records = vec![rise.clone()];
    if brings_defaults {
        // The guards are applied after the rise, so they are decided by the rules of the new level.
        let mut raised = table.clone();
        if raised.apply(MetadataRecord { record: Some(rise) }, table.applied()).is_ok() {
            records.extend(wake_guards(&raised, wakes));
        }
    }
    records
}

/// Sets each dormant guard that `wakes` selects again, as an operator would. A value that the operator would be refused
/// stays dormant.
fn wake_guards(table: &MetadataTable, wakes: fn(&Guard) -> bool) -> Vec<Kind> {
    let (mut of_cluster, mut of_topics) = (Vec::new(), Vec::new());
    for guard in GUARDS.iter().filter(|guard| wakes(guard)) {
        if let Some(text) = guard.dormant_in_brokers(table.config(), None) {
            let set = vec![(format!("{TOPIC}{}", guard.name), text.trim().to_owned())];
            let alter =
                AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Operator, validate_only: false };
            of_cluster.extend(config::alter(table, &alter).into_iter().flat_map(|(records, _)| records));
        }
        for topic in table.topics() {
            let Some(text) = guard.dormant_in_topic(&topic.overrides) else { continue };
            let (name, set) = (topic.name.clone(), vec![(guard.name.to_owned(), text.trim().to_owned())]);
            let alter = AlterTopic { name, set, unset: Vec::new(), partitions: 0, seed: 0, validate_only: false };
            let decided = topics::alter(table, &Usage::default(), alter, "");
            of_topics.extend(decided.into_iter().flat_map(|(records, _)| records));
        }
    }
    of_cluster.into_iter().chain(of_topics.into_iter().take(WOKEN_MAX)).collect()
}
