//! Finds the comparisons that would be "equal" without having looked at a copy, and makes them unknown.

use flowstone_inventory::Kind;
use serde_json::Value as Json;

use crate::facts::State;
use crate::options::{Options, belongs_to_topics};
use crate::report::Report;
use crate::side::Side;

const SAME_CLUSTER: &str = "A and B have the same cluster id, so it was compared with itself; name the copy as B";
const SAME_REGISTRY: &str = "the named registry is that of the other side, so it was compared with itself";
const NO_TOPIC: &str = "no topic of either cluster is selected; correct --topic, or `topics` in the copier's file";

pub(crate) async fn add(sides: [&Side; 2], states: &[State; 2], options: &Options, report: &mut Report) {
    let [a, b] = sides;
    if a.cluster_id == b.cluster_id {
        // With a prefix, the copies are other topics of the same cluster, and rightly share its registry.
        let has_copy = |kind| !options.prefix.is_empty() && belongs_to_topics(kind);
        report.doubt(|kind| !has_copy(kind), SAME_CLUSTER);
    } else if reads_registry_of(a, b).await || reads_registry_of(b, a).await {
        report.doubt(is_of_registry, SAME_REGISTRY);
    }

    if options.topics.is_some() && states.iter().all(|state| state[Kind::Topics].is_empty()) {
        report.doubt(belongs_to_topics, NO_TOPIC);
    }
}

fn is_of_registry(kind: Kind) -> bool {
    matches!(kind, Kind::Schemas | Kind::SchemaSettings)
}

/// Returns whether the registry that was named for `side` is the one that is built into `other`.
async fn reads_registry_of(side: &Side, other: &Side) -> bool {
    let Some(registry) = &side.registry else { return false };
    if other.registry.is_some() || other.is_kafka() {
        return false;
    }
    // A registry without this route is not Flowstone's. If it does not answer at all, the schemas are unknown anyway.
    let answer: Json = registry.get("/v1/metadata/id").await.unwrap_or_default();
    answer["scope"]["clusters"]["kafka-cluster"] == other.cluster_id.as_str()
}
