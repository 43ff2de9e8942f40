//! Commands that restore a cluster, a topic or a partition from a backup. Each of them may be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ClusterConfigChanged, RestoreBegan, RestoreEnded};
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{
    ControlFormat, Error, ErrorCode, LeaderEpoch, Offset, PartitionId, RaftIndex, ReplicaId, Term, Timestamp,
    TopicPartition,
};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::super::archive::{CutSource, Hold, HoldId, Origin};
use super::super::change::{Assignment, PartitionEntry};
use super::super::lineage::Chain;
use super::super::mirror::{Mirror, MirrorEnd};
use super::super::placement::SeededRandom;
use super::super::queues::QueueTable;
use super::super::records::{show_configs, show_created, show_recovered};
use super::super::skipped::lost_end;
use super::super::table::{MetadataTable, Recovery, Topic};
use super::super::upgrade::stored;
use super::super::usage::Usage;
use super::archive::check_enabled;
use super::partitions::{check_majority_lost, companions, first_voter};
use super::schemas::{self, RestoreSchemas};
use super::{
    CreateTopic, Decided, MetadataReply, being_restored, lost_ranges, queues, space_limits, spaces, topics,
    unknown_partition, unknown_topic_id,
};
use crate::access::{AccessRules, Mode};
use crate::config::cluster::SECURITY_ACCESS;
use crate::spaces::Spaces;

/// Maximum number of holds that the cluster needs at one time.
const HOLDS_MAX: usize = 10_000;

/// A step of a restore.
#[derive(Clone, Debug)]
pub enum RestoreCommand {
    /// Begins to restore the whole cluster, which must have no topics.
    Begin { hold: HoldId },
    /// Replaces the cluster's settings, except `security.access`.
    Settings(BTreeMap<String, String>),
    /// Adds the users, ACLs and quotas of the backup. If the reply is [`MetadataReply::More`], the caller must repeat it.
    Access(Arc<AccessRules>),
    /// Adds the queues of the backup. If the reply is [`MetadataReply::More`], the caller must repeat it. The topics must
    /// come later: a leader removes the stored state of a queue that the metadata lacks.
    Queues(Arc<QueueTable>),
    /// Adds the spaces of the backup. If the reply is [`MetadataReply::More`], the caller must repeat it.
    Spaces(Arc<Spaces>),
    /// Prepares the schema registry for the backup's schemas.
    Schemas(RestoreSchemas),
    /// Creates a topic that continues one in a backup. The reply is [`MetadataReply::Topic`].
    Topic(Box<RestoreTopic>),
    /// Continues the backup's chain of changes. It comes last, since the other steps are changes too.
    Lineage(Chain),
    /// Ends the restore of the whole cluster, and raises `security.access` to at least `access`.
    End { access: Mode },
    /// Replaces all replicas of a partition that has lost its majority. The reply is [`MetadataReply::Recovered`].
    Partition(RestorePartition),
}

/// Arguments of [`RestoreCommand::Topic`].
#[derive(Clone, Debug)]
pub struct RestoreTopic {
    pub create: CreateTopic,
    pub control_format: ControlFormat,
    /// The topic in the backup first, then those that it continued itself.
    pub origins: Vec<Origin>,
    /// The first state of each partition; `None` for a partition that no backup has, and that begins empty.
    pub cuts: Vec<Option<CutSource>>,
    /// Whether a partition begins with records, which only the archive has.
    pub has_records: bool,
    /// The topic's own hold; `None` if the whole cluster is being restored.
    pub hold: Option<HoldId>,
    /// Whether the limits and rules of the topic's space are ignored.
    pub beyond_limits: bool,
    pub writers: RestoredWriters,
    /// What each partition lacks, in order.
    pub lost: Vec<LostRanges>,
}

/// Who may write to a restored topic. The first three fields are those of [`Topic`].
#[derive(Clone, Debug, Default)]
pub struct RestoredWriters {
    pub mirror: Option<Mirror>,
    pub is_frozen: bool,
    pub version: u64,
    /// Whether a mirror topic is promoted at once.
    pub promotes: bool,
}

/// Arguments of [`RestoreCommand::Partition`].
#[derive(Clone, Debug)]
pub struct RestorePartition {
    pub tp: TopicPartition,
    pub cut: CutSource,
    /// Offset at which the cut ends. Later records are lost.
    pub end: Offset,
    /// Offset up to which the log is known to have reached. New records come behind it.
    pub known_end: Offset,
    pub hold: HoldId,
    /// Replicas that have lost data and so can never vote again, although their brokers are alive.
    pub known_lost: Vec<ReplicaId>,
    pub seed: u64,
}

/// A partition that has lost its majority, and that an operator wants to recover.
#[derive(Clone, Debug)]
pub struct LostMajority {
    pub tp: TopicPartition,
    /// Term and index of the last entry of the replica that the operator has named, if any.
    pub survivor: Option<(Term, RaftIndex)>,
    /// Replicas that can never vote again, although their brokers are alive.
    pub known_lost: Vec<ReplicaId>,
    /// The highest epoch that a replica has reported.
    pub epoch: LeaderEpoch,
    /// Offset up to which the log is known to have reached; 0 if it skips no offsets.
    pub known_end: Offset,
    pub validate_only: bool,
}

pub(super) fn decide(
    table: &MetadataTable,
    usage: &Usage,
    command: RestoreCommand,
    now: Timestamp,
) -> Result<Decided, Error> {
    check_enabled(table)?;
    let is_restoring = table.archive().is_restoring() || is_injected(Bug::TopicsBeforeRestoreBegan);
    let done = |records| Ok((records, MetadataReply::Done));
    match command {
        RestoreCommand::Begin { hold } => done(begin(table, hold)?),
        RestoreCommand::Topic(topic) if topic.hold.is_some() && table.archive().is_restoring() => Err(being_restored()),
        RestoreCommand::Topic(topic) if topic.hold.is_some() || is_restoring => create(table, usage, *topic, now),
        RestoreCommand::Partition(partition) => recover(table, partition, now),
        RestoreCommand::Settings(wanted) if is_restoring => done(Vec::from_iter(settings(table, wanted))),
        RestoreCommand::Schemas(wanted) if is_restoring => done(schemas::restore(table, usage, wanted)?),
        RestoreCommand::Access(old) if is_restoring => {
            let records = table.access().missing_from(&old, table.applied());
            let reply = if records.is_empty() { MetadataReply::Done } else { MetadataReply::More };
            Ok((records, reply))
        }
        RestoreCommand::Queues(old) if is_restoring => {
            let records = queues::restore(table, &old)?;
            let reply = if records.is_empty() { MetadataReply::Done } else { MetadataReply::More };
            Ok((records, reply))
        }
        RestoreCommand::Spaces(old) if is_restoring => {
            let records = spaces::restore(table, &old)?;
            let reply = if records.is_empty() { MetadataReply::Done } else { MetadataReply::More };
            Ok((records, reply))
        }
        RestoreCommand::Lineage(changes) if is_restoring => done(MetadataTable::restored_lineage(&changes)),
        RestoreCommand::End { access } if is_restoring => {
            let stricter = (access > table.config().access_mode())
                .then(|| changed(&BTreeMap::from([(SECURITY_ACCESS.to_owned(), access.to_string())]), Vec::new()));
            let loss = schemas::restore_ended(table);
            done(stricter.into_iter().chain([loss, Kind::RestoreEnded(RestoreEnded {})]).collect())
        }
        RestoreCommand::End { .. } => done(Vec::new()),
        _ => Err(Error::new(ErrorCode::InvalidRequest, "the restore of the cluster has ended; nothing is left to do")),
    }
}

fn begin(table: &MetadataTable, hold: HoldId) -> Result<Vec<Kind>, Error> {
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidRequest, text));
    match table.archive().restore() {
        Some(restore) if restore.hold == hold => return Ok(Vec::new()),
        Some(restore) if !restore.is_done => {
            let backup = restore.hold.backup;
            return refuse(format!(
                "this cluster is already being restored, from backup {} of cluster {}; follow it with `flowstone \
                 archive status`",
                backup.number, backup.cluster
            ));
        }
        _ => {}
    }
    if let Some(topic) = table.topics().find(|topic| !topic.internal)
        && !is_injected(Bug::TopicsBeforeRestoreBegan)
    {
        return refuse(format!(
            "this cluster has {} topic(s), such as `{}`, and only a cluster without topics can be restored; start a \
             new cluster, or restore single topics with `flowstone topic restore`",
            table.topic_count(),
            topic.name
        ));
    }
    Ok(vec![held(table, hold)?, Kind::RestoreBegan(RestoreBegan { hold: Some(hold.show()) })])
}

fn held(table: &MetadataTable, id: HoldId) -> Result<Kind, Error> {
    if table.archive().holds().count() >= HOLDS_MAX {
        let text = format!(
            "this cluster has {HOLDS_MAX} holds, which is the limit; they go after a complete backup, or once the \
             cluster that they belong to is adopted: `flowstone archive adopt`"
        );
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    Ok(Hold { id, after_backup: table.archive().last_backup() }.show())
}

fn settings(table: &MetadataTable, mut wanted: BTreeMap<String, String>) -> Option<Kind> {
    let before = table.config().settings();
    let is_kept = |key: &str| key == SECURITY_ACCESS || stored::is_key(key);
    let unset = before.keys().filter(|key| !is_kept(key) && !wanted.contains_key(*key));
    let unset: Vec<String> = unset.cloned().collect();
    wanted.retain(|key, value| !is_kept(key) && before.get(key) != Some(value));
    (!wanted.is_empty() || !unset.is_empty()).then(|| changed(&wanted, unset))
}

fn changed(set: &BTreeMap<String, String>, unset: Vec<String>) -> Kind {
    Kind::ClusterConfigChanged(ClusterConfigChanged { set: show_configs(set), unset })
}

fn create(table: &MetadataTable, usage: &Usage, restore: RestoreTopic, now: Timestamp) -> Result<Decided, Error> {
    let RestoreTopic { create, control_format, origins, cuts, has_records, hold, beyond_limits, writers, lost } =
        restore;
    if let Some(existing) = table.topic_named(&create.name).filter(|it| it.id == create.topic_id) {
        return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing))));
    }
    let empty = topics::planned(table, usage, create, None)?;
    if !beyond_limits {
        space_limits::check_topic(table, None, &empty).map_err(|mut refusal| {
            refusal.message.push_str("; `--beyond-limits` restores the topic nevertheless");
            refusal
        })?;
    }
    let partitions = empty.partitions.iter().enumerate().map(|(number, entry)| {
        PartitionEntry::new(Assignment { restored: cuts.get(number).copied().flatten(), ..entry.assignment() })
    });
    let partitions = partitions.collect();
    let had_local_limit = has_records || empty.had_local_limit;
    let mut topic = Topic { partitions, control_format, had_local_limit, origins: origins.into(), ..empty };
    let RestoredWriters { mut mirror, is_frozen, version, promotes } = writers;
    (topic.is_frozen, topic.writers_version) = (is_frozen, version);
    if let Some(mirror) = &mut mirror {
        let backup_ends = topic.origins.first().map_or(&[][..], |origin| origin.ends.as_slice());
        restore_copied_ends(mirror, backup_ends, promotes);
    }
    if let Some(mirror) = mirror.as_mut().filter(|mirror| promotes && mirror.end.is_none()) {
        // Under another name it is another topic, in which nobody has a position.
        mirror.progress.source_ends.clear();
        mirror.end = Some(MirrorEnd { at: now, partitions: topic.partitions.len() as u32 });
        topic.writers_version = topic.next_writers_version(now);
    }
    topic.mirror = mirror.map(Arc::new);
    topic.lost = lost_ranges::restored(lost);
    let mut records = Vec::from_iter(hold.map(|hold| held(table, hold)).transpose()?);
    records.push(show_created(&topic));
    Ok((records, MetadataReply::Topic(Arc::new(topic))))
}

/// A restored mirror topic has its source's records only as far as the backup has them.
fn restore_copied_ends(mirror: &mut Mirror, backup_ends: &[Offset], promotes: bool) {
    for (number, &backup_end) in (0..).zip(backup_ends) {
        let partition = PartitionId::new(number);
        if promotes && mirror.end.is_none() {
            mirror.copied_ends.insert(partition, backup_end);
        } else if let Some(end) = mirror.copied_ends.get_mut(&partition) {
            *end = backup_end.min(*end);
        }
    }
}

/// Gives the partition one new voter, which begins with the backup's state. The other replicas copy from that one.
fn recover(table: &MetadataTable, restore: RestorePartition, now: Timestamp) -> Result<Decided, Error> {
    let RestorePartition { tp, mut cut, end, known_end, hold, known_lost, seed } = restore;
    let topic = table.topic(tp.topic).ok_or_else(|| unknown_topic_id(tp.topic))?;
    let entry = topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, tp.partition.get()))?;
    let refuse = |text: &str| {
        Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()).with_partition(tp.partition)
    };
    if !table.is_archived(topic) {
        return Err(refuse("the topic is not archived, so backups lack its records; name a broker that has a replica"));
    }
    check_majority_lost(table, topic, tp, entry, &known_lost)?;
    let mut draws = SeededRandom::from_seed(seed);
    let first =
        first_voter(table, entry, &mut draws).ok_or_else(|| refuse("no broker can take a replica; start one"))?;
    let others = companions(table, entry, first.broker, &mut draws);
    cut.after = entry.leader().map_or(cut.after, |leader| leader.epoch.max(cut.after));

    let given_up: Vec<_> = entry.places().copied().collect();
    let backup = cut.backup.number;
    let reason = format!("an operator asked to recover the partition, and it continues from backup {backup}");
    let recovery = Recovery { tp, survivor: first, given_up: given_up.clone(), at: now, reason, backup };
    let next = Assignment::restored(first, cut, others).succeeding(entry).giving_up(table.feature_level(), entry);
    let lost = lost_ranges::recovered(topic, tp.partition, &lost_end(end, known_end, now));
    let records = lost.into_iter().chain([held(table, hold)?, show_recovered(&recovery, &next)]).collect();
    Ok((records, MetadataReply::Recovered { given_up }))
}
