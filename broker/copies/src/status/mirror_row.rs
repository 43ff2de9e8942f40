//! The row of each mirror in the status of an erasure.
//!
//! | the mirror | is done when its copier has confirmed |
//! |---|---|
//! | follows its source | the partitions' erasures, and the keys' orders if there are any |
//! | has parted | an order for each key. Without one, nothing has looked at the records that only the mirror has |

use std::collections::HashSet;

use bytes::Bytes;
use flowstone_coordination::metadata::known_mirrors::orders::{HASH_BYTES, Orders};
use flowstone_coordination::metadata::known_mirrors::progress_in;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::TopicId;
use flowstone_protocol::pb::{self, CopyKind, CopyPlace, KnownMirror};
use flowstone_storage::KeyHash;

use super::{Needed, state};
use crate::kinship::MirrorCopy;

/// How far a mirror has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    NotOrdered,
    Unconfirmed,
    RecordsGone,
    AllGone,
}

/// What the mirrors of one topic were told about the keys in question.
struct Ordered {
    /// Number of the latest order that has any of the keys.
    latest: Option<u64>,
    has_all_keys: bool,
}

/// Returns a response that has only the rows of `mirrors`, and what an order does not reach in them.
pub(super) fn describe(
    table: &MetadataTable,
    mirrors: &[MirrorCopy<'_>],
    needed: &[Needed],
    keys: &[Bytes],
) -> pb::DescribeCopiesResponse {
    let orders = table.known_mirrors().orders();
    let mut response = pb::DescribeCopiesResponse::default();
    for copy in mirrors {
        let ordered = Ordered::of(orders, copy.topic, keys);
        response.is_ordered |= copy.has_parted() && ordered.latest.is_some();

        let stage = stage(copy, &ordered, orders.forgotten_to(), needed);
        response.places.push(row(table, copy, stage));
        if copy.has_parted() {
            response.out_of_reach.push(format!(
                "unusual encodings of the keys in topic `{}` of cluster {}, which this cluster cannot search; an erasure \
                 there finds them",
                copy.mirror.mirror_topic, copy.mirror.cluster_id
            ));
            // A copier gets only the orders that are not confirmed yet, so it cannot repeat one that the mirror has lost.
            response.out_of_reach.push(format!(
                "topic `{}` of cluster {}, if that cluster returns from an older disk or a backup; erase the keys again then",
                copy.mirror.mirror_topic, copy.mirror.cluster_id
            ));
        }
    }
    response
}

impl Ordered {
    /// Without `keys`, every order counts.
    fn of(orders: &Orders, topic: TopicId, keys: &[Bytes]) -> Self {
        let mut newest_first = orders.concerning(topic, 0).rev();
        if keys.is_empty() {
            let latest = newest_first.next().map(|order| order.number);
            return Self { latest, has_all_keys: latest.is_some() };
        }

        let mut lacking: HashSet<[u8; HASH_BYTES]> = keys.iter().map(|key| KeyHash::of(key).0).collect();
        let mut latest = None;
        for order in newest_first {
            for hash in order.hashes.as_chunks::<HASH_BYTES>().0 {
                if lacking.remove(hash) {
                    latest = latest.or(Some(order.number));
                }
            }
            if lacking.is_empty() {
                break;
            }
        }
        Self { latest, has_all_keys: lacking.is_empty() }
    }
}

fn stage(copy: &MirrorCopy<'_>, ordered: &Ordered, forgotten_to: u64, needed: &[Needed]) -> Stage {
    if copy.has_parted() && !ordered.has_all_keys {
        return Stage::NotOrdered;
    }

    // A key without an order may have had one that the source has forgotten. All others are later than those.
    let order = ordered.latest.unwrap_or(forgotten_to);
    let of_orders = reached(order, copy.mirror.orders_records_to, copy.mirror.orders_gone_to);
    if copy.has_parted() {
        return of_orders;
    }
    needed.iter().map(|needed| of_partition(copy.mirror, needed)).fold(of_orders, Stage::min)
}

fn of_partition(mirror: &KnownMirror, needed: &Needed) -> Stage {
    match progress_in(mirror, needed.partition.get()) {
        Some(progress) if progress.history == needed.records.history => {
            reached(needed.records.index, progress.records_to, progress.gone_to)
        }
        _ => Stage::Unconfirmed,
    }
}

fn reached(wanted: u64, records_to: u64, gone_to: u64) -> Stage {
    if records_to < wanted {
        Stage::Unconfirmed
    } else if gone_to < wanted {
        Stage::RecordsGone
    } else {
        Stage::AllGone
    }
}

fn row(table: &MetadataTable, copy: &MirrorCopy<'_>, stage: Stage) -> CopyPlace {
    let mirror = copy.mirror;
    let is_promoted = mirror.is_promoted && !has_failed_back(table, copy);
    let relation = if copy.is_orphaned {
        format!(", a copy of the earlier topic `{}`", table.copied_name(copy.topic, mirror))
    } else if copy.has_parted() && !is_promoted {
        ", which is stopped".to_owned()
    } else {
        String::new()
    };

    let advice = advice(mirror, stage, is_promoted);
    CopyPlace {
        kind: CopyKind::Mirror.into(),
        name: mirror.mirror.clone(),
        records: state(stage >= Stage::RecordsGone).into(),
        all: state(stage == Stage::AllGone).into(),
        until_ms: None,
        detail: format!("topic `{}` of cluster {}{relation}: {advice}", mirror.mirror_topic, mirror.cluster_id),
    }
}

/// Returns whether the copied topic has itself been a mirror of this copy. The stored promotion is then from before the
/// failback, and the copy may well be a standby again.
fn has_failed_back(table: &MetadataTable, copy: &MirrorCopy<'_>) -> bool {
    let own = table.topic(copy.topic).and_then(|topic| topic.mirror.as_deref());
    own.is_some_and(|own| TopicId::from_slice(&copy.mirror.mirror_topic_id) == Some(own.source.topic_id))
}

/// Says what keeps the records, and what to do.
fn advice(mirror: &KnownMirror, stage: Stage, is_promoted: bool) -> String {
    let name = &mirror.mirror;
    let forget = format!("`flowstone mirror forget {name}`");
    match stage {
        Stage::AllGone => format!("reported by {}", mirror.reported_by),
        Stage::RecordsGone if is_promoted => {
            format!("it was promoted; check the status there, and then run {forget} here")
        }
        _ if is_promoted => format!("it was promoted; erase the key there, and then run {forget} here"),
        Stage::RecordsGone => {
            "a tombstone, a backup or a deleted topic remains; the same status there shows until when".to_owned()
        }
        Stage::NotOrdered => format!(
            "it may have records that this cluster lacks, and was not ordered to erase the key; erase the key here \
             again, or run {forget} here if the mirror is deleted"
        ),
        Stage::Unconfirmed if mirror.repeats => format!(
            "its copier has not confirmed the erasure; see `flowstone mirror describe {name}` there, or run {forget} \
             here if the mirror is deleted"
        ),
        Stage::Unconfirmed => {
            "its copier repeats no erasures; set `erasures = true` in its file, or erase the key there".to_owned()
        }
    }
}
