//! Describes topics for clients: their settings, and the state of their partitions according to the partitions'
//! leaders.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::config::guards::Guard;
use flowstone_coordination::config::protection::{is_deletion_disabled, is_protected};
use flowstone_coordination::config::topic::{listed_keys, partitioner_for_clients};
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::commands::{being_restored, unknown_topic};
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::peer::ReplicaReport;
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, LeaderEpoch, Offset, ReplicaId, Term, TopicId, TopicName, TopicNameError,
    TopicPartition, pb,
};
use futures::future::BoxFuture;

use crate::access::{Caller, Operation, Resource};
use crate::cluster::report::{Reports, Rows, health_error};
use crate::names::repeated;
use crate::node::Node;
use crate::routing::{Led, local_replica};

/// Maximum age of the disk probes for the list of partitions. The periodic ones are new enough.
const PROBE_AGE_MAX: Duration = Duration::from_secs(60);

/// Returns a description of the topic. Requests the state of its partitions from the brokers that lead them.
pub(super) async fn describe(node: &Node, topic: &Topic) -> pb::TopicDescription {
    let leaders: HashSet<BrokerId> = topic
        .entries()
        .filter_map(|(tp, entry)| {
            let leader = node.led(tp, entry.leader()).by?;
            // If the only replica of a partition is on this broker, no request is necessary.
            (leader != node.id || entry.is_changing() || entry.replicas().len() > 1).then_some(leader)
        })
        .collect();
    let reports = if leaders.is_empty() { Reports::default() } else { Reports::of(node, leaders, &[topic.id]).await };
    described(node, topic, &reports)
}

/// Describes the partitions of all topics that the caller may describe. Asks each broker once.
#[inline(never)]
pub fn list_partitions<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::ListPartitionsRequest,
) -> BoxFuture<'a, Result<pb::ListPartitionsResponse, Error>> {
    Box::pin(async move {
        let (mut topics, brokers): (Vec<Arc<Topic>>, Vec<BrokerId>) = node
            .table
            .with(|table| (table.topics().cloned().collect(), table.brokers().map(|broker| broker.id).collect()));
        topics.retain(|topic| {
            (request.include_internal || !topic.internal)
                && caller.may(Operation::Describe, Resource::Topic(&topic.name))
        });
        if topics.is_empty() {
            return Ok(pb::ListPartitionsResponse::default());
        }
        let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
        let reports = Reports::with_probes(node, brokers.iter().copied(), &ids, Some(PROBE_AGE_MAX)).await;
        let (leaders, rows) = (reports.working_leaders(), reports.rows());
        let silent = brokers.iter().filter(|broker| !reports.by_broker.contains_key(broker));
        Ok(pb::ListPartitionsResponse {
            topics: topics.iter().map(|topic| without_configs(node, topic, &leaders, &rows)).collect(),
            silent_broker_ids: silent.map(|broker| broker.get()).collect(),
        })
    })
}

pub(crate) fn described(node: &Node, topic: &Topic, reports: &Reports) -> pb::TopicDescription {
    let inherited = node.table.with(|table| table.inherited(topic));
    let is_set = |name: &str| topic.overrides.contains_key(name) || inherited.contains_key(name);
    let listed = listed_keys(&topic.overrides).filter(|key| Guard::named(key.name).is_none() || is_set(key.name));
    let configs = listed.map(|key| {
        let (value, source) = match (topic.overrides.get(key.name), inherited.get(key.name)) {
            (Some(value), _) => (value.as_str(), pb::ConfigSource::Topic),
            (None, Some(value)) => (value.as_str(), pb::ConfigSource::Cluster),
            (None, None) => (key.default, pb::ConfigSource::Default),
        };
        let (default_value, help) = (key.default.to_owned(), key.doc.to_owned());
        pb::ConfigValue {
            key: key.name.to_owned(),
            value: value.to_owned(),
            source: source.into(),
            default_value,
            help,
        }
    });
    let described = without_configs(node, topic, &reports.working_leaders(), &reports.rows());
    let origins = topic.origins.iter().map(|origin| pb::TopicOrigin {
        topic_id: origin.topic.to_bytes().to_vec().into(),
        end_offsets: origin.ends.iter().map(|end| end.get()).collect(),
        archived: origin.is_archived,
        cluster_id: origin.backup.cluster.to_string(),
        backup: origin.backup.number,
    });
    pb::TopicDescription { configs: configs.collect(), origins: origins.collect(), ..described }
}

fn without_configs(
    node: &Node,
    topic: &Topic,
    leaders: &HashMap<TopicPartition, (BrokerId, &ReplicaReport)>,
    rows: &Rows<'_>,
) -> pb::TopicDescription {
    let partitions = topic.entries().map(|(tp, entry)| match leaders.get(&tp) {
        Some((leader, report)) => {
            let mut description =
                empty(tp, entry, Led { by: Some(*leader), epoch: epoch_of(report.term), is_heard: true });
            description.log_start = report.log_start;
            description.high_watermark = report.high_watermark;
            description.end_offset = report.end_offset;
            description.log_bytes = report.log_bytes;
            description.records = report.records;
            description.local_start = report.local_start;
            description.archived_end = report.archived_end;
            description.archived_bytes = report.archived_bytes;
            description.unreadable_offset = report.unreadable_offset;
            description.error = report.error.clone().or_else(|| {
                (!confirmed(report)).then(|| {
                    stale(format!(
                        "broker {leader} leads the partition, but no majority of its replicas responds: another broker \
                         may be the leader by now; the figures are from broker {leader}"
                    ))
                })
            });
            description.in_sync = in_sync((tp, entry), *leader, report, rows);
            description.under_replicated = Some(is_under_replicated((tp, entry), report, rows));
            description
        }
        None => partition_here(node, tp, entry),
    });
    let partitions =
        partitions.map(|it| pb::PartitionDescription { lost: topic.lost(it.partition.into()).to_pb(), ..it });
    pb::TopicDescription {
        name: topic.name.clone(),
        topic_id: topic.id.to_bytes().to_vec().into(),
        replication_factor: topic.replication_factor as i32,
        internal: topic.internal,
        configs: Vec::new(),
        partitions: partitions.collect(),
        origins: Vec::new(),
        mirror: topic.mirror.as_ref().map(|mirror| mirror.to_pb()),
        frozen: topic.is_frozen,
        protected: is_protected(&topic.overrides),
        deletion_disabled: node.table.with(|table| is_deletion_disabled(table.config().settings())),
        parcels_unused: super::parcels_unused::reason(node, topic).unwrap_or_default(),
        key_partitioner: partitioner_for_clients(&topic.overrides),
    }
}

/// Returns the replication factor that lists show: the fewest replicas that a partition of the topic has now.
pub(super) fn replication_factor(topic: &Topic) -> i32 {
    topic.entries().map(|(_, entry)| entry.replicas().len() as i32).min().unwrap_or(0)
}

/// Describes a partition from the state of this broker's replica. Used when no status was fetched from its leader.
fn partition_here(node: &Node, tp: TopicPartition, entry: &PartitionEntry) -> pb::PartitionDescription {
    let led = node.led(tp, entry.leader());
    let mut description = empty(tp, entry, led);
    match local_replica(node, tp) {
        Ok(partition) => {
            let status = partition.replica.status();
            description.log_start = status.log_start.get();
            description.high_watermark = status.high_watermark.get();
            description.end_offset = status.end_offset.get();
            description.log_bytes = status.size_bytes;
            description.records = status.records;
            description.unreadable_offset = partition.replica.unreadable().map(|offsets| offsets.start().get());
            description.local_start = status.archive.map(|archive| archive.local_start.get());
            description.archived_end = status.archived_end().map(Offset::get);
            description.archived_bytes = status.archive.map_or(0, |archive| archive.stored_bytes);
            if status.is_ready() && led.by.is_some() && entry.replicas().len() == 1 {
                description.in_sync = vec![node.id.get()];
            }
            description.error = health_error(&status.health)
                .map(|error| error.with_topic(&*partition.topic).with_partition(tp.partition).to_detail());
            if description.error.is_none() && (entry.replicas().len() > 1 || node.control.disk.hangs()) {
                let why = without_leader(node, led);
                description.error =
                    Some(stale(format!("{why}: the figures are from the replica on broker {}", node.id)));
            }
        }
        // This broker has no replica. Its advice to ask the leader would hide that the leader was asked.
        Err(mut error) if error.code == ErrorCode::NotLeader => {
            error.message = format!("{}; see flowstone cluster health", without_leader(node, led));
            description.error = Some(error.to_detail());
        }
        Err(error) => description.error = Some(error.to_detail()),
    }
    description
}

/// Says why no leader has described a partition: its broker is down and was not asked, or it did not answer.
fn without_leader(node: &Node, led: Led) -> String {
    match led.by.filter(|leader| *leader != node.id) {
        Some(leader) if node.control.hung_brokers().contains(&leader) => {
            format!("the disk of broker {leader}, the last known leader, hangs")
        }
        Some(leader) => format!("broker {leader}, the last known leader, does not answer"),
        None if node.control.disk.hangs() => format!("the disk of broker {} hangs", node.id),
        None => "the partition has no known leader".to_owned(),
    }
}

fn empty(tp: TopicPartition, entry: &PartitionEntry, led: Led) -> pb::PartitionDescription {
    let brokers = |places: &[ReplicaLocation]| places.iter().map(|place| place.broker.get()).collect();
    pb::PartitionDescription {
        partition: tp.partition.get(),
        leader_id: led.by.map_or(-1, BrokerId::get),
        leader_epoch: led.epoch.get(),
        replicas: brokers(entry.replicas()),
        log_start: 0,
        high_watermark: 0,
        end_offset: 0,
        log_bytes: 0,
        records: 0,
        error: None,
        in_sync: Vec::new(),
        leaving: brokers(entry.leaving()),
        local_start: None,
        archived_end: None,
        archived_bytes: 0,
        pinned: entry.is_pinned(),
        unreadable_offset: None,
        under_replicated: None,
        lost: Vec::new(),
    }
}

fn epoch_of(term: u64) -> LeaderEpoch {
    LeaderEpoch::from_term(Term::new(term)).unwrap_or(LeaderEpoch::NONE)
}

/// Returns an error to attach to a partition's description. It tells the client that the description may be out of
/// date, for the reason `why`.
fn stale(why: String) -> pb::ErrorDetail {
    Error::new(ErrorCode::NoLeader, format!("{why}, and may be old; ask again, or see flowstone cluster health"))
        .to_detail()
}

/// Returns the ids of the brokers that have an in-sync replica of the partition. An in-sync replica is a voter that keeps
/// up with the leader's entries, according to the leader's status `report`.
///
/// `rows` holds the status that each broker has reported for its own replicas. A follower is left out if that status
/// shows it as missing, opening, receiving a snapshot transfer, or failed, or if its disk hangs.
pub fn in_sync(
    (tp, entry): (TopicPartition, &PartitionEntry),
    leader: BrokerId,
    report: &ReplicaReport,
    rows: &Rows<'_>,
) -> Vec<i32> {
    let follows = |replica: ReplicaId| {
        let member = report.members.iter().find(|member| member.replica_id == replica.get());
        member.is_some_and(|member| member.in_sync && !member.is_learner)
    };
    let is_in_sync =
        |place: &&ReplicaLocation| place.broker == leader || follows(place.replica) && !rows.is_away(tp, place);
    entry.replicas().iter().filter(is_in_sync).map(|place| place.broker.get()).collect()
}

/// Returns whether the health counts a partition as under-replicated: it lacks a replica, or a leaving replica that is
/// out of sync still votes.
fn is_under_replicated(
    (tp, entry): (TopicPartition, &PartitionEntry),
    leader: &ReplicaReport,
    rows: &Rows<'_>,
) -> bool {
    let is_in_sync = |place: &ReplicaLocation| rows.is_in_sync(tp, place, leader);
    let votes = |place: &ReplicaLocation| {
        leader.members.iter().any(|member| member.replica_id == place.replica.get() && !member.is_learner)
    };
    !rows.lacking((tp, entry), leader).is_empty()
        || entry.leaving().iter().any(|place| votes(place) && !is_in_sync(place))
}

/// Returns whether a partition's leader is in contact with a majority of the voters, according to the leader's own
/// status report.
pub(super) fn confirmed(leader: &ReplicaReport) -> bool {
    let voters = || leader.members.iter().filter(|member| !member.is_learner);
    let active = voters().filter(|member| member.is_active || member.replica_id == leader.replica_id).count();
    active > voters().count() / 2
}

/// Returns the topic with this name. If the name is unknown, waits briefly for the local metadata to catch up and looks
/// again.
pub(super) async fn named(node: &Node, name: &str) -> Result<Arc<Topic>, Error> {
    well_named(name)?;
    let look = || node.table.with(|table| table.topic_named(name).cloned());
    if let Some(topic) = look() {
        return Ok(topic);
    }
    node.control.caught_up_soon().await;
    look().ok_or_else(|| if node.replicas.is_restoring() { being_restored() } else { unknown_topic(name) })
}

/// Checks whether `name` is a valid topic name.
///
/// # Errors
/// `INVALID_TOPIC_NAME` if `name` is not valid.
pub fn well_named(name: &str) -> Result<(), Error> {
    let malformed =
        |error: TopicNameError| Error::new(ErrorCode::InvalidTopicName, error.to_string()).with_topic(repeated(name));
    TopicName::new(name).map(|_| ()).map_err(malformed)
}
