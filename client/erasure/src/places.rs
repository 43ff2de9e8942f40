//! Lists the copies of erased records outside a topic's replicas.

use std::collections::BTreeMap;

use flowstone_client::Client;
use flowstone_client::copies::{ErasedPartition, PlaceKind, PlaceState};
use flowstone_client::keys::ErasureState::{self, Done, Pending, Unknown};

use crate::evidence::Evidence;
use crate::receipt::{Place, Receipt};
use crate::scope::Scope;

/// The writers of a table are the consumer group that has this before the table's name.
const TABLE_GROUP: &str = "tables.";

/// Adds the backups, holds, mirrors and restored topics that have records of `topic`.
pub(crate) async fn add_copies(client: &Client, scope: &Scope, topic: &str, evidence: &Evidence, to: &mut Receipt) {
    let mut steps: BTreeMap<i32, (u64, Option<u64>)> = BTreeMap::new();
    for ((partition, _), erasure) in &evidence.erasures {
        let (first, last) = steps.entry(*partition).or_insert((0, Some(0)));
        *first = erasure.index.max(*first);
        *last = last.filter(|_| erasure.tombstone_until.is_none()).map(|last| last.max(erasure.last_index));
    }
    let steps: Vec<_> = steps.into_iter().map(|(of, (first, last))| ErasedPartition::new(of, first, last)).collect();
    let copies = match client.erasure_copies(topic, &steps).await {
        Ok(copies) => copies,
        Err(error) => {
            let detail = format!("backups, holds and mirrors cannot be listed: {}", error.message());
            to.places.push(Place::new(topic, "unknown", "copies", Unknown, detail));
            return;
        }
    };
    // `Deleted` adds the deleted topics, also those of a name that no living topic has.
    let places = copies.places.into_iter().filter(|place| place.kind != PlaceKind::DeletedTopic);
    to.places.extend(places.map(|it| Place {
        records: state(it.records),
        until_ms: it.until_ms,
        ..Place::new(topic, it.kind.as_str(), &it.name, state(it.all), it.detail)
    }));
    for related in copies.related_topics.iter().filter(|name| !scope.has(name)) {
        let detail = format!(
            "it shares records with {topic} through a restore, or had that name before it was undeleted; name both topics"
        );
        to.places.push(Place::new(topic, "topic", related, Pending, detail));
    }
    to.out_of_reach.extend(copies.out_of_reach);
}

/// Names the copies that a search of `topic` does not cover, such as backups of a deleted topic with its name.
pub(crate) async fn unsearched(client: &Client, topic: &str) -> Vec<String> {
    // This only adds to a report. A receipt shows such a failure.
    let Ok(copies) = client.erasure_copies(topic, &[]).await else { return Vec::new() };
    let kept =
        copies.places.iter().find(|place| place.records != PlaceState::Done && place.kind != PlaceKind::DeletedTopic);
    let kept = kept.map(|it| format!("copies of {topic} such as {} {}: {}", it.kind.as_str(), it.name, it.detail));
    kept.into_iter().chain(copies.out_of_reach).map(|place| format!("the search does not cover {place}")).collect()
}

/// Adds the tables that are filled from `topic`.
pub(crate) async fn add_tables(client: &Client, topic: &str, to: &mut Receipt) {
    let (groups, missing) = match client.admin().survey_groups(Some(topic)).await {
        Ok(groups) => (groups.items, groups.missing),
        Err(error) => (Vec::new(), vec![error.message().to_owned()]),
    };
    to.warnings.extend(missing.iter().map(|why| format!("tables of {topic} may be missing from the list: {why}")));
    for table in groups.iter().filter_map(|it| it.group.strip_prefix(TABLE_GROUP)) {
        to.out_of_reach.push(format!(
            "the table {table} of {topic}; erase there with `flowstone table erase {table} KEY... --in LAKE`"
        ));
    }
}

/// Adds what no erasure of these topics reaches.
pub(crate) fn add_unreached(scope: &Scope, to: &mut Receipt) {
    to.out_of_reach
        .extend(scope.left_out.iter().map(|topic| format!("the dead letters in {topic}, which were left out")));
    to.out_of_reach.push("what consumers have stored, also in other topics".to_owned());
    to.out_of_reach.push("freed blocks and snapshots of disks, and the disks of former replicas".to_owned());
    let mut seen = std::collections::HashSet::new();
    to.out_of_reach.retain(|sentence| seen.insert(sentence.clone()));
}

fn state(state: PlaceState) -> ErasureState {
    match state {
        PlaceState::Done => Done,
        PlaceState::Pending => Pending,
        _ => Unknown,
    }
}
