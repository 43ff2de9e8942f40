//! The notes that a broker adds to the cluster's health while its parcels fail, or stay in the bucket.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_parcels::Answer;
use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{Advice, BrokerId, advice};

use crate::bucket::{Bucket, LISTING_MAX};
use crate::failures::Streak;
use crate::memory::Memory;

/// What the operator pays meanwhile. Records are not at risk.
const PRICE: &str = "AWS charges 2 cents for each GB and replica in another zone";

/// Adds the notes to those of `node`. `bucket` is `None` if the broker has no section `[parcels]`.
pub(crate) fn watch(node: &Node, memory: &Arc<Memory>, bucket: Option<Arc<Bucket>>) {
    let (me, table, memory) = (node.id, node.table.clone(), Arc::clone(memory));
    node.health_notes.add_own(move || match &bucket {
        Some(bucket) => {
            let lives = |id| table.with(|it| it.broker(id).is_some_and(|it| !it.fenced));
            let mut notes = outages(me, &memory, bucket, lives);
            // The note on the outage has the same cause.
            if !memory.status().is_bucket_away {
                notes.extend(not_deleted(me, bucket, table.with(|it| it.config().parcel_times().sweep_interval)));
            }
            notes
        }
        None => table.with(|table| not_configured(me, table)).into_iter().collect(),
    });
}

fn not_configured(me: BrokerId, table: &MetadataTable) -> Option<BrokerNote> {
    let asking = table.topics().filter(|topic| uses_parcels(&topic.overrides)).count();
    (asking > 0).then(|| {
        let what = format!(
            "broker {me} has no `parcels.url`, so the batches of {asking} topic(s) with `flowstone.replication=bucket` \
             cross zones directly to and from it; {PRICE}"
        );
        let remedy = advice!(
            parcels_get_their_bucket,
            "give the broker the section `[parcels]` and restart it, or set `flowstone.replication=direct`"
        );
        note("parcels_not_configured", what, remedy)
    })
}

fn outages(me: BrokerId, memory: &Memory, bucket: &Bucket, lives: impl Fn(BrokerId) -> bool) -> Vec<BrokerNote> {
    let status = memory.status();
    let megabytes = memory.outage_bytes.load(Ordering::Relaxed) / 1_000_000;
    let cost = format!("so batches cross zones directly, {megabytes} MB so far; {PRICE}");
    if status.is_bucket_away {
        let why = bucket.put_failure().map(|why| format!(" ({why})")).unwrap_or_default();
        let remedy = advice!(
            parcels_get_their_bucket,
            "check the bucket and its keys, or raise `parcels.deadline`; the broker returns to parcels by itself"
        );
        return vec![note(
            "parcels_bucket_away",
            format!("broker {me} cannot put parcels in time{why}, {cost}"),
            remedy,
        )];
    }
    // A broker without `[parcels]` has a note of its own, and one that is down is a cause.
    let failing =
        status.absent_loaders.into_iter().filter(|(loader, answer)| *answer != Answer::Unable && lives(*loader));
    let noted = failing.map(|(loader, answer)| {
        if answer == Answer::Full {
            let remedy =
                advice!(loader_gets_more_memory, "raise `limits.parcel_bytes` at broker {loader}, and restart it");
            let what = format!("broker {loader} has no memory for the parcels of broker {me}, {cost}");
            return note("parcels_loader_away", what, remedy);
        }
        let remedy = advice!(
            parcels_get_their_bucket,
            "see the log of broker {loader}, and check that both brokers have the same `parcels.url`"
        );
        note("parcels_loader_away", format!("broker {loader} does not load the parcels of broker {me}, {cost}"), remedy)
    });
    noted.collect()
}

fn not_deleted(me: BrokerId, bucket: &Bucket, sweep_interval: Duration) -> Option<BrokerNote> {
    // The controller may try only once in each sweep.
    let age_max = sweep_interval.saturating_add(LISTING_MAX);
    let mut kinds = [("deletes", &bucket.failed_deletes), ("lists", &bucket.failed_lists)].into_iter();
    let (requests, Streak { count, why, .. }) =
        kinds.find_map(|(requests, failures)| Some((requests, failures.lasting(age_max, Instant::now())?)))?;
    let what = format!(
        "the last {count} {requests} of broker {me} have failed ({why}), so used parcels may stay in the bucket"
    );
    let remedy = advice!(
        bucket_is_emptied_once_it_allows_that,
        "let the keys of `[parcels]` list and delete; the controller then deletes what is left"
    );
    Some(note("parcels_not_deleted", what, remedy))
}

fn note(kind: &str, what: String, remedy: Advice) -> BrokerNote {
    BrokerNote { kind: kind.to_owned(), what, remedy: remedy.into() }
}
