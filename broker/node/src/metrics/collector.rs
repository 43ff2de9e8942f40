//! Computes metrics from the broker's state each time `/metrics` is requested. Per-partition series are reported for a
//! limited number of partitions.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Instant;

use flowstone_broker_net::peer::PeerNetwork;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::degraded::Timings;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::upgrade;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_replication::{Health, ReplicaStatus, Role, Shards};
use flowstone_storage::Disk;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use tokio::sync::watch;

use super::process;
use super::rows::{counters, gauges};
use super::shard_totals::ShardTotals;
use crate::cluster::controller_client::ControllerClient;
use crate::disk_space::DiskSpace;
use crate::groups::led::GroupCoordinators;
use crate::groups::shown_lag::TopicLag;
use crate::partitions::membership_exchange::MembershipExchange;
use crate::partitions::open::{LocalReplica, LocalReplicas};
use crate::partitions::unassigned_files::SetAside;

/// Maximum number of series of each metric of lag. There is one for each group and topic.
const LAG_SERIES_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PartitionLabels {
    topic: String,
    partition: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct GroupLabels {
    group: String,
    topic: String,
}

/// A metric with one value for each partition: its name, help text, unit, and a function that reads the value from a
/// replica's status.
type PartitionFamily = (&'static str, &'static str, Option<Unit>, fn(&ReplicaStatus) -> i64);

/// Computes metrics from the broker's state.
#[derive(Debug)]
pub struct BrokerCollector {
    /// The threads that run replicas. A weak reference, so that they can be dropped when the broker stops.
    pub shards: Weak<Shards<PartitionMachine>>,
    /// Connections to other brokers. A weak reference, so that they can be dropped when the broker stops.
    pub network: Weak<PeerNetwork>,
    pub control: Arc<ControllerClient>,
    pub groups: GroupCoordinators,
    /// Source of the number of under-replicated partitions that this broker leads. This state is shared with the task
    /// that changes the members of Raft groups.
    pub exchange: Arc<MembershipExchange>,
    /// Maximum total size of the produced batches that this broker buffers until they are acknowledged, in bytes.
    pub in_flight_bytes_max: usize,
    pub replicas: LocalReplicas,
    pub table: Published<MetadataTable>,
    pub disk: Arc<dyn Disk>,
    pub disk_space: DiskSpace,
    pub timings: watch::Receiver<Timings>,
    pub data_dir: PathBuf,
    /// Maximum number of partitions that `/metrics` reports individually.
    pub partitions_max: usize,
    pub started: Instant,
}

impl Collector for BrokerCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_replicas(&mut encoder)?;
        self.encode_groups(&mut encoder)?;
        self.encode_cluster(&mut encoder)?;
        self.encode_disk(&mut encoder)?;
        super::journal::encode(
            &mut encoder,
            &self.shards.upgrade().map(|it| it.journal_metrics()).unwrap_or_default(),
        )?;
        process::encode(&mut encoder, self.started.elapsed())?;
        let shards = ShardTotals::of(&self.shards.upgrade().map(|shards| shards.metrics()).unwrap_or_default());
        self.encode_peers(&mut encoder, &shards)?;
        shards.encode(&mut encoder, self.in_flight_bytes_max)
    }
}

impl BrokerCollector {
    fn encode_replicas(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut replicas = self.replicas.all();
        // Sorted, so that the same partitions have their own values each time.
        replicas.sort_by_key(|(tp, _)| *tp);
        let mut totals = Totals::default();
        let is_full = self.disk_space.is_full();
        let mut rows = Vec::new();
        for (tp, slot) in &replicas {
            let LocalReplica::Open(partition) = slot else {
                totals.unavailable += 1;
                continue;
            };
            let status = partition.replica.status();
            totals.count(&status);
            // While the disk space is below the minimum, writes to all these partitions are refused, although their
            // logs do not report a full disk yet.
            totals.full += i64::from(is_full && !partition.internal && status.health != Health::DiskFull);
            if rows.len() < self.partitions_max {
                rows.push((
                    PartitionLabels { topic: partition.topic.to_string(), partition: tp.partition.get() },
                    status,
                ));
            }
        }
        encode_partitions(encoder, &rows)?;
        gauges(
            encoder,
            &[
                ("replicas", "Replicas of this broker", None, replicas.len() as i64),
                ("replicas_leading", "Replicas that are leaders and serve requests", None, totals.leading),
                (
                    "partitions_leaderless",
                    "Partitions on this broker that have no leader; on the controller also those whose brokers are all dead",
                    None,
                    totals.leaderless() + self.unhosted_partitions(),
                ),
                (
                    "partitions_under_replicated",
                    "Partitions led by this broker that lack an in-sync replica; a move alone does not count",
                    None,
                    self.exchange.under_replicated() as i64,
                ),
                (
                    "partitions_moving",
                    "Partitions led by this broker that are being moved",
                    None,
                    self.exchange.moving() as i64,
                ),
                ("partitions_read_only", "Partitions that refuse writes because the disk is full", None, totals.full),
                ("partitions_failed", "Partitions whose log failed or is quarantined", None, totals.failed),
                (
                    "partitions_quarantined",
                    "Failed partitions that only an operator can restore",
                    None,
                    totals.quarantined,
                ),
                ("replicas_lost", "Failed replicas on this broker that the cluster has to replace", None, totals.lost),
                ("log", "Bytes of all segments on this broker", Some(Unit::Bytes), totals.bytes),
            ],
        )
    }

    fn encode_groups(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let lag = self.groups.lag();
        let shown: Vec<&TopicLag> =
            lag.topics.iter().filter(|row| row.records.is_some()).take(LAG_SERIES_MAX).collect();
        let help = "Records of a topic that a consumer group has not read yet; may be a few seconds old";
        encode_lag(encoder, ("group_lag", help, None), &shown, |row| row.records)?;
        let help =
            "Age of the oldest batch of a topic that a consumer group has not read yet; may be a few seconds old";
        let seconds = |row: &TopicLag| lag.age(row).map(|age| age.as_secs());
        encode_lag(encoder, ("group_lag", help, Some(Unit::Seconds)), &shown, seconds)?;
        let (groups, members) = self.groups.counts();
        gauges(
            encoder,
            &[
                ("groups", "Consumer groups that this broker coordinates", None, groups as i64),
                ("group_members", "Members of the consumer groups that this broker coordinates", None, members as i64),
            ],
        )
    }

    /// On the controller, counts the partitions whose brokers are all fenced. No other broker would report them.
    fn unhosted_partitions(&self) -> i64 {
        self.table.with(|table| {
            let is_fenced = |broker| table.broker(broker).is_some_and(|it| it.fenced);
            if !self.control.leads() || !table.brokers().any(|broker| broker.fenced) {
                return 0;
            }
            let unhosted = table.entries().filter(|(_, _, it)| it.places().all(|it| is_fenced(it.broker)));
            unhosted.count() as i64
        })
    }

    fn encode_cluster(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (topics, metadata_offset) = self.table.with(|table| (table.topic_count(), table.applied()));
        let (level, newest_level, is_held) = self.table.with(|table| {
            (table.feature_level(), upgrade::newest_level(table), upgrade::stored::held_since(table).is_some())
        });
        let (brokers, fenced) = self.table.with(|table| {
            let fenced = table.brokers().filter(|broker| broker.fenced).count();
            (table.brokers().count() as i64, fenced as i64)
        });
        gauges(
            encoder,
            &[
                ("topics", "Topics in the cluster, without internal topics", None, topics as i64),
                (
                    "metadata_offset",
                    "Offset up to which this broker has applied the metadata log",
                    None,
                    metadata_offset.get(),
                ),
                ("feature_level", "Feature level of the cluster", None, i64::from(level)),
                (
                    "upgrade_unfinished",
                    "1 if a broker supports a higher feature level",
                    None,
                    i64::from(newest_level > level),
                ),
                ("upgrade_held", "1 if an operator keeps the feature level from rising", None, i64::from(is_held)),
                ("brokers", "Brokers of the cluster", None, brokers),
                ("brokers_fenced", "Brokers that the controller has fenced for missing heartbeats", None, fenced),
                ("controller", "1 if this broker is the controller", None, i64::from(self.control.leads())),
                (
                    "degraded",
                    "1 if this broker is much slower than the others, and gives up its leaderships",
                    None,
                    i64::from(self.control.verdicts.is_degraded(self.control.me)),
                ),
            ],
        )
    }

    fn encode_disk(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time that large flushes and reads have waited so that small flushes come first";
        counters(encoder, &[("disk_yielded", help, Some(Unit::Seconds), self.disk.yielded().as_secs_f64())])?;
        let set_aside = SetAside::count(&self.data_dir);
        gauges(
            encoder,
            &[
                (
                    "replicas_set_aside",
                    "Unused replica folders that were set aside after a metadata recovery",
                    None,
                    i64::from(set_aside.unknown),
                ),
                (
                    "replicas_diverged",
                    "Replica folders that were set aside because they hold committed records which their leader lacks",
                    None,
                    i64::from(set_aside.diverged),
                ),
                (
                    "directory_outdated",
                    "1 if the data directory is an older copy whose replicas have not all caught up",
                    None,
                    i64::from(self.control.book.generations().is_outdated()),
                ),
                (
                    "disk_hangs",
                    "1 if a write to the data directory has not ended for ten seconds",
                    None,
                    i64::from(self.control.disk.hangs()),
                ),
                (
                    "disk_free",
                    "Bytes left on the data directory's file system",
                    Some(Unit::Bytes),
                    i64::try_from(self.disk_space.free_bytes()).unwrap_or(i64::MAX),
                ),
                (
                    "disk",
                    "Bytes of the data directory's file system",
                    Some(Unit::Bytes),
                    i64::try_from(self.disk_space.total_bytes()).unwrap_or(i64::MAX),
                ),
            ],
        )
    }

    fn encode_peers(&self, encoder: &mut DescriptorEncoder<'_>, shards: &ShardTotals) -> fmt::Result {
        let peers = self.network.upgrade().map(|network| network.figures()).unwrap_or_default();
        let longest = self.timings.borrow().round_trips.iter().map(|trip| trip.recent).max();
        let longest = ConstGauge::new(longest.unwrap_or_default().as_secs_f64());
        let help = "Median round trip to the slowest of the brokers that this one measures; 0 if it measures none";
        longest.encode(encoder.encode_descriptor(
            "peer_round_trip",
            help,
            Some(&Unit::Seconds),
            longest.metric_type(),
        )?)?;
        gauges(
            encoder,
            &[
                (
                    "peers_connected",
                    "Other brokers to which both the vote and the append stream are open",
                    None,
                    peers.brokers_connected as i64,
                ),
                (
                    "pull_limit",
                    "Bytes per second that this broker may copy now for new, lagging or damaged replicas",
                    Some(Unit::Bytes),
                    i64::try_from(self.control.peers.copy_limit().bytes_per_second()).unwrap_or(i64::MAX),
                ),
                ("peer_connections", "Open connections from other brokers", None, peers.connections as i64),
                (
                    "peer_messages_waiting",
                    "Messages that wait to be sent to other brokers",
                    None,
                    peers.messages_waiting as i64,
                ),
                (
                    "peer_waiting",
                    "Bytes of messages that wait to be sent",
                    Some(Unit::Bytes),
                    peers.bytes_waiting as i64,
                ),
            ],
        )?;
        counters(
            encoder,
            &[
                ("peer_messages_sent", "Messages to other brokers' replicas", None, shards.messages_sent as f64),
                (
                    "peer_messages_dropped",
                    "Raft messages from or to other brokers that were dropped because of a full queue or a missing \
                 connection",
                    None,
                    shards.messages_dropped as f64 + peers.messages_dropped as f64,
                ),
                ("peer_sent", "Bytes of messages to other brokers", Some(Unit::Bytes), peers.bytes_sent as f64),
                (
                    "peer_received",
                    "Bytes of messages from other brokers",
                    Some(Unit::Bytes),
                    peers.bytes_received as f64,
                ),
                ("peer_streams_opened", "Streams to other brokers that were opened", None, peers.streams_opened as f64),
                ("peers_refused", "Streams and calls of other brokers that were refused", None, peers.refused as f64),
            ],
        )
    }
}

/// Writes one gauge with a series for each of `rows` that has a `value`.
fn encode_lag(
    encoder: &mut DescriptorEncoder<'_>,
    (name, help, unit): (&str, &str, Option<Unit>),
    rows: &[&TopicLag],
    value: impl Fn(&TopicLag) -> Option<u64>,
) -> fmt::Result {
    let mut known = rows.iter().filter_map(|row| Some((row, value(row)?))).peekable();
    if known.peek().is_none() {
        return Ok(());
    }
    let mut family = encoder.encode_descriptor(name, help, unit.as_ref(), ConstGauge::new(0i64).metric_type())?;
    for (row, value) in known {
        let labels = GroupLabels { group: row.group.to_string(), topic: row.topic.clone() };
        ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_partitions(encoder: &mut DescriptorEncoder<'_>, rows: &[(PartitionLabels, ReplicaStatus)]) -> fmt::Result {
    let per_partition: [PartitionFamily; 5] = [
        ("partition_end_offset", "One past the last appended offset", None, |status| status.end_offset.get()),
        ("partition_high_watermark", "One past the last committed offset", None, |s| s.high_watermark.get()),
        ("partition_log_start", "First offset that can be read", None, |status| status.log_start.get()),
        ("partition_log", "Bytes of the partition's segments", Some(Unit::Bytes), |s| s.size_bytes as i64),
        ("partition_leader_epoch", "Term of the leader", None, |s| i64::from(s.leader_epoch().get())),
    ];
    for (name, help, unit, value) in per_partition {
        // A metric without values would be written in a form that some readers take for a duplicate name.
        if rows.is_empty() {
            break;
        }
        let mut family = encoder.encode_descriptor(name, help, unit.as_ref(), ConstGauge::new(0i64).metric_type())?;
        for (labels, status) in rows {
            let gauge = ConstGauge::new(value(status));
            gauge.encode(family.encode_family(labels)?)?;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Totals {
    leading: i64,
    leaderless: i64,
    full: i64,
    /// Number of replicas whose log has failed, whether or not the log will be reopened automatically. Includes the
    /// replicas counted in the fields `quarantined` and `lost`.
    failed: i64,
    quarantined: i64,
    lost: i64,
    bytes: i64,
    unavailable: i64,
}

impl Totals {
    fn count(&mut self, status: &ReplicaStatus) {
        // A replica that is being copied or replaced does not know the leader. The partition's other replicas do.
        let takes_part = status.role != Role::Pulling && !matches!(status.health, Health::Lost { .. });
        self.leaderless += i64::from(takes_part && !status.is_ready() && status.leader_broker.is_none());
        self.leading += i64::from(status.is_ready());
        self.full += i64::from(status.health == Health::DiskFull);
        self.failed += i64::from(matches!(
            status.health,
            Health::Failed { .. } | Health::Quarantined { .. } | Health::Lost { .. }
        ));
        self.quarantined += i64::from(matches!(status.health, Health::Quarantined { .. }));
        self.lost += i64::from(matches!(status.health, Health::Lost { .. }));
        self.bytes += status.size_bytes as i64;
    }

    fn leaderless(&self) -> i64 {
        self.unavailable + self.leaderless
    }
}
