//! Asks the brokers that keep the files of deleted topics, and finds out whether they could keep one more.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::commands::{check_may_be_kept, final_deletion};
use flowstone_coordination::metadata::give_way;
use flowstone_coordination::metadata::table::Topic;
use flowstone_coordination::metadata::usage::DiskUsage;
use flowstone_protocol::peer::{KeptReplicasRequest, KeptReplicasResponse};
use flowstone_protocol::{BrokerId, Error};
use futures::future::join_all;

use crate::access::Caller;
use crate::cluster::broker_calls::{self as calls, Runs, send};
use crate::node::Node;

/// Time for which a deletion waits to hear whether a broker's disk is short.
const DISK_MAX: Duration = Duration::from_secs(1);

/// Checks that the living topic `name`, if there is one, could come back after its deletion. A cluster that keeps nothing
/// promises nothing, and passes.
pub(super) async fn check_undoable(node: &Node, name: &str) -> Result<(), Error> {
    let topic =
        node.table.with(|table| table.topic_named(name).filter(|_| !table.undelete_window().is_zero()).cloned());
    let Some(topic) = topic.filter(|topic| !topic.internal) else { return Ok(()) };
    node.table.with(|table| check_may_be_kept(table, &topic))?;
    let answers = ask(node, brokers_of(&topic), Vec::new(), DISK_MAX).await;
    match answers.iter().find(|(_, answer)| answer.is_disk_short) {
        Some((broker, _)) => Err(final_deletion(name, &format!("the disk of broker {broker} needs the room"))),
        None => Ok(()),
    }
}

/// Returns the bytes that deleted topics must free on this broker's disk.
pub(super) fn shortage(node: &Node) -> u64 {
    let space = &node.disk_space;
    let total_bytes = space.total_bytes().saturating_sub(space.reserved_bytes());
    let disk = DiskUsage { free_bytes: space.free_bytes(), total_bytes, is_full: space.is_full() };
    give_way::shortage(disk, node.config.storage.free_bytes_min)
}

/// Asks those of the `brokers` that run for their disks, and their files of these topics. Returns the answers that come
/// in `time`.
pub(super) async fn ask(
    node: &Node,
    mut brokers: BTreeSet<BrokerId>,
    topic_ids: Vec<Bytes>,
    time: Duration,
) -> Vec<(BrokerId, KeptReplicasResponse)> {
    node.table.with(|table| brokers.retain(|id| table.broker(*id).is_some_and(|broker| !broker.fenced)));
    let call = &calls::KeptReplicas(KeptReplicasRequest { topic_ids });
    let ask = |broker: BrokerId| async move {
        if broker != node.id {
            return send(&node.control.peers, broker, call, time).await.ok();
        }
        let caller = Caller::broker(broker);
        tokio::time::timeout(node.control.prolonged(time), node.run(&caller, call.clone())).await.ok()?.ok()
    };
    let answers = join_all(brokers.iter().copied().map(ask)).await;
    brokers.into_iter().zip(answers).filter_map(|(broker, answer)| Some((broker, answer?))).collect()
}

pub(super) fn brokers_of(topic: &Topic) -> BTreeSet<BrokerId> {
    topic.entries().flat_map(|(_, entry)| entry.places()).map(|place| place.broker).collect()
}
