//! Commits, reads and resets offsets of consumer groups.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::groups::classic::{Refusal, Sender};
use flowstone_coordination::groups::commands::{
    Commit, GroupCommand, GroupReply, NewOffset, stale, unknown_group, unknown_member,
};
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::table::Topic;
use flowstone_coordination::partition_machine::{MachineView, PartitionCommand, PartitionReply};
use flowstone_coordination::transactions::commands::{Addition, AdditionKind};
use flowstone_protocol::{Error, ErrorCode, PartitionId, ProducerId, TopicPartition};

pub use super::earliest::Fetched;
use super::{
    caught_up, check_no_classic_members, check_no_queue, coordinated, coordinated_or_unnamed, decided, led_groups,
    odd_answer, read, well_named,
};
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::{known, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::routing::local_replica;
use crate::transactions::add_partitions;
use crate::transactions::calls::OpenTransaction;

/// Maximum time that a request for committed offsets waits for open transactions that contain those offsets. The wait
/// is short, so that a client with a short timeout gets an error that explains the delay, rather than timing out.
const STABLE_MAX: Duration = Duration::from_millis(250);

/// Partitions whose offsets were not accepted, each with the error. The offsets of all other partitions in the request
/// were accepted.
pub type Refused = Vec<(TopicPartition, Error)>;

/// Id of a consumer group member, and the member epoch that the member currently uses.
pub type MemberEpoch = (Arc<str>, i32);

/// The offsets in a consumer group's request, split into valid offsets and refused offsets.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) offsets: Vec<(TopicPartition, NewOffset)>,
    pub(super) refused: Refused,
}

/// Splits the `offsets` of a request into valid and refused ones. An offset is valid if its partition exists and the
/// caller may read that partition. If this broker does not know one of the partitions, it first reads the newest
/// metadata.
pub(super) async fn checked(node: &Node, caller: &Caller, offsets: Vec<(TopicPartition, NewOffset)>) -> Checked {
    let is_known = |tp: &TopicPartition| {
        node.table.with(|table| table.topic(tp.topic).is_some_and(|topic| topic.partition(tp.partition).is_some()))
    };
    if !offsets.iter().all(|(tp, _)| is_known(tp)) {
        node.control.caught_up_soon().await;
    }
    let mut checked = Checked::default();
    for (tp, offset) in offsets {
        match check_partition(node, caller, tp) {
            Ok(()) => checked.offsets.push((tp, offset)),
            Err(error) => checked.refused.push((tp, error)),
        }
    }
    checked
}

pub(super) fn check_partition(node: &Node, caller: &Caller, tp: TopicPartition) -> Result<(), Error> {
    let known =
        node.table.with(|table| table.topic(tp.topic).map(|topic| (topic.name.clone(), topic.partitions.len())));
    let Some((name, partitions)) = known else {
        let what = format!("there is no topic with id {}: it was deleted, or never created; subscribe again", tp.topic);
        return Err(Error::new(ErrorCode::UnknownTopic, what).with_partition(tp.partition));
    };
    caller.check(Operation::Read, Resource::Topic(&name))?;
    if usize::try_from(tp.partition.get()).is_ok_and(|partition| partition < partitions) {
        return Ok(());
    }
    let what = format!(
        "topic `{name}` has no partition {}; it has {partitions}, from 0 to {}",
        tp.partition,
        partitions.saturating_sub(1)
    );
    Err(Error::new(ErrorCode::UnknownPartition, what).with_topic(name).with_partition(tp.partition))
}

/// Adds the topic name to each per-partition error in `refused`, which came from the group coordinator.
pub(super) fn with_topics(node: &Node, refused: Refused) -> impl Iterator<Item = (TopicPartition, Error)> {
    refused.into_iter().map(|(tp, error)| {
        let topic = node.table.with(|table| table.topic(tp.topic).map(|topic| topic.name.clone()));
        let error = match topic {
            Some(topic) => error.with_topic(topic),
            None => error,
        };
        (tp, error)
    })
}

/// Standalone request to commit a consumer group's offsets, as opposed to a commit on a group member's stream.
#[derive(Clone, Debug)]
pub struct OffsetCommit {
    pub group: String,
    /// Member that commits the offsets. `None` for a client outside the group, which requires the group to be empty.
    pub member: Option<MemberEpoch>,
    pub offsets: Vec<(TopicPartition, NewOffset)>,
    /// Open transaction that the offsets belong to; they take effect when the transaction commits. With `None`, they
    /// take effect immediately.
    pub transaction: Option<OpenTransaction>,
}

/// Commits offsets of a consumer group, immediately or as part of a transaction. Returns the partitions whose offsets
/// were refused.
///
/// # Errors
/// Fails, without committing any offset, if the request as a whole is refused because of its group, member or
/// transaction.
pub async fn commit(node: &Arc<Node>, caller: &Caller, wanted: OffsetCommit) -> Result<Refused, Error> {
    well_named(&wanted.group)?;
    let (partition, commit, refused) = prepared(node, caller, wanted).await?;
    if commit.member.is_none() {
        check_no_classic_members(node, &partition, &commit.group)?;
    }
    let count = commit.offsets.len();
    let reply = decided(node, &partition, GroupCommand::Commit(commit)).await?;
    finished(node, reply, count, refused)
}

/// Commits offsets for a Kafka client, and returns the partitions whose offsets were refused. `sender` identifies the
/// group member that commits. The member named in `wanted` is ignored.
///
/// A client that is not a member may commit in two cases:
///
/// - The group is empty.
/// - The commit is part of a transaction. This is allowed because older producers cannot send their consumer's member
///   id.
///
/// # Errors
/// Fails if the whole request is refused because of its group, member or transaction. No offset is committed then.
pub async fn commit_as(
    node: &Arc<Node>,
    caller: &Caller,
    sender: Sender<'_>,
    wanted: OffsetCommit,
) -> Result<Refused, Refusal> {
    if wanted.transaction.is_some() {
        well_named(&wanted.group)?;
    }
    let (partition, mut commit, refused) = prepared(node, caller, wanted).await?;
    let (group, count, in_transaction) =
        (Arc::clone(&commit.group), commit.offsets.len(), commit.transaction.is_some());
    // The command is submitted while the classic group is locked. So it is in the log before the next generation, and
    // the next owners of the partitions see the offsets.
    let submitted = led_groups(node, partition.tp)?.aligned(&group, |machines, is_assigned_here| {
        let needs_member = sender.generation >= 0 || is_assigned_here;
        let is_admitted = match machines.get_mut(&group) {
            _ if in_transaction && sender.is_anonymous() => true,
            Some(machine) if machine.has_members() => {
                machine.admit_commit(sender, in_transaction, Instant::now())?;
                true
            }
            _ => false,
        };
        commit.member = (!is_admitted && needs_member).then(|| (sender.member.into(), sender.generation));
        let command = PartitionCommand::Groups(GroupCommand::KafkaCommit { commit, is_admitted });
        Ok::<_, Refusal>(submit(node, InternalTopic::Groups, &partition, command))
    })??;
    let is_classic = || {
        read(&partition, |table| {
            let known = table.group(&group).and_then(|known| Some((known, known.members.get(sender.member)?)));
            known.is_some_and(|(known, member)| known.classic.is_some() || member.is_classic())
        })
    };
    match submitted.await {
        Ok(PartitionReply::Groups(reply)) => Ok(finished(node, reply, count, refused)?),
        Ok(_) => Err(odd_answer().into()),
        Err(error) if error.code == ErrorCode::StaleMemberEpoch && is_classic()? => Err(Refusal::OtherGeneration),
        Err(error) if error.code == ErrorCode::GroupNotEmpty => Err(Refusal::UnknownMember),
        Err(error) if error.code == ErrorCode::UnknownMember && read(&partition, |it| it.group(&group).is_none())? => {
            Err(unknown_group(&group).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Validates an offset commit and, if it is transactional, adds the group to the transaction. Returns the group's
/// partition of `__consumer_offsets`, the commit to submit, and the refused partitions.
async fn prepared(
    node: &Arc<Node>,
    caller: &Caller,
    wanted: OffsetCommit,
) -> Result<(Arc<OpenPartition>, Commit, Refused), Error> {
    let OffsetCommit { group, member, offsets, transaction } = wanted;
    let (group, partition) = coordinated_or_unnamed(node, caller, Operation::Read, &group)?;
    check_no_queue(node, &partition, &group).await?;
    let Checked { offsets, refused } = checked(node, caller, offsets).await;
    let mut owner = None;
    if let Some(OpenTransaction { id, producer, epoch, version }) = transaction {
        caller.check(Operation::Write, Resource::TransactionalId(&id))?;
        // Adds the group's partition of `__consumer_offsets` to the transaction, so that the partition gets the
        // transaction's marker when it ends. In version 1, only verifies that the producer has added it.
        let addition = Addition {
            id,
            producer,
            epoch,
            partition: Some(partition.tp),
            group: Some(Arc::clone(&group)),
            kind: AdditionKind::before_write(version),
        };
        owner = Some((producer, epoch, add_partitions::add(node, addition).await?));
    }
    Ok((partition, Commit { group, member, offsets, transaction: owner }, refused))
}

/// Handles the group coordinator's reply to a commit of `count` offsets, and updates the metrics. `refused` lists the
/// partitions that an earlier check refused. Returns that list plus the partitions that the coordinator refused.
fn finished(node: &Node, reply: GroupReply, count: usize, mut refused: Refused) -> Result<Refused, Error> {
    let GroupReply::Offsets(not_taken) = reply else { return Err(odd_answer()) };
    node.metrics.group_commits.inc_by((count - not_taken.len()) as u64);
    refused.extend(with_topics(node, not_taken));
    Ok(refused)
}

/// Request for committed offsets of a consumer group.
#[derive(Clone, Debug)]
pub struct OffsetFetch {
    pub group: String,
    /// Member that requests the offsets; `None` for a client outside the group. Unless the group is classic, the
    /// request fails if the member is unknown or its epoch is stale.
    pub member: Option<MemberEpoch>,
    /// Partitions whose offsets are returned. `None` selects every partition for which the group has an offset.
    pub partitions: Option<Vec<TopicPartition>>,
    /// Whether Kafka's rules apply: the group's name may be empty, the member is checked only if the coordinator assigns
    /// the group's partitions, and `None` omits the partitions whose only offset is pending in an open transaction.
    pub is_kafka: bool,
    pub if_pending: IfPending,
}

/// How an offset fetch treats a partition whose offset is being committed by a transaction that is still open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfPending {
    /// Returns the last committed offset, ignoring any offset that an open transaction is committing.
    Ignore,
    /// The offset fetch returns an error at once if an open transaction is committing the requested offset. Used for
    /// Kafka clients, because a waiting request would delay the heartbeats on the same connection.
    Refuse,
    /// The offset fetch waits briefly if an open transaction is committing the requested offset. The fetch returns an
    /// error if the transaction is still open after the wait.
    Wait,
}

/// Returns committed offsets of a consumer group. A partition whose offset is being committed by an open transaction
/// gets the error `UNSTABLE_OFFSETS`, unless `wanted.if_pending` is `Ignore`.
///
/// # Errors
/// - `NOT_COORDINATOR` if another broker coordinates the group;
/// - `UNKNOWN_MEMBER` if the request names a member that is not in the group;
/// - `STALE_MEMBER_EPOCH` if the request's member epoch is not the current one. A member that polls with
///   `ConsumerGroupHeartbeat` may also use an earlier epoch.
pub async fn fetch(node: &Node, caller: &Caller, wanted: OffsetFetch) -> Result<Vec<Fetched>, Error> {
    if !wanted.is_kafka {
        well_named(&wanted.group)?;
    }
    let (group, partition) = coordinated_or_unnamed(node, caller, Operation::Describe, &wanted.group)?;
    caught_up(node, &partition).await?;
    let look = || {
        read(&partition, |table| {
            let known = table.group(&group);
            if let Some((member, epoch)) = &wanted.member
                && !known.is_some_and(Group::has_classic_members)
                && (!wanted.is_kafka || known.is_some_and(Group::has_coordinator_assignment))
            {
                let member = known.and_then(|known| known.members.get(member));
                let member = member.ok_or_else(|| unknown_member(&group))?;
                if !member.may_use(*epoch) {
                    return Err(stale(*epoch, member.epoch));
                }
            }
            let partitions = wanted.partitions.clone().unwrap_or_else(|| all_of(known, !wanted.is_kafka));
            let found = partitions.into_iter().map(|tp| {
                let offset = known.and_then(|known| known.offsets.get(&tp)).cloned();
                let holder = known
                    .filter(|_| wanted.if_pending != IfPending::Ignore)
                    .and_then(|known| known.pending_of(tp).next());
                (tp, offset, holder)
            });
            Ok(found.collect::<Vec<_>>())
        })?
    };
    let mut found = look()?;
    if let MachineView::Groups(view) = &partition.view
        && wanted.if_pending == IfPending::Wait
        && found.iter().any(|(_, _, holder)| holder.is_some())
    {
        let mut changes = view.changes();
        let stable = async {
            loop {
                changes.borrow_and_update();
                let found = look()?;
                if found.iter().all(|(_, _, holder)| holder.is_none()) || changes.changed().await.is_err() {
                    return Ok::<_, Error>(found);
                }
            }
        };
        if let Ok(stable) = tokio::time::timeout(STABLE_MAX, stable).await {
            found = stable?;
        }
    }
    if wanted.partitions.is_none() {
        found.retain(|(tp, ..)| may_describe(node, caller, *tp));
    }
    let fetched = found.into_iter().map(|(tp, offset, holder)| {
        let allowed = check_topic(node, caller, Operation::Describe, tp);
        (tp, allowed.and_then(|()| holder.map_or(Ok(offset), |producer| Err(unstable(tp, producer)))))
    });
    Ok(fetched.collect())
}

/// Returns whether the caller may see a group's committed offset for the partition `tp`. Always true if the topic was
/// deleted for good: it no longer has a name to check permissions against. The offsets of a deleted topic that can come
/// back are hidden.
pub(super) fn may_describe(node: &Node, caller: &Caller, tp: TopicPartition) -> bool {
    let may = |topic: &Arc<Topic>| caller.may(Operation::Describe, Resource::Topic(&topic.name));
    node.table.with(|table| table.deleted_topics().get(tp.topic).is_none() && table.topic(tp.topic).is_none_or(may))
}

/// Checks the caller's permission for the topic of `tp`. A topic that is deleted for good needs none.
fn check_topic(node: &Node, caller: &Caller, operation: Operation, tp: TopicPartition) -> Result<(), Error> {
    let topic = node.table.with(|table| table.topic_or_deleted(tp.topic).cloned());
    topic.map_or(Ok(()), |topic| caller.check(operation, Resource::Topic(&topic.name)))
}

fn unstable(tp: TopicPartition, producer: ProducerId) -> Error {
    let what = format!(
        "an open transaction of producer {producer} holds the group's offset of this partition; reading continues once \
         it ends (`flowstone txn list -o wide` shows its transactional id)"
    );
    Error::new(ErrorCode::UnstableOffsets, what).with_partition(tp.partition)
}

fn all_of(group: Option<&Group>, with_pending: bool) -> Vec<TopicPartition> {
    let Some(group) = group else { return Vec::new() };
    let pending = group.pending.values().filter(|_| with_pending).flat_map(|offsets| offsets.keys());
    let mut all: Vec<TopicPartition> = group.offsets.keys().chain(pending).copied().collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Submits `command`, which has offsets from a backup, to this broker's replica of a partition of `__consumer_offsets`.
pub async fn restore(node: &Node, partition: PartitionId, command: GroupCommand) -> Result<(), Error> {
    // A coordinator removes the offsets of topics that its broker does not know.
    node.control.caught_up().await?;
    let (topic, _) = known(node, InternalTopic::Groups).ok_or_else(odd_answer)?;
    let partition = local_replica(node, TopicPartition { topic, partition })?;
    decided(node, &partition, command).await.map(drop)
}

/// Request to set or remove committed offsets of a group that has no members.
#[derive(Clone, Debug)]
pub struct OffsetReset {
    pub group: String,
    pub set: Vec<(TopicPartition, NewOffset)>,
    pub removed: Vec<TopicPartition>,
    /// Whether to check the request only, without changing offsets.
    pub dry_run: bool,
}

/// Sets and removes committed offsets of a group that has no members. Returns the partitions whose offsets were
/// refused.
///
/// # Errors
/// `GROUP_NOT_EMPTY` if the group has members; `NOT_COORDINATOR` if another broker coordinates the group.
pub async fn reset(node: &Node, caller: &Caller, wanted: OffsetReset) -> Result<Refused, Error> {
    let (group, partition) = coordinated(node, caller, Operation::Read, &wanted.group)?;
    caller.check_change(Operation::Read, Resource::Group(&group), &wanted)?;
    check_no_queue(node, &partition, &group).await?;
    let OffsetReset { set, mut removed, dry_run, .. } = wanted;
    let Checked { offsets, mut refused } = checked(node, caller, set).await;
    let set = offsets.into_iter().map(|(tp, offset)| (tp, Some(offset)));
    // The partitions in `removed` need not exist, because offsets of deleted topics may be removed, too.
    removed.retain(|tp| {
        check_topic(node, caller, Operation::Read, *tp).map_err(|error| refused.push((*tp, error))).is_ok()
    });
    let offsets = set.chain(removed.into_iter().map(|tp| (tp, None))).collect();
    check_no_classic_members(node, &partition, &group)?;
    let command = GroupCommand::Reset { group, offsets, dry_run };
    let GroupReply::Offsets(not_taken) = decided(node, &partition, command).await? else { return Err(odd_answer()) };
    refused.extend(with_topics(node, not_taken));
    Ok(refused)
}
