//! Finds the consumer groups that read across racks.
//!
//! A fetch does not name its group. So the traffic says which topics are worth a look, and the members' racks say which
//! of their groups cause it.

use crate::failure::chain;
use flowstone_client::usage::RackBytes;
use flowstone_client::{Admin, ErrorCode, GroupMember};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(3_600);
/// Bytes of one topic within the [`WINDOW`] below which its readers cost too little for a warning.
const BYTES_MIN: u64 = 64 << 20;
const DESCRIBED_AT_ONCE: usize = 8;

/// The groups that read much across racks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FarReaders {
    /// Groups with a member that names no rack.
    pub(crate) without_rack: BTreeSet<String>,
    /// Groups with a member whose rack has no replica of one of its partitions, each with such a rack.
    pub(crate) without_replica: BTreeMap<String, String>,
    /// Why the search is incomplete.
    pub(crate) error: Option<String>,
}

/// A topic whose readers matter.
struct Read {
    bytes: RackBytes,
    /// The racks that have a replica, by partition.
    racks: BTreeMap<i32, BTreeSet<String>>,
}

/// Searches until `timeout`. Finds nothing in a cluster of one rack.
pub(super) async fn find(admin: &Admin, timeout: Duration) -> FarReaders {
    let mut found = FarReaders::default();
    // Other checks say why the cluster cannot be described.
    let Ok(cluster) = admin.describe_cluster().await else { return found };
    let racks: BTreeMap<i32, String> = cluster.brokers.into_iter().map(|broker| (broker.id, broker.rack)).collect();
    if BTreeSet::from_iter(racks.values().filter(|rack| !rack.is_empty())).len() < 2 {
        return found;
    }
    found.error = match tokio::time::timeout(timeout, search(admin, &racks, &mut found)).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(chain(&error)),
        Err(_) => Some("the check is limited in time".to_owned()),
    };
    found
}

async fn search(admin: &Admin, racks: &BTreeMap<i32, String>, found: &mut FarReaders) -> flowstone_client::Result<()> {
    let traffic = admin.accepting_partial_usage().sum_rack_traffic(WINDOW).await?;
    let costly = traffic.topics.into_iter().filter_map(|it| {
        let is_costly = it.readers.unknown_rack_bytes.max(it.readers.other_rack_bytes) >= BYTES_MIN;
        it.topic.filter(|_| is_costly).map(|topic| (topic, it.readers))
    });
    let described = stream::iter(costly).map(|(topic, bytes)| async move {
        let racks_of = |brokers: &[i32]| brokers.iter().filter_map(|id| racks.get(id).cloned()).collect();
        let partitions = admin.describe_topic(&topic).await?.partitions;
        let racks = partitions.iter().map(|it| (it.partition, racks_of(&it.replicas))).collect();
        Ok::<_, flowstone_client::Error>((topic, Read { bytes, racks }))
    });
    let topics: BTreeMap<String, Read> = described.buffer_unordered(DESCRIBED_AT_ONCE).try_collect().await?;
    if topics.is_empty() {
        return Ok(());
    }
    let mut groups = admin.list_groups().await?;
    // A group that has just joined lists no topics yet.
    groups.retain(|group| {
        group.members > 0 && (group.topics.is_empty() || group.topics.iter().any(|it| topics.contains_key(&it.topic)))
    });
    let described = stream::iter(groups).map(|group| async move { admin.describe_group(&group.group).await });
    let mut described = described.buffer_unordered(DESCRIBED_AT_ONCE);
    while let Some(group) = described.next().await {
        match group {
            Ok(group) => group.members.iter().for_each(|member| found.note(&group.group, member, &topics)),
            Err(error) if error.code() == ErrorCode::UnknownGroup => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

impl FarReaders {
    fn note(&mut self, group: &str, member: &GroupMember, topics: &BTreeMap<String, Read>) {
        for owned in &member.owned {
            let Some(Read { bytes, racks }) = topics.get(&owned.topic) else { continue };
            if member.rack.is_empty() {
                if bytes.unknown_rack_bytes >= BYTES_MIN {
                    self.without_rack.insert(group.to_owned());
                }
            } else if bytes.other_rack_bytes >= BYTES_MIN
                && racks.get(&owned.partition).is_some_and(|racks| !racks.contains(&member.rack))
            {
                self.without_replica.insert(group.to_owned(), member.rack.clone());
            }
        }
    }
}
