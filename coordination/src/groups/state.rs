//! State of one partition of `__consumer_offsets`: its groups, their members and their offsets.

mod machine;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{
    LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition, TransactionNumber,
};

use super::identity::Identity;
use super::tasks;
use crate::limits::{Limit, LimitOverrides};

/// Placeholder for the log offset of something that has not been written yet. Smaller than the offset of any record.
const NEVER: Offset = Offset::new(i64::MIN);

/// Limits and defaults for consumer groups, from this broker's configuration.
#[derive(Clone, Debug)]
pub struct GroupRules {
    /// Maximum number of members of one group.
    pub members_max: usize,
    /// Maximum number of groups in one partition of `__consumer_offsets`.
    pub groups_max: usize,
    /// Maximum number of offsets of one group, including pending offsets of transactions.
    pub offsets_max: usize,
    /// How long an empty group keeps its offsets.
    pub offsets_retention: Duration,
    /// Assignor of groups whose members request no particular one.
    pub assignor: String,
    /// The cluster's values of the three limits, which take precedence.
    pub overrides: LimitOverrides,
}

impl GroupRules {
    pub fn members_allowed(&self) -> usize {
        self.overrides.or(Limit::GroupMembers, self.members_max)
    }

    pub fn groups_allowed(&self) -> usize {
        self.overrides.or(Limit::Groups, self.groups_max)
    }

    pub fn offsets_allowed(&self) -> usize {
        self.overrides.or(Limit::GroupOffsets, self.offsets_max)
    }
}

impl Default for GroupRules {
    fn default() -> Self {
        Self {
            members_max: 10_000,
            groups_max: 10_000,
            offsets_max: 100_000,
            offsets_retention: Duration::from_secs(7 * 86_400),
            assignor: "cooperative".to_owned(),
            overrides: LimitOverrides::default(),
        }
    }
}

/// A group protocol that a member offers in `JoinGroup`, for example an assignor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    /// Bytes that the member sends to the group leader if the group selects this protocol, such as a consumer's
    /// subscription. Only the members know their format.
    pub metadata: Bytes,
}

/// A member of a group.
///
/// The partitions that the member owns (field `owned`) and those that it must give up (`revoking`) are disjoint. No
/// other member may own a partition from either list. The owned partitions are a subset of the member's target
/// assignment (`target`), except while a new target is being applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Instance id of a static member; empty for a dynamic one.
    pub instance: String,
    pub client_id: String,
    pub host: String,
    /// Authenticated identity of the member's client, for permission checks. `None` stands for [`Identity::anonymous`].
    pub identity: Option<Arc<Identity>>,
    pub rack: String,
    pub topics: Vec<String>,
    pub pattern: String,
    /// Name of the partition assignment strategy that the member requests; empty if it has no preference.
    pub assignor: String,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// The member epoch. It grows whenever the member is given a partition, so a message with an older epoch was sent
    /// before the member received that partition.
    pub epoch: i32,
    pub previous_epoch: i32,
    /// Partitions that the member is to own once their current owners have given them up. The list is sorted, and so
    /// are `owned` and `revoking`.
    pub target: Vec<TopicPartition>,
    /// Partitions that the member currently owns, excluding those that the coordinator is revoking.
    pub owned: Vec<TopicPartition>,
    /// Partitions that the member was asked to give up and still holds.
    pub revoking: Vec<TopicPartition>,
    /// For a member that polls for its assignment with heartbeats: the member epoch at which it was given each of its
    /// partitions. `None` for other members. A polling member learns its new epoch only with its next heartbeat, and
    /// commits under the old epoch until then.
    pub given_at: Option<BTreeMap<TopicPartition, i32>>,
    /// Whether this static member has left temporarily, keeping its partitions until it rejoins.
    pub away: bool,
    /// Metadata that the member sent in `JoinGroup` for the group's protocol. Only the members know its format. This
    /// field and `assignment` are empty unless the group uses Kafka's classic protocol.
    pub metadata: Bytes,
    /// The member's assignment under Kafka's classic protocol, as the bytes that the group leader sent in `SyncGroup`.
    pub assignment: Bytes,
    /// Protocols that the member has offered in `JoinGroup`, if it is a classic member of a group whose partitions the
    /// coordinator assigns. Empty for all other members. The group needs them to become classic again.
    pub classic_protocols: Vec<Protocol>,
    /// Offset in `__consumer_offsets` of the latest record that stores this member.
    pub changed_at: Offset,
}

impl Default for Member {
    /// Returns a member that has no partitions and has not been written to the log yet.
    fn default() -> Self {
        Self {
            instance: String::new(),
            client_id: String::new(),
            host: String::new(),
            identity: None,
            rack: String::new(),
            topics: Vec::new(),
            pattern: String::new(),
            assignor: String::new(),
            session_timeout_ms: 0,
            rebalance_timeout_ms: 0,
            epoch: 0,
            previous_epoch: 0,
            target: Vec::new(),
            owned: Vec::new(),
            revoking: Vec::new(),
            given_at: None,
            away: false,
            metadata: Bytes::new(),
            assignment: Bytes::new(),
            classic_protocols: Vec::new(),
            changed_at: Offset::new(-1),
        }
    }
}

impl Member {
    /// Returns whether the member owns the partition, or has not finished revoking it. In both cases, no other member
    /// may own the partition.
    pub fn holds(&self, tp: TopicPartition) -> bool {
        self.owned.binary_search(&tp).is_ok() || self.revoking.binary_search(&tp).is_ok()
    }

    /// Returns whether the member polls for its assignment with heartbeats. Otherwise the coordinator pushes
    /// assignments to the member over an open stream.
    pub fn polls(&self) -> bool {
        self.given_at.is_some()
    }

    /// Returns whether the member uses the classic protocol although the coordinator assigns its partitions. Its epoch
    /// is then the generation that it knows, and changes only when it joins.
    pub fn is_classic(&self) -> bool {
        !self.classic_protocols.is_empty()
    }

    /// Returns the classic protocol `name`, if the member has offered it.
    pub fn offered(&self, name: &str) -> Option<&Protocol> {
        self.classic_protocols.iter().find(|protocol| protocol.name == name)
    }

    /// Returns whether this member may use the member epoch `epoch` in offset requests. Every member may use its
    /// current epoch. A member that polls for its assignment with heartbeats may also use earlier epochs, and none
    /// while it is away.
    pub fn may_use(&self, epoch: i32) -> bool {
        if self.polls() { !self.away && (1..=self.epoch).contains(&epoch) } else { epoch == self.epoch }
    }

    /// Returns the lowest member epoch with which the member may commit an offset for `tp`, one of its partitions.
    pub fn first_epoch(&self, tp: TopicPartition) -> i32 {
        self.given_at.as_ref().and_then(|epochs| epochs.get(&tp).copied()).unwrap_or(self.epoch)
    }

    pub fn session_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.session_timeout_ms).unwrap_or_default())
    }

    pub fn rebalance_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.rebalance_timeout_ms).unwrap_or_default())
    }

    /// Returns whether the member owns exactly its target assignment, and has no partitions left to give up.
    pub fn is_settled(&self) -> bool {
        self.revoking.is_empty() && self.owned == self.target
    }

    /// Returns the total size in bytes of the member's strings, such as its client id and topic names. Every log record
    /// of the member repeats these strings.
    pub fn word_bytes(&self) -> usize {
        let words = [&self.instance, &self.client_id, &self.host, &self.rack, &self.pattern, &self.assignor];
        let principals = self.identity.iter().flat_map(|identity| &identity.principals);
        let protocols = self.classic_protocols.iter().map(|it| it.name.len() + it.metadata.len() + 8);
        words.into_iter().chain(&self.topics).chain(principals).map(|word| word.len() + 4).chain(protocols).sum()
    }

    /// Returns the partitions that the member owns, followed by those that it was asked to give up but still holds.
    pub fn held(&self) -> impl Iterator<Item = TopicPartition> {
        self.owned.iter().chain(&self.revoking).copied()
    }
}

/// An offset that a group has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// Next offset to read. Kafka's clients may also commit a negative number.
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: Arc<str>,
    /// Time of the commit, or for a copied offset the time at which it was read at the source.
    pub at: Timestamp,
    /// Whether a mirror's copier has stored the offset, and may therefore replace it.
    pub is_copied: bool,
}

impl CommittedOffset {
    /// Kafka's number for the start of a partition. A group that has committed it reads every record again.
    pub const EARLIEST: Offset = Offset::new(-2);

    /// Returns whether the offset says where to continue. Negative numbers other than [`Self::EARLIEST`] leave that to
    /// the consumer's settings.
    pub fn is_position(&self) -> bool {
        self.offset >= Offset::ZERO || self.offset == Self::EARLIEST
    }
}

/// An offset that takes effect when its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOffset {
    pub offset: CommittedOffset,
    pub epoch: ProducerEpoch,
    pub number: Option<TransactionNumber>,
}

/// Identifies the commit or abort marker that ended a transaction, by producer epoch and transaction number. Of two
/// markers of one producer, the later one compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionEnd {
    /// Producer epoch in the marker that ended the transaction. The producer uses this epoch for its next transaction.
    pub epoch: ProducerEpoch,
    /// Number of the transaction that ended. It distinguishes transactions that share a producer epoch. `None` if the
    /// commit or abort bumped the producer epoch.
    pub number: Option<TransactionNumber>,
}

impl TransactionEnd {
    /// Returns whether this commit or abort marker proves that the transaction with the given producer `epoch` and
    /// transaction `number` has ended. That is so if the marker ends that transaction or a later one of the same
    /// producer.
    pub fn covers(self, epoch: ProducerEpoch, number: Option<TransactionNumber>) -> bool {
        epoch < self.epoch || (epoch == self.epoch && number.is_some() && number <= self.number)
    }
}

/// Last finished generation of a classic group. In such a group one member, the leader, assigns the partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    pub id: i32,
    /// Kafka's protocol type of the group, such as `consumer` or `connect`. All members use the same type.
    pub protocol_type: String,
    /// Name of the protocol that the classic group selected in `JoinGroup`, such as an assignor's name. Empty if the
    /// group has no members.
    pub protocol: String,
    /// Member id of the group leader, which assigns the partitions; empty if the group has no members.
    pub leader: Arc<str>,
}

/// An offset in `__consumer_offsets` that no checkpoint has. Replicas differ in it, so comparisons ignore it.
#[derive(Clone, Copy, Debug)]
struct Unstored(Option<Offset>);

impl PartialEq for Unstored {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unstored {}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Group epoch, which grows whenever the members or their subscriptions change.
    pub epoch: i32,
    /// Group epoch for which the members' target assignments were last computed.
    pub assigned_epoch: i32,
    pub assignor: String,
    /// Last finished generation if the group uses Kafka's classic protocol; `None` if it uses server-side assignment,
    /// even if some of its members are classic.
    pub classic: Option<Generation>,
    /// When the last member left; `None` while the group has members.
    pub empty_since: Option<Timestamp>,
    pub members: BTreeMap<Arc<str>, Arc<Member>>,
    pub offsets: HashMap<TopicPartition, CommittedOffset>,
    /// Offset commits of this group that belong to open transactions, by producer and partition.
    pub pending: BTreeMap<ProducerId, BTreeMap<TopicPartition, PendingOffset>>,
    /// Offset in `__consumer_offsets` of the latest record that stores the group itself, rather than one of its members
    /// or committed offsets.
    pub changed_at: Offset,
    settled_at: Unstored,

    // Derived from the members and the pending offsets:
    /// For each partition, the id of the member that owns it or has yet to give it up.
    holders: HashMap<TopicPartition, Arc<str>>,
    /// Target assignment: for each partition, the id of the member that should own it.
    targets: HashMap<TopicPartition, Arc<str>>,
    /// Maps the instance id of each static member to its member id.
    instances: HashMap<String, Arc<str>>,
    /// Number of open transactions that hold a pending offset commit for this group, by partition.
    pending_counts: HashMap<TopicPartition, usize>,
    /// Total size in bytes of all members' strings, such as client ids and topic names.
    word_bytes: usize,
}

impl Group {
    pub fn new(assignor: &str, now: Timestamp) -> Self {
        Self {
            epoch: 0,
            assigned_epoch: 0,
            assignor: assignor.to_owned(),
            classic: None,
            empty_since: Some(now),
            members: BTreeMap::new(),
            offsets: HashMap::new(),
            pending: BTreeMap::new(),
            changed_at: NEVER,
            settled_at: Unstored(None),
            holders: HashMap::new(),
            targets: HashMap::new(),
            instances: HashMap::new(),
            pending_counts: HashMap::new(),
            word_bytes: 0,
        }
    }

    /// Returns the offset in `__consumer_offsets` of the last record that has ended a pending offset of the group; `None`
    /// if this replica has applied none since it loaded its checkpoint.
    pub fn settled_at(&self) -> Option<Offset> {
        self.settled_at.0
    }

    /// Returns the id of the member that owns the partition or has yet to give it up.
    pub fn holder(&self, tp: TopicPartition) -> Option<&Arc<str>> {
        self.holders.get(&tp)
    }

    /// Returns the id of the member that should own the partition, according to the group's target assignment.
    pub fn target(&self, tp: TopicPartition) -> Option<&Arc<str>> {
        self.targets.get(&tp)
    }

    /// Returns the epoch to show for the group: the generation id of a classic group, or the group epoch of any other
    /// group. It grows whenever the members get new assignments.
    pub fn shown_epoch(&self) -> i32 {
        self.classic.as_ref().map_or(self.epoch, |generation| generation.id)
    }

    /// Returns the name of the strategy that assigns the partitions to members.
    pub fn shown_assignor(&self) -> &str {
        self.classic.as_ref().map_or(&self.assignor, |generation| &generation.protocol)
    }

    /// Returns whether the group has members and uses Kafka's classic protocol, in which the members assign the
    /// partitions themselves.
    pub fn has_classic_members(&self) -> bool {
        self.classic.is_some() && !self.members.is_empty()
    }

    /// Returns whether the group has members, and the coordinator assigns their partitions.
    pub fn has_assigned_members(&self) -> bool {
        self.classic.is_none() && !self.members.is_empty()
    }

    /// Returns whether the coordinator assigns the partitions although all members are classic. Such a group is due to
    /// become classic again.
    pub fn is_due_to_revert(&self) -> bool {
        self.has_assigned_members() && self.members.values().all(|member| member.is_classic())
    }

    /// Returns whether the group uses the assignor [`tasks`].
    pub fn has_tasks(&self) -> bool {
        self.classic.is_none() && self.assignor == tasks::NAME
    }

    /// Returns whether the coordinator assigns the partitions of the group's members, or did so for its last ones.
    pub fn has_coordinator_assignment(&self) -> bool {
        self.classic.is_none() && self.epoch > 0
    }

    /// Returns whether the group has members and their target assignments are up to date. Always `false` for classic
    /// groups, because the coordinator does not compute their assignments.
    pub fn is_assigned(&self) -> bool {
        !self.members.is_empty() && self.classic.is_none() && self.assigned_epoch == self.epoch
    }

    /// Returns whether the group has stopped consuming the partition: the group has members, but none of them owns the
    /// partition or is due to get it. Returns `false` while a new assignment is being computed.
    pub fn is_unread(&self, tp: TopicPartition) -> bool {
        self.is_assigned() && self.target(tp).is_none() && self.holder(tp).is_none()
    }

    /// Returns the member id of the static member that has this instance id.
    pub fn instance(&self, instance: &str) -> Option<&Arc<str>> {
        self.instances.get(instance)
    }

    /// Returns whether the group's target assignment is up to date, and every member owns exactly the partitions
    /// assigned to it.
    pub fn is_stable(&self) -> bool {
        self.assigned_epoch == self.epoch && self.members.values().all(|member| member.is_settled())
    }

    /// Returns the number of committed offsets, including pending offsets of transactions.
    pub fn offset_count(&self) -> usize {
        self.offsets.len() + self.pending.values().map(BTreeMap::len).sum::<usize>()
    }

    /// Returns whether an open transaction contains an offset commit of this group for the partition `tp`.
    pub fn is_pending(&self, tp: TopicPartition) -> bool {
        self.pending_counts.contains_key(&tp)
    }

    /// Returns the producers whose open transactions contain an offset commit of this group for the partition `tp`.
    pub fn pending_of(&self, tp: TopicPartition) -> impl Iterator<Item = ProducerId> + '_ {
        let all =
            self.is_pending(tp).then(|| self.pending.iter().filter(move |(_, offsets)| offsets.contains_key(&tp)));
        all.into_iter().flatten().map(|(producer, _)| *producer)
    }

    /// Returns the total size in bytes of all members' strings, such as client ids and topic names.
    pub fn word_bytes(&self) -> usize {
        self.word_bytes
    }

    fn take_out(&mut self, id: &str) -> Option<Arc<Member>> {
        let member = self.members.remove(id)?;
        self.word_bytes -= member.word_bytes();
        for tp in member.held() {
            if self.holders.get(&tp).is_some_and(|holder| **holder == *id) {
                self.holders.remove(&tp);
            }
        }
        for tp in &member.target {
            if self.targets.get(tp).is_some_and(|target| **target == *id) {
                self.targets.remove(tp);
            }
        }
        if self.instances.get(&member.instance).is_some_and(|known| **known == *id) {
            self.instances.remove(&member.instance);
        }
        if self.members.is_empty() {
            // A partition that a former member holds would never be assigned again.
            let left = [self.holders.len(), self.targets.len(), self.instances.len(), self.word_bytes];
            assert_eq!(left, [0; 4], "holders, targets, instances and bytes after the last member `{id}`");
        }
        Some(member)
    }

    fn put_in(&mut self, id: &Arc<str>, member: Member) {
        self.word_bytes += member.word_bytes();
        self.holders.extend(member.held().map(|tp| (tp, Arc::clone(id))));
        self.targets.extend(member.target.iter().map(|tp| (*tp, Arc::clone(id))));
        if !member.instance.is_empty() {
            self.instances.insert(member.instance.clone(), Arc::clone(id));
        }
        self.members.insert(Arc::clone(id), Arc::new(member));
    }
}

/// The groups in one partition of `__consumer_offsets`. Copies of the table share unchanged groups, which makes copying
/// cheap.
#[derive(Clone, Debug)]
pub struct GroupTable {
    rules: Arc<GroupRules>,
    groups: HashMap<Arc<str>, Arc<Group>>,
    /// For each producer, the marker that ended its last transaction in this partition of `__consumer_offsets`, and
    /// when that happened.
    ended: HashMap<ProducerId, (TransactionEnd, Timestamp)>,
    /// Offset in `__consumer_offsets` of the last record that was applied to this table.
    applied: Option<Offset>,

    // Derived from the fields above:
    /// Groups and members, keyed by the offset of their latest log record. Each value is (group name, member id). The
    /// member id is `None` for a group.
    changed: BTreeMap<Offset, (Arc<str>, Option<Arc<str>>)>,
    /// For each producer, the consumer groups in which it has pending offsets.
    in_transactions: HashMap<ProducerId, Vec<Arc<str>>>,
    members: usize,
}

impl GroupTable {
    pub fn new(rules: Arc<GroupRules>) -> Self {
        Self {
            rules,
            groups: HashMap::new(),
            ended: HashMap::new(),
            applied: None,
            changed: BTreeMap::new(),
            in_transactions: HashMap::new(),
            members: 0,
        }
    }

    pub fn rules(&self) -> &GroupRules {
        &self.rules
    }

    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    /// Returns a snapshot of the group that stays valid after the table is unlocked (copy-on-write).
    pub fn shared_group(&self, name: &str) -> Option<Arc<Group>> {
        self.groups.get(name).cloned()
    }

    /// Returns all groups, in no particular order.
    pub fn groups(&self) -> impl Iterator<Item = (&Arc<str>, &Group)> {
        self.groups.iter().map(|(name, group)| (name, &**group))
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Returns the number of members of all groups.
    pub fn member_count(&self) -> usize {
        self.members
    }

    /// Returns the marker that ended the producer's last transaction in this partition of `__consumer_offsets`; `None`
    /// if none is known.
    pub fn ended(&self, producer: ProducerId) -> Option<TransactionEnd> {
        self.ended.get(&producer).map(|(end, _)| *end)
    }

    /// Returns the producers whose last transaction ended earlier than the time `before`.
    pub fn ended_before(&self, before: Timestamp) -> impl Iterator<Item = ProducerId> {
        self.ended.iter().filter(move |(_, (_, at))| *at < before).map(|(producer, _)| *producer)
    }

    /// Returns the groups in which the producer has offsets pending.
    pub fn in_transaction(&self, producer: ProducerId) -> &[Arc<str>] {
        self.in_transactions.get(&producer).map_or(&[], Vec::as_slice)
    }

    /// Returns the groups and members that changed after the offset `since`, as (group name, member id). The member id
    /// is `None` for a change of the group itself. Removed groups and members are left out.
    pub fn changed_since(&self, since: Offset) -> impl Iterator<Item = (&Arc<str>, Option<&Arc<str>>)> {
        self.changed.range(since.next()..).map(|(_, (group, member))| (group, member.as_ref()))
    }

    /// Returns the group, and creates it if it does not exist. Creating it is necessary when a compacted log is
    /// replayed, because the group's own record may come after the records of its members and offsets.
    fn group_mut(&mut self, name: &str) -> &mut Group {
        if !self.groups.contains_key(name) {
            self.groups.insert(name.into(), Arc::new(Group::new("", Timestamp::new(-1))));
        }
        let group = self.groups.get_mut(name).unwrap_or_else(|| unreachable!("group `{name}` was inserted above"));
        Arc::make_mut(group)
    }

    /// Removes the pending offset commit that `producer`'s transaction holds for group `name` and partition `tp`.
    fn settle(&mut self, producer: ProducerId, name: &str, tp: TopicPartition, at: Offset) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let group = Arc::make_mut(group);
        let Some(offsets) = group.pending.get_mut(&producer) else { return };
        if offsets.remove(&tp).is_some() {
            group.settled_at = Unstored(Some(at));
            let count = group.pending_counts.entry(tp).or_default();
            assert!(*count > 0, "the pending offset of `{name}` for {tp} was taken for stable");
            *count -= 1;
            if *count == 0 {
                group.pending_counts.remove(&tp);
            }
        }
        if offsets.is_empty() {
            group.pending.remove(&producer);
            assert_eq!(
                group.pending.is_empty(),
                group.pending_counts.is_empty(),
                "the offsets of `{name}` are stable exactly if no transaction has one"
            );
            self.forget_pending(producer, name);
        }
    }

    fn forget_pending(&mut self, producer: ProducerId, name: &str) {
        if let Some(groups) = self.in_transactions.get_mut(&producer) {
            groups.retain(|group| **group != *name);
            if groups.is_empty() {
                self.in_transactions.remove(&producer);
            }
        }
    }
}
