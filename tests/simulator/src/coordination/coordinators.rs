//! Coordinators of transactions and of consumer groups for the simulator: state machines, commands, and background
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::groups::commands::{
    Commit, GroupCommand, GroupReply, Join, NewOffset, Report, Subscription,
};
use flowstone_coordination::groups::liveness::{MemberLiveness, Verdict};
use flowstone_coordination::groups::pattern::Patterns;
use flowstone_coordination::groups::plan::{AssignmentInput, wanted_topic};
use flowstone_coordination::groups::state::{GroupRules, GroupTable};
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{
    MachineRules, MachineView, PartitionCommand, PartitionMachine, PartitionReply,
};
use flowstone_coordination::producers::Producers;
use flowstone_coordination::transactions::commands::{
    Added, Addition, AdditionKind, TransactionCommand, TransactionReply,
};
use flowstone_coordination::transactions::endings::{Endings, Turn};
use flowstone_coordination::transactions::open_times::OpenTimes;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_coordination::transactions::state::{Owner, TransactionRules, TransactionTable, TransactionVersion};
use flowstone_coordination::transactions::upkeep::{begin_decided, due_of, marker_of};
use flowstone_protocol::{Error, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition};

use super::{Answer, Command, LogMachine, MetadataView};

/// Maximum number of transactions whose commit or abort markers are written at the same time. The limit is small on
/// purpose, so that the simulation also covers transactions that have to wait.
const ENDING_MAX: usize = 3;
/// Time after which an unused transactional id is deleted.
const ID_EXPIRATION: Duration = Duration::from_secs(10);

/// Committed state of transactions in one partition of `__transaction_state`, as one replica has applied it.
#[derive(Debug, Clone)]
pub(crate) struct TransactionsView(pub(crate) Published<TransactionTable>);

/// Committed state of consumer groups in one partition of `__consumer_offsets`, as one replica has applied it.
#[derive(Debug, Clone)]
pub(crate) struct GroupsView(pub(crate) Published<GroupTable>);

/// State of a group member, according to the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberView {
    /// Member epoch.
    pub epoch: i32,
    /// Partitions that the member owns.
    pub owned: Vec<TopicPartition>,
    /// Partitions that the member must give up but still owns.
    pub revoking: Vec<TopicPartition>,
    /// Offset of the last record in the coordinator's log that changed this member's state.
    pub changed_at: Offset,
}

impl LogMachine {
    /// Returns the state machine for a partition of a user topic. It forgets a producer that has been idle for
    /// `expiration`.
    pub(crate) fn forgetful_records(expiration: Duration) -> Self {
        Self(PartitionMachine::Records(Box::new(Producers::new(expiration))))
    }

    /// Returns the state machine of a partition of `__transaction_state`, and a view of its committed state.
    pub(crate) fn transactions() -> (Self, TransactionsView) {
        let rules = TransactionRules { id_expiration: ID_EXPIRATION, ..TransactionRules::default() };
        let rules = MachineRules { transactions: Arc::new(rules), ..MachineRules::default() };
        match PartitionMachine::behind(Some(InternalTopic::Transactions), &rules) {
            (machine, MachineView::Transactions(view)) => (Self(machine), TransactionsView(view)),
            (machine, _) => unreachable!("{machine:?} is not a transaction coordinator"),
        }
    }

    /// Returns the state machine of a partition of `__consumer_offsets`, and a view of its committed state. A consumer
    /// group without members keeps its offsets for `offsets_retention`.
    pub(crate) fn groups(offsets_retention: Duration) -> (Self, GroupsView) {
        let rules = GroupRules { offsets_retention, ..GroupRules::default() };
        let rules = MachineRules { groups: Arc::new(rules), ..MachineRules::default() };
        match PartitionMachine::behind(Some(InternalTopic::Groups), &rules) {
            (machine, MachineView::Groups(view)) => (Self(machine), GroupsView(view)),
            (machine, _) => unreachable!("{machine:?} is not a group coordinator"),
        }
    }
}

impl GroupsView {
    /// Returns the state of a group member. `None` if the group has no such member.
    pub(crate) fn member(&self, group: &str, member: &str) -> Option<MemberView> {
        self.0.with(|table| {
            let member = table.group(group)?.members.get(member)?;
            Some(MemberView {
                epoch: member.epoch,
                owned: member.owned.clone(),
                revoking: member.revoking.clone(),
                changed_at: member.changed_at,
            })
        })
    }

    /// Returns a group's committed offset for `tp`, and whether that offset is stable. It is stable unless an open
    /// transaction has a pending offset for `tp`.
    pub(crate) fn offset(&self, group: &str, tp: TopicPartition) -> (Option<Offset>, bool) {
        self.0.with(|table| {
            let known = table.group(group);
            let offset = known.and_then(|known| known.offsets.get(&tp)).map(|committed| committed.offset);
            (offset, !known.is_some_and(|known| known.is_pending(tp)))
        })
    }

    /// Returns whether a member of the group owns the partition.
    pub(crate) fn has_owner(&self, group: &str, tp: TopicPartition) -> bool {
        self.0.with(|table| table.group(group).is_some_and(|group| group.holder(tp).is_some()))
    }
}

/// Result of a coordinator command in the simplified form that the simulator uses, extracted from an [`Answer`].
#[derive(Debug, Clone)]
pub(crate) enum Answered {
    /// Producer id and epoch with which the producer may write from now on.
    Producer {
        /// Producer id.
        producer: ProducerId,
        /// Producer epoch.
        epoch: ProducerEpoch,
    },
    /// The previous transaction of this transactional id is still being ended. The producer must try again.
    Busy,
    /// Result of adding partitions to a transaction: the first error, if there is one.
    Added(Added),
    /// The command was carried out and has no other result.
    Done,
    /// The member has joined the consumer group. The variant holds the member's epoch.
    Joined(i32),
    /// Partitions whose offsets were not committed, with the reasons.
    Offsets(Vec<(TopicPartition, Error)>),
    /// The command has too much work for one step, for example many offsets to expire, and the coordinator did only a
    /// part. The caller must submit the same command again for the next part.
    More,
    /// A reply from the metadata or producer state machine, rather than from a transaction or group coordinator.
    Other,
}

impl Answer {
    /// Converts a coordinator's reply to the simplified form that the simulator uses.
    pub(crate) fn told(self) -> Answered {
        match self.0 {
            PartitionReply::Transactions(reply) => match reply {
                TransactionReply::Producer { producer, epoch } => Answered::Producer { producer, epoch },
                TransactionReply::Busy => Answered::Busy,
                TransactionReply::Added(results) => {
                    Answered::Added(results.into_iter().try_fold(None, |_, added| added))
                }
                TransactionReply::Done | TransactionReply::Released(_) => Answered::Done,
            },
            PartitionReply::Groups(reply) => match reply {
                GroupReply::Done | GroupReply::Expired { more: false } => Answered::Done,
                GroupReply::Joined { epoch, .. } => Answered::Joined(epoch),
                GroupReply::Offsets(refused) | GroupReply::Copied { refused, .. } => Answered::Offsets(refused),
                GroupReply::More | GroupReply::Expired { more: true } => Answered::More,
            },
            PartitionReply::Metadata(_)
            | PartitionReply::Schemas(_)
            | PartitionReply::Queues(_)
            | PartitionReply::Producers(_)
            | PartitionReply::Admission(_) => Answered::Other,
        }
    }
}

/// A member's request to join a consumer group.
#[derive(Debug, Clone)]
pub(crate) struct Joining {
    /// Name of the group.
    pub group: String,
    /// Member id.
    pub member: String,
    /// Current member epoch if the member is rejoining. 0 for a new member.
    pub epoch: i32,
    /// Instance id of a static member. Empty for a dynamic member.
    pub instance: String,
    /// Topics to which the member subscribes.
    pub topics: Vec<String>,
    /// Time without a heartbeat after which the coordinator removes the member.
    pub session_timeout: Duration,
    /// Time in which the member must give up partitions that the coordinator takes away from it.
    pub rebalance_timeout: Duration,
    /// Partitions that a rejoining member still owns.
    pub owned: Vec<TopicPartition>,
}

impl Command {
    fn transactions(command: TransactionCommand) -> Self {
        Self(PartitionCommand::Transactions(command))
    }

    pub(crate) fn groups(command: GroupCommand) -> Self {
        Self(PartitionCommand::Groups(command))
    }

    /// Returns the command that initializes a transactional producer, like Kafka's `InitProducerId`. If the producer
    /// needs a new producer id, the coordinator uses the id `fresh`.
    pub(crate) fn init_transactions(id: &str, timeout: Duration, fresh: ProducerId) -> Self {
        Self::transactions(TransactionCommand::Init { id: id.to_owned(), timeout, fresh })
    }

    /// Returns the command that adds partitions to a transaction, before the first write to them. If one of the
    /// partitions belongs to `__consumer_offsets`, `group` names the consumer group whose offsets the transaction
    /// commits.
    pub(crate) fn add_to_transaction(
        id: &str,
        (producer, epoch): (ProducerId, ProducerEpoch),
        tps: &[TopicPartition],
        group: Option<&str>,
        kind: AdditionKind,
    ) -> Self {
        let addition =
            |&tp| Addition { id: id.into(), producer, epoch, partition: Some(tp), group: group.map(Into::into), kind };
        Self::transactions(TransactionCommand::Add(tps.iter().map(addition).collect()))
    }

    /// Returns the command with which a producer commits or aborts its transaction.
    pub(crate) fn end_transaction(
        id: &str,
        (producer, epoch): (ProducerId, ProducerEpoch),
        commit: bool,
        begins_next: bool,
        version: TransactionVersion,
        fresh: ProducerId,
    ) -> Self {
        Self::transactions(TransactionCommand::End {
            id: id.to_owned(),
            producer,
            epoch,
            commit,
            begins_next,
            version,
            fresh,
        })
    }

    /// Returns the command with which an operator aborts the open transaction of a transactional id. The coordinator
    /// uses the new producer id `fresh` if the current id's epoch cannot be bumped any further.
    pub(crate) fn abort_transaction(id: &str, fresh: ProducerId) -> Self {
        Self::transactions(TransactionCommand::Abort { id: id.to_owned(), fresh })
    }

    /// Returns the command with which an operator frees transactional ids, however recently they were used.
    pub(crate) fn release_ids(ids: Vec<Arc<str>>) -> Self {
        Self::transactions(TransactionCommand::Release { ids, unused_for: Duration::ZERO })
    }

    /// Returns the command with which a member joins a consumer group, either as a new member or to resume its earlier
    /// membership.
    pub(crate) fn join(joining: &Joining) -> Self {
        let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        Self::groups(GroupCommand::Join(Join {
            group: joining.group.as_str().into(),
            member: joining.member.as_str().into(),
            epoch: joining.epoch,
            instance: joining.instance.clone(),
            client_id: String::new(),
            host: String::new(),
            identity: None,
            rack: String::new(),
            subscription: Subscription { topics: joining.topics.clone(), pattern: String::new() },
            assignor: String::new(),
            session_timeout_ms: millis(joining.session_timeout),
            rebalance_timeout_ms: millis(joining.rebalance_timeout),
            owned: joining.owned.clone(),
        }))
    }

    /// Returns the command with which a group member reports the partitions that it owns. `owned` must be sorted.
    pub(crate) fn report(group: &str, member: &str, epoch: i32, owned: Vec<TopicPartition>) -> Self {
        let (group, member) = (group.into(), member.into());
        Self::groups(GroupCommand::Report(Report { group, member, epoch, owned: Some(owned), subscription: None }))
    }

    /// Returns the command that removes a member from its group. If `keep_place` is true, a static member keeps its
    /// partitions until it returns.
    pub(crate) fn leave(group: &str, member: &str, keep_place: bool) -> Self {
        Self::groups(GroupCommand::Leave { group: group.into(), member: member.into(), keep_place })
    }

    /// Returns the command that commits offsets of a consumer group. `member` holds the id and epoch of the committing
    /// member, if a member commits. If `transaction` is set, the offsets take effect when that transaction commits.
    pub(crate) fn commit_offsets(
        group: &str,
        member: Option<(&str, i32)>,
        offsets: &[(TopicPartition, Offset)],
        transaction: Option<Owner>,
    ) -> Self {
        let new = |offset| NewOffset { offset, leader_epoch: LeaderEpoch::NONE, metadata: String::new() };
        Self::groups(GroupCommand::Commit(Commit {
            group: group.into(),
            member: member.map(|(member, epoch)| (member.into(), epoch)),
            offsets: offsets.iter().map(|&(tp, offset)| (tp, new(offset))).collect(),
            transaction,
        }))
    }

    /// Returns the command that commits or discards a transaction's pending consumer offsets, according to `marker`.
    /// Submit the command again if the result is [`Answered::More`].
    pub(crate) fn end_pending(marker: &Marker) -> Self {
        let Marker { producer_id: producer, producer_epoch: epoch, number, commit, .. } = *marker;
        Self::groups(GroupCommand::EndPending { producer, epoch, number, commit })
    }

    /// Returns the command that deletes the expired offsets of groups without members.
    pub(crate) fn expire_offsets() -> Self {
        let by = Timestamp::new(i64::MAX);
        Self::groups(GroupCommand::Expire { records_max: 100, unread: Arc::default(), kept: Arc::default(), by })
    }
}

/// An attempt to write the markers that a committed or aborted transaction still lacks.
#[derive(Debug)]
pub(crate) struct EndTurn(Turn);

impl EndTurn {
    /// Returns the partitions that have not yet confirmed writing the transaction's commit or abort marker.
    pub(crate) fn left(&self) -> &BTreeSet<TopicPartition> {
        &self.0.left
    }

    /// Returns the `__transaction_state` partition whose leader coordinates this transaction, and the leader epoch of
    /// that partition.
    pub(crate) fn coordinator(&self) -> (TopicPartition, LeaderEpoch) {
        (self.0.ending.0, self.0.ending.1)
    }

    /// Returns the commit or abort marker that must be written to each partition of the transaction.
    pub(crate) fn marker(&self) -> Marker {
        marker_of(self.0.ending.3, self.0.ending.1)
    }

    /// Returns whether the transaction's partitions belong to the producer's next transaction too.
    pub(crate) fn begins_next(&self) -> bool {
        self.0.ending.3.begins_next
    }

    /// Records whether the transaction marker was written to partition `tp`.
    pub(crate) fn take(&mut self, tp: TopicPartition, written: &Result<(), Error>) {
        self.0.take(tp, written);
    }

    /// Returns the coordinator command that records that the transaction's commit or abort marker has been written to
    /// all of its partitions.
    pub(crate) fn written(&self) -> Command {
        let (_, _, id, decision) = &self.0.ending;
        Command::transactions(TransactionCommand::Written { id: Arc::clone(id), decision: *decision, next: Vec::new() })
    }
}

/// A transaction coordinator's in-memory record of the transactions whose markers it must still write.
#[derive(Debug)]
pub(crate) struct TransactionUpkeep {
    endings: Endings,
    pause: Arc<Pause>,
    /// How long each transaction has been open, as the leader of this epoch has seen it.
    times: Option<(LeaderEpoch, OpenTimes)>,
}

impl Default for TransactionUpkeep {
    fn default() -> Self {
        Self { endings: Endings::new(ENDING_MAX), pause: Arc::default(), times: None }
    }
}

impl TransactionUpkeep {
    /// Returns the pause by which a backup holds back this coordinator's commit markers.
    pub(crate) fn pause(&self) -> Arc<Pause> {
        Arc::clone(&self.pause)
    }

    /// Returns the commands that abort timed-out transactions. If `forgets` is true, also returns commands that delete
    /// expired transactional ids. `fresh` generates a new producer id when one is needed.
    pub(crate) fn due(
        &mut self,
        epoch: LeaderEpoch,
        view: &TransactionsView,
        (wall, now): (Timestamp, Instant),
        forgets: bool,
        fresh: impl FnMut() -> ProducerId,
    ) -> Vec<Command> {
        self.times.take_if(|(of, _)| *of != epoch);
        let (_, times) = self.times.get_or_insert_with(|| (epoch, OpenTimes::default()));
        let due = view.0.with(|table| due_of(table, times, (wall, now), forgets.then_some(wall), fresh));
        due.into_iter().map(Command::transactions).collect()
    }

    /// Starts writing markers for transactions whose commit or abort is decided. Returns the first write attempt for
    /// each of them. The coordinator writes markers for at most `ENDING_MAX` transactions at a time. `tp` and `epoch`
    /// are the coordinator's own partition and leader epoch.
    pub(crate) fn begin(
        &mut self,
        tp: TopicPartition,
        epoch: LeaderEpoch,
        view: &TransactionsView,
        now: Instant,
    ) -> Vec<EndTurn> {
        let (turns, _) = view.0.with(|table| begin_decided(&mut self.endings, (tp, epoch), table, (&self.pause, now)));
        turns.into_iter().map(EndTurn).collect()
    }

    /// Starts the next retry of writing a transaction's commit or abort markers, and returns that attempt. Returns
    /// `None` if no retry is due.
    pub(crate) fn begin_due(&mut self, now: Instant) -> Option<EndTurn> {
        self.endings.begin_due(now).map(EndTurn)
    }

    /// Returns when the next retry of writing markers is due. `None` if no retry is scheduled.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.endings.next_due()
    }

    /// Forgets a transaction after all its markers were written, or after another broker has become the coordinator.
    pub(crate) fn ended(&mut self, turn: &EndTurn) {
        self.endings.ended(&turn.0.ending);
    }

    /// Schedules another attempt, after a pause, to write the commit or abort markers that a transaction still lacks.
    pub(crate) fn again(&mut self, turn: EndTurn, now: Instant) {
        self.endings.again(turn.0, now);
    }
}

/// In-memory state of a group coordinator. It is discarded when the coordinator's leadership ends.
#[derive(Debug)]
pub(crate) struct GroupUpkeep {
    present: BTreeMap<(Arc<str>, Arc<str>), MemberLiveness>,
    patterns: Patterns,
}

impl GroupUpkeep {
    /// Returns the state of a new coordinator. The session timeout of every member begins now.
    pub(crate) fn new(view: &GroupsView, now: Instant) -> Self {
        let mut upkeep = Self { present: BTreeMap::new(), patterns: Patterns::default() };
        upkeep.look(view, now);
        upkeep
    }

    /// Records a heartbeat or join request from a group member, which renews its session.
    pub(crate) fn heard(&mut self, group: &str, member: &str, now: Instant) {
        self.present.entry((group.into(), member.into())).or_insert_with(|| MemberLiveness::new(now)).note_message(now);
    }

    fn look(&mut self, view: &GroupsView, now: Instant) {
        view.0.with(|table| {
            self.present.retain(|(name, id), _| table.group(name).is_some_and(|group| group.members.contains_key(id)));
            for (name, group) in table.groups() {
                for (id, member) in &group.members {
                    let who = (Arc::clone(name), Arc::clone(id));
                    self.present.entry(who).or_insert_with(|| MemberLiveness::new(now)).asked(&member.revoking, now);
                }
            }
        });
    }

    /// Returns the commands that the group coordinator must submit now. They remove members whose session or rebalance
    /// timeout has expired, and rebalance groups that have changed.
    pub(crate) fn due(&mut self, view: &GroupsView, metadata: &MetadataView, now: Instant) -> Vec<Command> {
        self.look(view, now);
        view.0.with(|table| {
            let mut due: Vec<GroupCommand> = Vec::new();
            for ((name, id), liveness) in &self.present {
                let member = table.group(name).and_then(|group| group.members.get(id));
                if member.is_some_and(|member| liveness.verdict(member, now) != Verdict::Stays) {
                    due.push(GroupCommand::Remove { group: Arc::clone(name), member: Arc::clone(id) });
                }
            }
            let mut groups: Vec<_> = table.groups().filter(|(_, group)| !group.members.is_empty()).collect();
            groups.sort_unstable_by_key(|(name, _)| Arc::clone(name));
            for (name, group) in groups {
                let wanting = AssignmentInput::of(name, group, |_| Default::default());
                let topics = metadata.0.with(|known| {
                    let topics = wanting.topics(known, &mut self.patterns);
                    topics.iter().map(|topic| wanted_topic(topic, false, known)).collect::<Vec<_>>()
                });
                let rules = metadata.0.with(|known| Arc::clone(known.access()));
                due.extend(wanting.plan(&topics, &mut self.patterns, &rules).install.map(GroupCommand::Install));
            }
            due.into_iter().map(Command::groups).collect()
        })
    }
}
