//! The calls `DescribeErasure`, `DescribeErasures` and `ListErasures`.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_protocol::{Error, ErrorCode, Offset, RaftIndex, Timestamp, TopicId, pb};
use flowstone_replication::Erased;
use flowstone_storage::data_dir::SET_ASIDE_NAME;
use flowstone_storage::{Erasure, ErasureChange, KeyHash};
use futures::future::{BoxFuture, join_all};

use crate::Keys;

/// Time for which a description waits for a replica.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The progress of a place that has no records.
const ALL: RaftIndex = RaftIndex::new(u64::MAX);

/// Returns how far this broker's replicas of a topic have erased a key.
#[inline(never)]
pub fn describe<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::DescribeErasureRequest,
) -> BoxFuture<'a, Result<pb::DescribeErasureResponse, Error>> {
    Box::pin(async move {
        let request = pb::DescribeErasuresRequest { topic_id: request.topic_id, keys: vec![request.key] };
        let replicas = describe_all(keys, caller, request).await?.replicas.into_iter().map(|replica| {
            let pb::ReplicaErasures { partition, is_known, problem, mut erasures } = replica;
            erasures.pop().unwrap_or(pb::ErasureStatus { partition, is_known, problem, ..Default::default() })
        });
        Ok(pb::DescribeErasureResponse { replicas: replicas.collect() })
    })
}

/// Returns how far this broker's replicas of a topic have erased many keys.
#[inline(never)]
pub fn describe_all<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::DescribeErasuresRequest,
) -> BoxFuture<'a, Result<pb::DescribeErasuresResponse, Error>> {
    Box::pin(async move {
        let id = parse_tp(&request.topic_id, 0)?.topic;
        let topic = keys.topic(id).await?;
        caller.check(Operation::Delete, Resource::Topic(&topic.name))?;
        if request.keys.len() > ErasureChange::KEYS_MAX {
            let why = format!("the request has more than {} keys; send several", ErasureChange::KEYS_MAX);
            return Err(Error::new(ErrorCode::InvalidRequest, why));
        }
        // The folders concern only the status of a key.
        let set_aside = &if request.keys.is_empty() { Vec::new() } else { set_aside(keys).await? };
        let hashes = &Vec::from_iter(request.keys.iter().map(|key| KeyHash::of(key)));
        let open = keys.node.replicas.open_of(&topic).into_iter();
        let replicas = open.map(|open| async move {
            let unknown = pb::ReplicaErasures { partition: open.tp.partition.get(), ..Default::default() };
            let progress = match Progress::of(keys, &open, set_aside).await {
                Ok(progress) => progress,
                Err(error) => return pb::ReplicaErasures { problem: error.message, ..unknown },
            };
            let erasures = (0..).zip(hashes).filter_map(|(key, hash)| {
                Some(pb::ErasureStatus { key, ..progress.status(keys, &open, progress.erased.erasures.of(*hash)?) })
            });
            pb::ReplicaErasures { is_known: true, erasures: erasures.collect(), ..unknown }
        });
        let replicas = join_all(replicas).await;
        let shown =
            |name: String| if caller.may(Operation::Describe, Resource::Topic(&name)) { name } else { String::new() };
        let names: BTreeSet<String> = dead_letter_topics(keys, &topic.name, id).into_iter().map(shown).collect();
        Ok(pb::DescribeErasuresResponse { replicas, dead_letter_topics: Vec::from_iter(names) })
    })
}

/// Returns the living dead-letter topics of a topic's queues. A deleted queue counts while it can come back.
fn dead_letter_topics(keys: &Keys, topic: &str, id: TopicId) -> Vec<String> {
    keys.node.table.with(|table| {
        let deleted = table.queue_table().deleted().map(|deleted| &deleted.queue);
        let living = table.queues().map(|queue| &**queue).filter(|queue| queue.reads(topic));
        let queues = living.chain(deleted.filter(|queue| queue.has_read(topic, id)));
        let names: BTreeSet<_> = queues.filter_map(|queue| queue.settings.dead_letter_topic.clone()).collect();
        names.into_iter().filter(|name| table.topic_named(name).is_some()).collect()
    })
}

/// Returns a replica's erasures, and the index up to which its broker has done all their steps. The archive does not
/// count.
pub async fn done_to(keys: &Keys, partition: &OpenPartition) -> Result<(Erased, RaftIndex), Error> {
    let progress = Progress::of(keys, partition, &set_aside(keys).await?).await?;
    let done_to = progress.disk_to().min(progress.index_to);
    Ok((progress.erased, done_to))
}

/// Lists the erasures of a partition that this broker leads.
#[inline(never)]
pub fn list<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::ListErasuresRequest,
) -> BoxFuture<'a, Result<pb::ListErasuresResponse, Error>> {
    Box::pin(async move {
        let partition = find(&keys.node, caller, Operation::Describe, parse_tp(&request.topic_id, request.partition)?)?;
        confirm_leadership(&keys.node, &partition).await?;
        let erasures = partition.replica.erasures();
        // A mark confirms a guessed key. A reader learns the same from that key's history.
        if !erasures.is_empty() {
            caller.check(Operation::Read, Resource::Topic(&partition.topic))?;
        }
        let listed = erasures.all().iter().map(|erasure| pb::ListedErasure {
            key_mark: u128::from_le_bytes(erasure.key.0) as u32,
            end: erasure.end.get(),
        });
        Ok(pb::ListErasuresResponse { erasures: listed.collect() })
    })
}

/// Returns the names of the folders that this broker has set aside.
async fn set_aside(keys: &Keys) -> Result<Vec<String>, Error> {
    let folder = keys.node.config.node.data_dir.join(SET_ASIDE_NAME);
    let names = tokio::task::spawn_blocking(move || names_in(&folder)).await.map_err(|_| Error::shutting_down())?;
    names.map_err(|error| {
        Error::new(ErrorCode::StorageFailed, format!("cannot read the folder `{SET_ASIDE_NAME}`: {error}"))
    })
}

fn names_in(folder: &std::path::Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// How far each place of one replica has done the steps of its erasures.
struct Progress {
    erased: Erased,
    index_to: RaftIndex,
    /// Progress and name of the slowest queue.
    released_to: RaftIndex,
    holder: String,
    /// A folder of this partition in `set-aside`.
    folder: Option<String>,
}

impl Progress {
    async fn of(keys: &Keys, partition: &OpenPartition, set_aside: &[String]) -> Result<Self, Error> {
        // A deleted topic of the same name, or a replica that has moved away, may have had the keys.
        keys.node.former_replicas.clear().await?;
        let silent = |_| Err(Error::new(ErrorCode::TimedOut, "the replica does not answer"));
        let erased = tokio::time::timeout(ANSWER_WITHIN, partition.replica.erased()).await.unwrap_or_else(silent)?;
        let tp = partition.tp;
        let index_to = match keys.indexed(tp) {
            Some(indexed) => indexed.index.erased_to(),
            None if keys.has_index(tp.topic) => RaftIndex::default(),
            None => ALL,
        };
        let (released_to, holder) = partition.holders().slowest().unwrap_or((ALL, String::new()));
        let prefix = format!("{}-{}-", tp.topic, tp.partition);
        let folder = set_aside.iter().find(|name| name.starts_with(&prefix)).cloned();
        Ok(Self { erased, index_to, released_to, holder, folder })
    }

    fn disk_to(&self) -> RaftIndex {
        if self.folder.is_some() { RaftIndex::default() } else { self.erased.disk_to.min(self.released_to) }
    }

    fn status(&self, keys: &Keys, partition: &OpenPartition, erasure: &Erasure) -> pb::ErasureStatus {
        let &Erasure { end, tombstone_until, index, last_index, finding, .. } = erasure;
        let archive_to = self.erased.is_archived.then(|| self.erased.erasures.archived_to());
        let problem = match &self.folder {
            Some(name) => Some(format!("the folder {SET_ASIDE_NAME}/{name} may have the records; delete it")),
            None if self.released_to < index => Some(format!("{} may still have records in memory", self.holder)),
            None if self.erased.disk_to < index => obstacle(keys, partition, end),
            None => None,
        };
        pb::ErasureStatus {
            partition: partition.tp.partition.get(),
            is_known: true,
            end: Some(end.get()),
            is_disk_done: self.disk_to() >= index,
            is_index_done: self.index_to >= index,
            is_archive_done: archive_to.map(|to| to >= index),
            tombstone_until: tombstone_until.map(Timestamp::get),
            is_tombstone_gone: tombstone_until.is_none() && self.disk_to().min(archive_to.unwrap_or(ALL)) >= last_index,
            problem: problem.unwrap_or_default(),
            index: index.get(),
            last_index: last_index.get(),
            begun_at: finding.at.map(Timestamp::get),
            records: finding.records.map(u64::from),
            found_nothing: finding.is_nothing(),
            is_hidden: self.released_to >= index,
            key: 0,
        }
    }
}

/// Returns what keeps a replica from beginning the pass that erases records below `end`.
fn obstacle(keys: &Keys, partition: &OpenPartition, end: Offset) -> Option<String> {
    if keys.node.config.limits.compaction_bytes_per_second == 0 {
        return Some("nothing is erased while `limits.compaction_bytes_per_second` is 0".to_owned());
    }
    if let Some(damage) = partition.replica.unreadable().filter(|damage| *damage.start() < end) {
        return Some(format!(
            "the log is damaged at offset {}; it must be repaired or recovered first",
            damage.start()
        ));
    }
    let status = partition.replica.status();
    let open = status.last_stable_offset;
    (open < end.min(status.high_watermark)).then(|| format!("the transaction at offset {} is still open", open.get()))
}
