//! The notes that a broker adds to the cluster's health while batches that should go in parcels go directly.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_parcels::Answer;
use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{Advice, BrokerId, advice};

use crate::bucket::Bucket;
use crate::memory::Memory;

/// What the operator pays meanwhile. Records are not at risk.
const PRICE: &str = "AWS charges 2 cents for each GB and replica in another zone";

/// Adds the notes to those of `node`. `bucket` is `None` if the broker has no section `[parcels]`.
pub(crate) fn watch(node: &Node, memory: &Arc<Memory>, bucket: Option<Arc<Bucket>>) {
    let (me, table, memory) = (node.id, node.table.clone(), Arc::clone(memory));
    node.health_notes.add_own(move || match &bucket {
        Some(bucket) => outages(me, &memory, bucket, |id| table.with(|it| it.broker(id).is_some_and(|it| !it.fenced))),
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
    let noted = failing.map(|(loader, _)| {
        let remedy = advice!(
            parcels_get_their_bucket,
            "see the log of broker {loader}, and check that both brokers have the same `parcels.url`"
        );
        note("parcels_loader_away", format!("broker {loader} does not load the parcels of broker {me}, {cost}"), remedy)
    });
    noted.collect()
}

fn note(kind: &str, what: String, remedy: Advice) -> BrokerNote {
    BrokerNote { kind: kind.to_owned(), what, remedy: remedy.into() }
}
