//! Finds the leader of a partition, and this broker's replica of it.

use std::sync::Arc;

use flowstone_coordination::metadata::change::Leader;
use flowstone_coordination::metadata::commands::being_restored;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use flowstone_replication::Role;

use crate::access::{Caller, Operation, Resource};
use crate::node::Node;
use crate::partitions::open::{LocalReplica, OpenPartition};

/// Leader of a partition, as far as this broker knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Led {
    /// Broker that leads the partition; `None` if there is no leader or it is unknown.
    pub by: Option<BrokerId>,
    /// Epoch of the leader; [`LeaderEpoch::NONE`] if unknown.
    pub epoch: LeaderEpoch,
    /// Whether this broker's replica receives messages from the leader. The leader then counts as alive, even if the
    /// controller does not receive heartbeats from the leader's broker.
    pub(crate) is_heard: bool,
}

impl Led {
    /// Creates this broker's view of a partition's leader from the cluster metadata alone. `told` is the leader that
    /// the metadata names, if any.
    fn told(told: Option<Leader>) -> Self {
        let epoch = told.map_or(LeaderEpoch::NONE, |leader| leader.epoch);
        Self { by: told.map(|leader| leader.broker), epoch, is_heard: false }
    }

    /// Returns the partition's leader from the newer of two sources: this broker's replica or the cluster metadata. The
    /// replica is usually newer.
    ///
    /// `me` is this broker's id. `role`, `epoch` and `leader` come from the replica. `told` comes from the metadata.
    fn seen(me: BrokerId, role: Role, epoch: LeaderEpoch, leader: Option<BrokerId>, told: Self) -> Self {
        match role {
            Role::Leader => Self { by: Some(me), epoch, is_heard: true },
            _ if epoch < told.epoch || (epoch == told.epoch && leader.is_none()) => told,
            // An elected leader that does not serve yet counts, too: clients are told to try again. A voter forgets its
            // leader when it has not heard from it for an election timeout. Other replicas may keep a leader for
            // longer, so `is_heard` is set only for voters.
            _ => {
                Self { by: leader, epoch, is_heard: leader.is_some() && matches!(role, Role::Follower | Role::Elected) }
            }
        }
    }

    /// Returns the partition's leader, or `None` if the leader is unknown or dead. The leader counts as dead only if
    /// `is_dead` returns true for it and the local broker no longer receives its messages.
    pub(crate) fn alive(self, is_dead: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
        self.by.filter(|leader| self.is_heard || !is_dead(*leader))
    }
}

impl Node {
    /// Returns the leader of the partition `tp`. `told` is the leader according to the cluster metadata. If this broker
    /// has a replica of the partition, that replica's view takes precedence unless it is older than `told`.
    ///
    /// A broker whose disk hangs never names itself. It can acknowledge nothing, and may not notice that it was replaced.
    pub fn led(&self, tp: TopicPartition, told: Option<Leader>) -> Led {
        let told = Led::told(told);
        let seen = self.replicas.with_open(tp, |partition| match partition.replica.leader_offsets() {
            Some(offsets) => Led::seen(self.id, Role::Leader, offsets.leader_epoch, None, told),
            None => {
                let status = partition.replica.status();
                Led::seen(self.id, status.role, status.leader_epoch(), status.leader_broker, told)
            }
        });
        let led = seen.unwrap_or(told);
        if led.by == Some(self.id) && self.control.disk.hangs() {
            Led { by: None, is_heard: false, ..led }
        } else {
            led
        }
    }

    /// Returns the leader of `tp`, according to this broker's replica or to the metadata, whichever is newer.
    pub fn leader(&self, tp: TopicPartition) -> Led {
        let told = self.table.with(|table| table.partition(tp).and_then(|entry| entry.leader()));
        self.led(tp, told)
    }

    /// Adds the topic and partition to an error for a client. If the client should ask another broker, also adds the id
    /// and address of the leader.
    pub fn explain(&self, error: Error, partition: &OpenPartition) -> Error {
        // `QUARANTINED` concerns only the replica on this broker. The client should continue with another broker's
        // replica.
        let error = if error.code == ErrorCode::Quarantined && self.is_elsewhere(partition.tp) {
            let message =
                format!("this broker's replica is unavailable; send the request to the leader: {}", error.message);
            Error::new(ErrorCode::NotLeader, message)
        } else if error.code == ErrorCode::TopicReadOnly {
            self.explain_read_only(error, partition.tp)
        } else {
            error
        };
        let error = error.with_topic(&*partition.topic).with_partition(partition.tp.partition);
        self.with_leader_hint(error, partition.tp)
    }

    /// Names the mirror in a log's refusal of a client's batch. If the topic is writable according to the metadata, the
    /// refusal becomes retriable: either the leader is about to append that change, or this broker's metadata is behind.
    fn explain_read_only(&self, error: Error, tp: TopicPartition) -> Error {
        let Some(topic) = self.table.with(|table| table.topic(tp.topic).cloned()) else { return error };
        match read_only_mirror(&topic) {
            Some(named) => named,
            None if topic.is_frozen => error,
            None => Error::new(ErrorCode::LeaderNotReady, "the partition is not writable yet; try again in a moment"),
        }
    }

    /// Fails with `TOPIC_READ_ONLY` if the partition belongs to a mirror that is not promoted.
    pub(crate) async fn check_no_mirror(&self, tp: TopicPartition) -> Result<(), Error> {
        self.check_topic(tp, read_only_mirror).await
    }

    /// Fails if `refuses` gives an error for the partition's topic, also with the latest metadata.
    pub(crate) async fn check_topic(
        &self,
        tp: TopicPartition,
        refuses: fn(&Topic) -> Option<Error>,
    ) -> Result<(), Error> {
        let refusal = || self.table.with(|table| table.topic(tp.topic).and_then(|topic| refuses(topic)));
        if refusal().is_none() {
            return Ok(());
        }
        // The client may know of a change that this broker has not applied yet.
        self.control.caught_up_soon().await;
        refusal().map_or(Ok(()), Err)
    }

    /// Returns whether another broker has a replica of the partition.
    fn is_elsewhere(&self, tp: TopicPartition) -> bool {
        self.table
            .with(|table| table.partition(tp).is_some_and(|entry| entry.places().any(|place| place.broker != self.id)))
    }

    /// Adds the leader's id and address to a `NOT_LEADER` error, if another broker leads the partition and its address
    /// is known.
    pub(crate) fn with_leader_hint(&self, error: Error, tp: TopicPartition) -> Error {
        if error.code != ErrorCode::NotLeader || error.leader_hint.is_some() {
            return error;
        }
        match self.leader(tp).by.filter(|leader| *leader != self.id) {
            Some(leader) => match self.client_address(leader) {
                Some(address) => error.with_leader(leader, address),
                None => error,
            },
            None => error,
        }
    }

    /// Returns the address at which clients reach a broker. `None` if the metadata does not contain the broker.
    pub fn client_address(&self, broker: BrokerId) -> Option<String> {
        self.table.with(|table| table.broker(broker).map(|broker| broker.client_address.clone()))
    }
}

/// Returns the error for a client that writes to `topic`, if that is a mirror.
fn read_only_mirror(topic: &Topic) -> Option<Error> {
    let what = format!(
        "topic `{}` belongs to mirror `{}`, and takes only copied records; write to its source, or promote it with \
         `flowstone mirror promote`",
        topic.name,
        topic.live_mirror()?.name
    );
    Some(Error::new(ErrorCode::TopicReadOnly, what))
}

/// Returns the error for a transaction that wants to add a partition of `topic`, if that is a mirror or frozen. The
/// transaction's marker would take an offset: one of the source in a mirror, and one that moves a frozen topic's end.
pub(crate) fn closed_to_transactions(topic: &Topic) -> Option<Error> {
    let frozen = || {
        let what = format!("topic `{}` is frozen; `flowstone topic unfreeze` makes it writable again", topic.name);
        Error::new(ErrorCode::TopicReadOnly, what)
    };
    read_only_mirror(topic).or_else(|| topic.is_frozen.then(frozen))
}

/// Returns this broker's replica of `tp`, if the caller may perform `operation` on the topic. Does not check that the
/// replica is the leader; the replica does so itself when it handles the request.
///
/// # Errors
/// The error of the permission check; `LEADER_NOT_READY` while the cluster is being restored; otherwise the errors of
/// [`local_replica`].
pub fn find(
    node: &Node,
    caller: &Caller,
    operation: Operation,
    tp: TopicPartition,
) -> Result<Arc<OpenPartition>, Error> {
    let found = local_replica(node, tp);
    match &found {
        Ok(partition) => caller
            .check(operation, Resource::Topic(&partition.topic))
            .map_err(|error| node.explain(error, partition))?,
        Err(_) => {
            let name = node.table.with(|table| table.topic(tp.topic).map(|topic| topic.name.clone()));
            if let Some(name) = name {
                caller
                    .check(operation, Resource::Topic(&name))
                    .map_err(|error| error.with_topic(name.as_str()).with_partition(tp.partition))?;
            }
        }
    }
    if node.replicas.is_restoring() { Err(being_restored()) } else { found }
}

/// Returns this broker's replica of `tp`, without checking permissions.
///
/// # Errors
/// - `UNKNOWN_TOPIC` or `UNKNOWN_PARTITION` if `tp` does not exist, as far as this broker knows;
/// - `NOT_LEADER` if only other brokers have replicas;
/// - `LEADER_NOT_READY` or `SHUTTING_DOWN` if the replica is not open;
/// - the error with which opening the replica failed.
pub(crate) fn local_replica(node: &Node, tp: TopicPartition) -> Result<Arc<OpenPartition>, Error> {
    match node.replicas.get(tp) {
        Some(LocalReplica::Open(partition)) => return Ok(partition),
        Some(LocalReplica::Failed(error) | LocalReplica::Refused(error)) => return Err(*error),
        Some(LocalReplica::Opening) | None => {}
    }
    let topic = node.table.with(|table| {
        let topic = table.topic(tp.topic)?;
        let is_here = table.partition(tp).is_some_and(|entry| entry.places().any(|place| place.broker == node.id));
        Some((topic.name.clone(), topic.partitions.len(), is_here))
    });
    let Some((name, partitions, is_here)) = topic else {
        return Err(Error::new(
            ErrorCode::UnknownTopic,
            format!("there is no topic with id {}; it was deleted, or never created: look its name up again", tp.topic),
        )
        .with_partition(tp.partition));
    };
    if usize::try_from(tp.partition.get()).map_or(true, |partition| partition >= partitions) {
        return Err(Error::new(
            ErrorCode::UnknownPartition,
            format!(
                "topic `{name}` has no partition {}; it has {partitions}, from 0 to {}",
                tp.partition,
                partitions.saturating_sub(1)
            ),
        )
        .with_topic(name)
        .with_partition(tp.partition));
    }
    if !is_here {
        let error = Error::new(
            ErrorCode::NotLeader,
            format!("broker {} has no replica of this partition; send the request to its leader", node.id),
        );
        return Err(node.with_leader_hint(error.with_topic(name).with_partition(tp.partition), tp));
    }
    let (code, what) = if *node.drain.borrow() {
        (ErrorCode::ShuttingDown, "this broker is shutting down; try again when it is back")
    } else {
        (ErrorCode::LeaderNotReady, "the partition is being opened; try again in a moment")
    };
    Err(Error::new(code, what).with_topic(name).with_partition(tp.partition))
}

/// Returns whether this broker knows the partition. An unknown partition may still exist if it was just created.
pub fn is_known(node: &Node, tp: TopicPartition) -> bool {
    let is_unknown = |error: Error| matches!(error.code, ErrorCode::UnknownTopic | ErrorCode::UnknownPartition);
    !local_replica(node, tp).is_err_and(is_unknown)
}

pub fn parse_tp(topic_id: &[u8], partition: i32) -> Result<TopicPartition, Error> {
    match TopicId::from_slice(topic_id) {
        Some(topic) => Ok(TopicPartition { topic, partition: PartitionId::new(partition) }),
        None => Err(Error::new(
            ErrorCode::InvalidRequest,
            format!("`topic_id` has {} bytes but needs 16; use the id that `Metadata` returns", topic_id.len()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker(id: i32) -> BrokerId {
        BrokerId::new(id)
    }

    #[test]
    fn heard_leader_counts_even_if_controller_does_not_hear_its_broker() {
        let told = Led::told(Some(Leader { broker: broker(4), epoch: LeaderEpoch::new(7) }));
        let is_dead = |broker: BrokerId| broker.get() == 4;
        assert_eq!(told.alive(is_dead), None, "nobody else knows better");
        let seen = |role, epoch, leader: Option<i32>| {
            Led::seen(broker(3), role, LeaderEpoch::new(epoch), leader.map(broker), told).alive(is_dead)
        };
        assert_eq!(seen(Role::Follower, 7, Some(4)), Some(broker(4)));
        assert_eq!(seen(Role::Follower, 7, None), None, "it hears no more of it");
        assert_eq!(seen(Role::Follower, 6, Some(4)), None, "it was left behind");
        assert_eq!(seen(Role::Learner, 7, Some(4)), None, "it never notices that a leader is silent");
        assert_eq!(seen(Role::Leader, 8, None), Some(broker(3)));
        assert_eq!(seen(Role::Follower, 8, Some(5)), Some(broker(5)));
        assert_eq!(Led::seen(broker(4), Role::Leader, LeaderEpoch::new(7), None, told).alive(is_dead), Some(broker(4)));
    }
}
