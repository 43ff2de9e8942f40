//! Lists the copies of erased records outside a topic's replicas.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use flowstone_client::copies::{self, Copies, ErasedPartition, PlaceKind, PlaceState};
use flowstone_client::keys::ErasureState::{self, Done, Pending, Unknown};
use flowstone_client::{Client, Result};
use flowstone_protocol::pb;
use flowstone_protocol::shell::quoted;

use crate::evidence::Evidence;
use crate::receipt::{Place, RELATED_TOPIC, Receipt, TABLE};
use crate::scope::Scope;
use crate::table_mark::TableMark;

/// The writers of a table are the consumer group that has this before the table's name.
const TABLE_GROUP: &str = "tables.";

/// What no erasure reaches. `docs/operate/erasing.md` has the details.
const NEVER_REACHED: [&str; 6] = [
    "what consumers have stored, also in other topics",
    "freed blocks and snapshots of disks, and the disks of former replicas",
    "values and headers of other keys' records: an erasure finds keys, not values or headers",
    "reasons for rejections in the jobs of other keys, and in dead letters that have no key",
    "free text in the metadata of committed offsets and of groups' members, in schemas, in settings and in names",
    "the audit log, and what brokers and proxies have logged",
];

/// Asks which copies outside the replicas of `topic` have records of `keys`.
pub(crate) async fn copies_of(client: &Client, topic: &str, evidence: &Evidence, keys: &[Bytes]) -> Result<Copies> {
    client.mirrors().erasing().copies(topic, &erased_partitions(evidence), keys).await
}

/// Adds the backups, holds, mirrors and restored topics that have records of `topic`.
pub(crate) fn add_copies(scope: &Scope, topic: &str, copies: Result<Copies>, receipt: &mut Receipt) {
    let copies = match copies {
        Ok(copies) => copies,
        Err(error) => {
            let detail = format!("backups, holds and mirrors cannot be listed: {}", error.message());
            receipt.places.push(Place::new(topic, "unknown", "copies", Unknown, detail));
            return;
        }
    };

    for place in copies.places {
        // `Deleted` adds the deleted topics, also those of a name that no living topic has.
        if place.kind != PlaceKind::DeletedTopic {
            receipt.places.push(Place::of_copy(topic, place));
        }
    }

    for related in copies.related_topics.iter().filter(|name| !scope.has(name)) {
        let detail = format!(
            "it shares records with {topic} through a restore, or had that name before it was undeleted; name both topics"
        );
        receipt.places.push(Place::new(topic, RELATED_TOPIC, related, Pending, detail));
    }
    receipt.out_of_reach.extend(copies.out_of_reach);
    receipt.is_ordered |= copies.is_ordered;
}

/// Returns the latest steps of the keys' erasures in each partition. A copy is clean once it has done them.
fn erased_partitions(evidence: &Evidence) -> Vec<ErasedPartition> {
    let mut by_partition: BTreeMap<i32, Vec<&pb::ErasureStatus>> = BTreeMap::new();
    for ((partition, _), erasure) in &evidence.erasures {
        by_partition.entry(*partition).or_default().push(erasure);
    }

    let mut partitions = Vec::new();
    for (partition, erasures) in by_partition {
        let first_step = erasures.iter().map(|erasure| erasure.index).max().unwrap_or(0);
        let last_step = erasures.iter().map(|erasure| erasure.last_index).max();

        // While a tombstone has its time, the last step is still to come.
        let has_tombstone = erasures.iter().any(|erasure| erasure.tombstone_until.is_some());
        partitions.push(ErasedPartition::new(partition, first_step, if has_tombstone { None } else { last_step }));
    }
    partitions
}

/// Names the copies that a search of `topic` does not cover, such as backups of a deleted topic with its name.
pub(crate) async fn unsearched(client: &Client, topic: &str, keys: &[Bytes], dry_run: bool) -> Vec<String> {
    // This only adds to a report. A receipt shows such a failure.
    let Ok(mut copies) = client.mirrors().erasing().copies(topic, &[], keys).await else { return Vec::new() };
    // The erasure has just ordered the mirrors to erase, whatever the search has found.
    copies.places.retain(|place| dry_run || place.kind != PlaceKind::Mirror);

    let mut places = Vec::new();
    let has_records =
        |place: &&copies::Place| place.records != PlaceState::Done && place.kind != PlaceKind::DeletedTopic;
    if let Some(place) = copies.places.iter().find(has_records) {
        places.push(format!("copies of {topic} such as {} {}: {}", place.kind.as_str(), place.name, place.detail));
    }
    places.extend(copies.out_of_reach);

    places.iter().map(|place| format!("the search does not cover {place}")).collect()
}

/// The tables that are filled from one topic.
#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) places: Vec<Place>,
    /// What is known to finish by itself, for a message.
    pub(crate) awaited: Option<String>,
}

/// Asks how far the tables of `topic` have repeated the erasures in `evidence`.
pub(crate) async fn tables_of(client: &Client, topic: &str, evidence: &Evidence) -> Tables {
    let mut tables = Tables::default();
    if evidence.erasures.is_empty() {
        return tables;
    }
    let (groups, missing, may_pass) = match client.admin().survey_groups(Some(topic)).await {
        Ok(survey) => (survey.items, survey.missing, true),
        Err(error) => (Vec::new(), vec![error.message().to_owned()], error.is_retriable()),
    };
    for why in missing {
        tables.places.push(Place::new(topic, TABLE, "?", Unknown, format!("not all tables can be listed: {why}")));
        tables.awaited = may_pass.then(|| "the list of its tables".to_owned());
    }

    for group in &groups {
        let Some(name) = group.group.strip_prefix(TABLE_GROUP) else { continue };
        let marks: BTreeMap<i32, Option<TableMark>> =
            group.offsets.iter().map(|offset| (offset.partition, TableMark::parse(&offset.metadata))).collect();
        let mut behind = Vec::new();
        for ((partition, _), erasure) in &evidence.erasures {
            // A writer that has just started has yet to commit.
            let mark = marks.get(partition).copied().unwrap_or(Some(TableMark::default()));
            if !mark.is_some_and(|mark| mark.covers(erasure)) {
                // STORED(0.3.0): Its erasures have no time, and no writer can read them.
                behind.push(erasure.begun_at.and(mark));
            }
        }

        let (state, detail) = if behind.is_empty() {
            (Done, "its writer has erased the rows".to_owned())
        } else if group.members == 0 || behind.contains(&None) {
            let (name, group) = (quoted(name), quoted(&group.group));
            let remedy = format!(
                "run its writer, which erases the rows; if the table is given up, run `flowstone table erase {name} KEY \
                 --in LAKE` and `flowstone group delete {group}`"
            );
            (Pending, remedy)
        } else if behind.iter().flatten().any(|mark| mark.is_stuck) {
            (Pending, "its writer cannot erase all rows, and its log says why".to_owned())
        } else {
            tables.awaited = Some(format!("the table {name}"));
            (Pending, "its writer has yet to erase the rows".to_owned())
        };
        tables.places.push(Place::new(topic, TABLE, name, state, detail));
    }
    tables
}

/// Adds what no erasure of these topics reaches.
pub(crate) fn add_unreached(scope: &Scope, receipt: &mut Receipt) {
    for topic in &scope.left_out {
        receipt.out_of_reach.push(format!("the dead letters in {topic}, which were left out"));
    }
    receipt.out_of_reach.extend(NEVER_REACHED.map(str::to_owned));

    // Several topics can name the same place.
    let mut seen = HashSet::new();
    receipt.out_of_reach.retain(|sentence| seen.insert(sentence.clone()));
}

impl Place {
    /// Returns a copy of `topic` that the cluster has listed.
    fn of_copy(topic: &str, copy: copies::Place) -> Self {
        Self {
            topic: topic.to_owned(),
            kind: copy.kind.as_str(),
            name: copy.name,
            records: erasure_state(copy.records),
            all: erasure_state(copy.all),
            until_ms: copy.until_ms,
            detail: copy.detail,
        }
    }
}

fn erasure_state(state: PlaceState) -> ErasureState {
    match state {
        PlaceState::Done => Done,
        PlaceState::Pending => Pending,
        _ => Unknown,
    }
}
