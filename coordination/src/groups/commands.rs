//! Commands that change consumer groups. [`decide`] turns a command and the current state into records and a reply.
//!
//! Each member has a target: the partitions that it should own. The member reaches its target one partition at a time.
//! The coordinator asks it to give up partitions outside its target. Once the member reports that it has given one up,
//! the partition goes to the member whose target contains it, and the new owner's member epoch grows. In this example,
//! partition 2 moves from member `a` to member `b`. "Revoking" means asked to give up, and "settled" means that the
//! member has reached its target:
//!
//! ```text
//!   member a   owned 0 1 2   target 0 1    -> owned 0 1, revoking 2
//!   member b   owned 3       target 2 3    -> waits: 2 is held by a
//!   a reports that it owns 0 1             -> a is settled; b is given 2, its epoch grows
//! ```
//!
//! A member therefore waits only for the previous owners of its partitions, and no partition has two owners. The old
//! owner holds a partition until it reports otherwise, leaves, or is removed. A report is used only if it has the
//! member's current epoch: an earlier report does not list the partitions that the member has received since.

pub mod conversion;
mod copy;
mod draft;
mod generations;
pub mod mixed;
pub mod offsets;

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::{
    Error, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
    TransactionNumber,
};

use self::conversion::{Conversion, Reversion};
use self::draft::Draft;
use self::mixed::{ClassicJoin, JoinEnd};
use self::offsets::CommitRules;
use super::assignment::Assignor;
use super::identity::Identity;
use super::kept::KeptOffsets;
use super::records::GroupLogRecord;
use super::state::{Generation, Group, GroupTable, Member, TransactionEnd};
use super::tasks;
use super::unread::ExpiredTopics;
use crate::transactions::state::Owner;

/// Longest metadata of a committed offset, in bytes. For Kafka's clients the unit is the UTF-16 character, as in Kafka.
pub const METADATA_BYTES_MAX: usize = 4096;

/// A command that changes consumer groups in one partition of `__consumer_offsets`.
#[derive(Clone, Debug)]
pub enum GroupCommand {
    /// Adds a member to a group, or lets an existing member rejoin after it has reconnected or restarted.
    Join(Join),
    /// Like `Join`, but for a member that polls for its assignment with heartbeats (see [`Member::given_at`]). Other
    /// members receive their assignments on an open response stream.
    JoinPolling(Join),
    /// Reports the partitions that a member owns, or changes its subscription.
    Report(Report),
    /// Removes a member from its group. With `keep_place`, a static member keeps its partitions until it rejoins.
    Leave { group: Arc<str>, member: Arc<str>, keep_place: bool },
    /// Removes a member that sent nothing for too long, or did not give up a partition in time.
    Remove { group: Arc<str>, member: Arc<str> },
    /// Sets the partitions that each member should own.
    Install(Install),
    /// Stores the result of a completed rebalance in a group that uses Kafka's classic protocol (`JoinGroup` and
    /// `SyncGroup`).
    StoreGeneration(FinishedGeneration),
    /// Lets the coordinator assign the partitions of a classic group, and adds a member that needs this.
    Convert(Box<Conversion>),
    /// Makes a group classic again, because it has only classic members left.
    Revert(Reversion),
    /// Handles `JoinGroup` in a group whose partitions the coordinator assigns. The reply is `More` if the group is no
    /// longer of that kind.
    JoinClassic(Box<ClassicJoin>),
    /// Brings a classic member up to date with the targets that were computed while its `JoinGroup` waited.
    EndClassicJoin(JoinEnd),
    /// Commits offsets.
    Commit(Commit),
    /// Commits offsets of a Kafka client.
    KafkaCommit {
        commit: Commit,
        /// Whether to accept an offset commit that has no member id, even if the group has members. The broker sets
        /// this for transactional commits. It also sets this if it has already checked the commit with
        /// [`ClassicGroup::admit_commit`](super::classic::ClassicGroup::admit_commit).
        is_admitted: bool,
    },
    /// Removes the committed and pending offsets of partitions, even if the group has members.
    DeleteOffsets { group: Arc<str>, partitions: Vec<TopicPartition> },
    /// Ends a producer's transaction: commits or discards the consumer offsets that are pending in the transaction. If
    /// the same command is submitted again, it gets the same reply as the first time.
    EndPending {
        producer: ProducerId,
        /// Producer epoch of the producer's next transaction. The command commits or discards the producer's pending
        /// offsets from lower epochs. Afterwards, the coordinator refuses the producer's offset commits from lower
        /// epochs.
        epoch: ProducerEpoch,
        /// Serial number of the transaction to end. Set only under transaction protocol version 1, where consecutive
        /// transactions share one producer epoch.
        ///
        /// If set, the command also commits or discards the pending consumer offsets that were sent with `epoch`
        /// itself. Offsets from transactions with a higher serial number stay pending.
        number: Option<TransactionNumber>,
        commit: bool,
    },
    /// Resets the committed offsets of a consumer group that has no members. A partition paired with `None` loses its
    /// committed offset.
    Reset { group: Arc<str>, offsets: Vec<(TopicPartition, Option<NewOffset>)>, dry_run: bool },
    /// Gives groups their offsets from a backup, even if they have members. Offsets that a group has are kept, so a late
    /// repetition cannot undo a commit.
    Restore(Vec<RestoredGroup>),
    /// Stores offsets that a mirror's copier has read at its source, in a group without members. Offsets that the group
    /// has committed itself are kept.
    Copy {
        group: Arc<str>,
        offsets: Vec<(TopicPartition, NewOffset)>,
        read_at: Timestamp,
        /// Topics that have become mirrors, each with that time. The group's earlier commits in them are replaced.
        reversed: Vec<(TopicId, Timestamp)>,
    },
    /// Deletes a consumer group, provided that it has no members.
    Delete { group: Arc<str> },
    /// Removes the committed offsets of deleted topics.
    ForgetTopics(Vec<TopicId>),
    /// Removes expired offsets, expired groups, and expired state of ended transactions.
    ///
    /// - `records_max`: approximate limit on the number of log records that the command writes.
    /// - `unread`: the topics that each group stopped reading long ago. A group with members loses only the offsets of
    ///   these topics.
    /// - `kept`: the offsets that stay, however old they are.
    /// - `by`: the time at which the caller checked for expiry. Data that expires after this time is kept, so that a
    ///   forward jump of the clock since the check cannot remove data too early.
    Expire { records_max: usize, unread: Arc<ExpiredTopics>, kept: Arc<KeptOffsets>, by: Timestamp },
}

/// A member's request to join a group.
#[derive(Clone, Debug)]
pub struct Join {
    pub group: Arc<str>,
    pub member: Arc<str>,
    /// Current member epoch if an existing member is rejoining; 0 to join as a new member.
    pub epoch: i32,
    pub instance: String,
    pub client_id: String,
    pub host: String,
    /// Authenticated identity of the member's client, for permission checks. `None` means [`Identity::anonymous`].
    pub identity: Option<Arc<Identity>>,
    pub rack: String,
    pub subscription: Subscription,
    /// Assignor that the member requests; empty for any.
    pub assignor: String,
    /// Session timeout of the member, in milliseconds. The caller has already checked this value and the field
    /// `rebalance_timeout_ms` against this broker's limits.
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// Partitions that a rejoining member reports it still owns.
    pub owned: Vec<TopicPartition>,
}

/// Topics to which a member subscribes: names, and a pattern of names (empty for none).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    pub topics: Vec<String>,
    pub pattern: String,
}

/// A member's report of the partitions that it owns, or of a changed subscription.
#[derive(Clone, Debug)]
pub struct Report {
    pub group: Arc<str>,
    pub member: Arc<str>,
    /// Member epoch of the last assignment that the member has received.
    pub epoch: i32,
    pub owned: Option<Vec<TopicPartition>>,
    pub subscription: Option<Subscription>,
}

/// Target assignment of a consumer group: the partitions that each member should own. It is stored only if the group
/// epoch still equals the field `epoch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Install {
    pub group: Arc<str>,
    pub epoch: i32,
    /// Each member's id, with the sorted list of partitions that the member should own.
    pub targets: Vec<(Arc<str>, Vec<TopicPartition>)>,
}

/// Outcome of a classic group's rebalance: the new generation and its members' assignments. The group may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishedGeneration {
    pub group: Arc<str>,
    pub generation: Generation,
    /// All members of the new generation. They replace the members that the group had before.
    pub members: Vec<(Arc<str>, Member)>,
}

/// An offset that a client wants to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewOffset {
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
}

/// Request to commit offsets of a group.
#[derive(Clone, Debug)]
pub struct Commit {
    pub group: Arc<str>,
    /// Member id and member epoch of the consumer that commits. `None` if the commit comes from outside the group,
    /// which must then have no members.
    pub member: Option<(Arc<str>, i32)>,
    pub offsets: Vec<(TopicPartition, NewOffset)>,
    /// Transaction that contains the offsets; `None` if they take effect at once.
    pub transaction: Option<Owner>,
}

/// A group's name and its committed offsets in a backup, each with whether a mirror's copier has stored it.
pub type RestoredGroup = (Arc<str>, Vec<(TopicPartition, NewOffset, bool)>);

/// Reply to a [`GroupCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupReply {
    /// The command was carried out.
    Done,
    /// The member has joined.
    Joined {
        epoch: i32,
        session_timeout_ms: i32,
        /// Id of the static member that the joining member has replaced, because both have the same instance id.
        displaced: Option<Arc<str>>,
    },
    /// Partitions whose offsets were refused, each with the error. All other offsets were accepted.
    Offsets(Vec<(TopicPartition, Error)>),
    /// The copied offsets were stored, except for those that were `refused`, and for a number that the group has `kept`.
    Copied { refused: Vec<(TopicPartition, Error)>, kept: usize },
    /// The command was carried out only in part. The caller must submit the same command again to continue.
    More,
    /// Expired consumer group data was removed. If `more` is set, the caller must submit the same command again to
    /// remove the rest.
    Expired { more: bool },
}

type Decided = (Vec<GroupLogRecord>, GroupReply);

/// Evaluates a consumer group command against the state in `table`. Returns the records to append to the log, and the
/// reply to the caller.
pub fn decide(table: &GroupTable, command: GroupCommand, now: Timestamp) -> Result<Decided, Error> {
    match command {
        GroupCommand::Join(wanted) => join(table, wanted, false, now),
        GroupCommand::JoinPolling(wanted) => join(table, wanted, true, now),
        GroupCommand::Report(report) => self::report(table, report, now),
        GroupCommand::Leave { group, member, keep_place } => leave(table, &group, &member, keep_place, now),
        GroupCommand::Remove { group, member } => leave(table, &group, &member, false, now),
        GroupCommand::Install(targets) => Ok(install(table, targets, now)),
        GroupCommand::StoreGeneration(finished) => generations::store(table, finished, now),
        GroupCommand::Convert(wanted) => conversion::convert(table, *wanted, now),
        GroupCommand::Revert(wanted) => conversion::revert(table, wanted, now),
        GroupCommand::JoinClassic(wanted) => mixed::join(table, *wanted, now),
        GroupCommand::EndClassicJoin(end) => Ok(mixed::end_join(table, &end, now)),
        GroupCommand::Commit(commit) => offsets::commit(table, commit, CommitRules::default(), now),
        GroupCommand::KafkaCommit { commit, is_admitted } => offsets::commit(
            table,
            commit,
            CommitRules { is_admitted, stores_negative: true, counts_characters: true },
            now,
        ),
        GroupCommand::DeleteOffsets { group, partitions } => offsets::delete_offsets(table, &group, &partitions),
        GroupCommand::EndPending { producer, epoch, number, commit } => {
            Ok(offsets::end_pending(table, producer, TransactionEnd { epoch, number }, commit, now))
        }
        GroupCommand::Reset { group, offsets, dry_run } => offsets::reset(table, &group, offsets, dry_run, now),
        GroupCommand::Restore(groups) => Ok(offsets::restore(table, groups, now)),
        GroupCommand::Copy { group, offsets, read_at, reversed } => {
            copy::copy(table, &group, offsets, read_at, &reversed, now)
        }
        GroupCommand::Delete { group } => offsets::delete(table, &group),
        GroupCommand::ForgetTopics(topics) => Ok(offsets::forget_topics(table, &topics)),
        GroupCommand::Expire { records_max, unread, kept, by } => {
            Ok(offsets::expire(table, records_max, &unread, &kept, now.min(by)))
        }
    }
}

/// Returns the error for a group that does not exist.
pub fn unknown_group(name: &str) -> Error {
    let what = format!("there is no group `{name}`: no consumer has joined it or committed offsets; check its name");
    Error::new(ErrorCode::UnknownGroup, what)
}

/// Returns the error for a member that never was in the group, or no longer is.
pub fn unknown_member(group: &str) -> Error {
    let what = format!(
        "this consumer is not a member of group `{group}`: it timed out, left, or never joined; give up its \
         partitions and join again with member epoch 0"
    );
    Error::new(ErrorCode::UnknownMember, what)
}

/// Returns the error for a member whose instance id another member has taken over.
pub fn fenced_instance() -> Error {
    let what = "another consumer has joined with the same instance id and replaced this one";
    Error::new(ErrorCode::FencedInstance, what)
}

/// Returns the `STALE_MEMBER_EPOCH` error for a request that carries the member epoch `asked` while the member's epoch
/// is `current`.
pub fn stale(asked: i32, current: i32) -> Error {
    let what =
        format!("member epoch {asked} is not the current one, {current}: apply the newest assignment, then try again");
    Error::new(ErrorCode::StaleMemberEpoch, what)
}

/// Fails if a client may not create the group `name`: this partition is full, or the group's space is.
fn check_new_group(table: &GroupTable, name: &str) -> Result<(), Error> {
    table.rules().overrides.spaces().check_new_group(name, table.groups().map(|(name, _)| name))?;
    check_group_limit(table)
}

/// Fails if this partition of `__consumer_offsets` already has the maximum number of groups.
fn check_group_limit(table: &GroupTable) -> Result<(), Error> {
    let groups_max = table.rules().groups_allowed();
    if table.group_count() < groups_max {
        return Ok(());
    }
    let what = format!(
        "this partition of `__consumer_offsets` holds {groups_max} groups, its limit; delete groups that are not \
         used, or raise group.groups_per_partition"
    );
    Err(Error::new(ErrorCode::GroupFull, what))
}

/// Returns the error for a client that asks for broker-side assignment in a classic group. The members of such a group
/// use Kafka's classic protocol and assign the partitions themselves.
pub fn is_classic(group: &str) -> Error {
    let what = format!(
        "the members of group `{group}` are Kafka clients that assign the partitions themselves; stop them first, or join \
         another group"
    );
    Error::new(ErrorCode::InvalidGroup, what)
}

/// Keeps the assignor `tasks` and Kafka's clients out of one group, because such members report no readiness.
fn check_tasks(group: &Group, wanted: &Join, polls: bool) -> Result<(), Error> {
    let (name, mut members) = (&wanted.group, group.members.values());
    if polls && members.any(|member| member.assignor == tasks::NAME) {
        let what = format!("group `{name}` uses the assignor `tasks`, which Kafka clients cannot; join another group");
        return Err(Error::new(ErrorCode::Unsupported, what));
    }
    if wanted.assignor == tasks::NAME && members.any(|member| member.polls() || member.is_classic()) {
        let what = format!(
            "group `{name}` has Kafka clients as members, which cannot use the assignor `tasks`; stop them first, or \
             join another group"
        );
        return Err(Error::new(ErrorCode::InvalidGroup, what));
    }
    Ok(())
}

fn join(table: &GroupTable, wanted: Join, polls: bool, now: Timestamp) -> Result<Decided, Error> {
    let base = table.group(&wanted.group);
    if base.is_some_and(Group::has_classic_members) {
        return Err(is_classic(&wanted.group));
    }
    base.map_or(Ok(()), |group| check_tasks(group, &wanted, polls))?;
    let known = base.and_then(|group| group.members.get(&wanted.member));
    if let Some(known) = known {
        return go_on(table, &wanted, known, polls, now);
    }
    let place = base.filter(|_| !wanted.instance.is_empty()).and_then(|group| group.instance(&wanted.instance));
    if wanted.epoch != 0 {
        // If another member has taken over the instance id, this one must not take it back.
        return Err(if place.is_some() { fenced_instance() } else { unknown_member(&wanted.group) });
    }
    let Some(group) = base else {
        check_new_group(table, &wanted.group)?;
        return begin(Draft::of(table, &wanted.group, now), wanted, polls);
    };
    if let Some(place) = place {
        // A replaced polling member would join again by itself, so the two would replace each other without end.
        if group.members.get(place).is_some_and(|before| before.polls() && !before.away) {
            let what = "another member has this instance id; stop it, or wait until its session has expired";
            return Err(Error::new(ErrorCode::FencedInstance, what));
        }
        return take_over(Draft::of(table, &wanted.group, now), &Arc::clone(place), wanted, polls);
    }
    check_room(table, &wanted.group, group.members.len())?;
    begin(Draft::of(table, &wanted.group, now), wanted, polls)
}

/// Fails if the group `name`, which has `members` members, has no room for another one.
fn check_room(table: &GroupTable, name: &str, members: usize) -> Result<(), Error> {
    let members_max = table.rules().members_allowed();
    if members < members_max {
        return Ok(());
    }
    let what =
        format!("group `{name}` has {members_max} members, its limit; run fewer consumers, or raise group.members");
    Err(Error::new(ErrorCode::GroupFull, what))
}

fn id_of_classic_member() -> Error {
    let what = "a member with Kafka's classic protocol has this member id; join with another one";
    Error::new(ErrorCode::InvalidRequest, what)
}

/// Adds the member that sent the join request `wanted` to a consumer group, and bumps the group epoch. The member
/// starts with that epoch as its member epoch. `draft` collects the changes to the group. `polls` is true if the member
/// gets its assignment by polling with heartbeats.
fn begin(mut draft: Draft<'_>, wanted: Join, polls: bool) -> Result<Decided, Error> {
    draft.grow_past_displaced();
    draft.grow();
    let epoch = draft.epoch();
    let session_timeout_ms = wanted.session_timeout_ms;
    let (name, member) = newcomer(wanted, epoch, polls);
    draft.put(&name, Some(member));
    draft.check_words()?;
    draft.elect();
    let reply = GroupReply::Joined { epoch, session_timeout_ms, displaced: None };
    Ok((draft.into_records(), reply))
}

/// Replaces a static group member by the sender of the join request `wanted`, which has the same instance id. The new
/// member inherits the old member's partitions.
///
/// `draft` collects the changes to the group. `place` is the old member's id. `polls` is true if the new member gets
/// its assignment by polling with heartbeats.
fn take_over(mut draft: Draft<'_>, place: &Arc<str>, wanted: Join, polls: bool) -> Result<Decided, Error> {
    let Some(before) = draft.member(place).cloned() else { return begin(draft, wanted, polls) };
    draft.put(place, None);
    let is_another = before.topics != wanted.subscription.topics
        || before.pattern != wanted.subscription.pattern
        || before.rack != wanted.rack
        || before.assignor != wanted.assignor
        || changes_pattern_matches(&before, &wanted);
    if is_another {
        draft.grow();
    }
    let epoch = (before.epoch + 1).max(draft.epoch());
    let session_timeout_ms = wanted.session_timeout_ms;
    let (name, member) = newcomer(wanted, epoch, polls);
    // The new member does not inherit the partitions in `revoking`. They become free when the old member is removed.
    let member = Member { target: before.target, owned: before.owned, changed_at: before.changed_at, ..member };
    draft.put(&name, Some(member));
    draft.check_words()?;
    draft.elect();
    draft.give();
    let epoch = draft.member(&name).map_or(epoch, |member| member.epoch);
    let reply = GroupReply::Joined { epoch, session_timeout_ms, displaced: Some(Arc::clone(place)) };
    Ok((draft.into_records(), reply))
}

/// Returns whether a member that subscribes by topic pattern rejoins with a different identity or host. Different ACLs
/// may then apply, which can change the topics that the pattern matches.
fn changes_pattern_matches(known: &Member, wanted: &Join) -> bool {
    let has_moved = wanted.identity.is_some() && known.host != wanted.host;
    !known.pattern.is_empty() && (known.identity != wanted.identity || has_moved)
}

/// Builds a group member without partitions from the join request `wanted`, and returns its id and state. `epoch` is
/// its member epoch. `polls` is true if the member gets its assignment by polling with heartbeats.
fn newcomer(wanted: Join, epoch: i32, polls: bool) -> (Arc<str>, Member) {
    let member = Member {
        instance: wanted.instance,
        client_id: wanted.client_id,
        host: wanted.host,
        identity: wanted.identity,
        rack: wanted.rack,
        topics: wanted.subscription.topics,
        pattern: wanted.subscription.pattern,
        assignor: wanted.assignor,
        session_timeout_ms: wanted.session_timeout_ms,
        rebalance_timeout_ms: wanted.rebalance_timeout_ms,
        epoch,
        given_at: polls.then(BTreeMap::new),
        ..Member::default()
    };
    (wanted.member, member)
}

/// Handles a join by an existing member that has reconnected or restarted. `known` is the member's stored state.
/// `polls` is true if the member gets its assignment by polling with heartbeats.
fn go_on(table: &GroupTable, wanted: &Join, known: &Member, polls: bool, now: Timestamp) -> Result<Decided, Error> {
    let Some(group) = table.group(&wanted.group) else { return Err(unknown_member(&wanted.group)) };
    if known.is_classic() {
        return Err(id_of_classic_member());
    }
    if known.instance != wanted.instance {
        let what = "a member cannot change its instance id; join with another member id";
        return Err(Error::new(ErrorCode::InvalidRequest, what));
    }
    if wanted.epoch > known.epoch || wanted.epoch < 0 {
        return Err(stale(wanted.epoch, known.epoch));
    }
    if !wanted.owned.iter().all(|tp| known.holds(*tp)) {
        let what = "the member claims partitions that it no longer owns; give up all partitions and join again with \
                    member epoch 0";
        return Err(Error::new(ErrorCode::StaleMemberEpoch, what));
    }
    let mut draft = Draft::of(table, &wanted.group, now);
    let mut member = Member {
        client_id: wanted.client_id.clone(),
        host: wanted.host.clone(),
        identity: wanted.identity.clone(),
        rack: wanted.rack.clone(),
        topics: wanted.subscription.topics.clone(),
        pattern: wanted.subscription.pattern.clone(),
        assignor: wanted.assignor.clone(),
        session_timeout_ms: wanted.session_timeout_ms,
        rebalance_timeout_ms: wanted.rebalance_timeout_ms,
        // A request with an older epoch does not list the partitions that the member has received since. The member may
        // process them by now, so `revoking` stays unchanged until the next report.
        revoking: match wanted.epoch == known.epoch || wanted.epoch == 0 {
            true => both(&known.revoking, &wanted.owned),
            false => known.revoking.clone(),
        },
        given_at: polls.then(BTreeMap::new),
        away: false,
        ..known.clone()
    };
    if wanted.epoch == 0 {
        // The member restarted under its old id. A higher epoch distinguishes its messages from those before the
        // restart.
        (member.previous_epoch, member.epoch) = (0, (known.epoch + 1).max(group.epoch));
    }
    let is_another = member.topics != known.topics
        || member.pattern != known.pattern
        || member.rack != known.rack
        || member.assignor != known.assignor
        || changes_pattern_matches(known, wanted);
    if is_another {
        draft.grow();
    }
    if member != *known {
        draft.put(&wanted.member, Some(member));
        draft.check_words()?;
        draft.elect();
        draft.give();
    }
    let epoch = draft.member(&wanted.member).map_or(known.epoch, |member| member.epoch);
    let reply = GroupReply::Joined { epoch, session_timeout_ms: wanted.session_timeout_ms, displaced: None };
    Ok((draft.into_records(), reply))
}

fn find<'a>(table: &'a GroupTable, group: &str, member: &str) -> Result<(&'a Group, &'a Member), Error> {
    let known = table.group(group).filter(|known| known.classic.is_none());
    let known = known.and_then(|known| Some((known, &**known.members.get(member)?)));
    known.ok_or_else(|| unknown_member(group))
}

fn report(table: &GroupTable, report: Report, now: Timestamp) -> Result<Decided, Error> {
    let (_, known) = find(table, &report.group, &report.member)?;
    if report.epoch > known.epoch {
        return Err(stale(report.epoch, known.epoch));
    }
    let mut member = known.clone();
    if let Some(owned) = &report.owned
        && report.epoch == known.epoch
    {
        member.revoking = both(&known.revoking, owned);
    }
    let mut draft = Draft::of(table, &report.group, now);
    if let Some(subscription) = report.subscription {
        let Subscription { topics, pattern } = subscription;
        if topics != known.topics || pattern != known.pattern {
            (member.topics, member.pattern) = (topics, pattern);
            draft.grow();
        }
    }
    if member != *known {
        draft.put(&report.member, Some(member));
        draft.check_words()?;
        draft.give();
    }
    Ok((draft.into_records(), GroupReply::Done))
}

fn leave(
    table: &GroupTable,
    group: &Arc<str>,
    member: &Arc<str>,
    keep_place: bool,
    now: Timestamp,
) -> Result<Decided, Error> {
    let (_, known) = find(table, group, member)?;
    let mut draft = Draft::of(table, group, now);
    if keep_place && !known.instance.is_empty() && !known.is_classic() {
        // The member has stopped, so it no longer processes the partitions that it had to give up.
        draft.put(member, Some(Member { away: true, revoking: Vec::new(), ..known.clone() }));
    } else {
        draft.put(member, None);
        draft.grow_past(known.epoch);
        draft.grow();
        draft.elect();
    }
    draft.give();
    Ok((draft.into_records(), GroupReply::Done))
}

/// Stores the partitions that each member should own. Does nothing if the group has changed since this assignment was
/// computed; the caller then computes it again.
fn install(table: &GroupTable, install: Install, now: Timestamp) -> Decided {
    let nothing = (Vec::new(), GroupReply::Done);
    let is_current = |group: &&Group| group.epoch == install.epoch && group.classic.is_none();
    let Some(group) = table.group(&install.group).filter(is_current) else { return nothing };
    let known = install.targets.iter().filter(|(id, _)| group.members.contains_key(id)).count();
    if known != group.members.len() || known != install.targets.len() {
        return nothing;
    }
    let changed: Vec<(Arc<str>, Member)> = install
        .targets
        .into_iter()
        .filter_map(|(id, target)| {
            let known = group.members.get(&id).filter(|known| known.target != target)?;
            let taken = minus(&known.owned, &target);
            let mut member = Member { owned: both(&known.owned, &target), target, ..Member::clone(known) };
            // A static member that is away processes no partitions, so it has nothing to give up.
            if !member.away {
                member.revoking.extend(taken);
                member.revoking.sort_unstable();
            }
            Some((id, member))
        })
        .collect();
    let mut draft = Draft::of(table, &install.group, now);
    if !changed.is_empty() && group.assigned_epoch == group.epoch {
        // The group epoch had its targets already, so these differ because topics or readiness have changed.
        draft.grow();
    }
    draft.assigned();
    for (id, member) in changed {
        draft.put(&id, Some(member));
    }
    draft.give();
    (draft.into_records(), GroupReply::Done)
}

/// Returns the assignor that most members request. In a tie, the group's current assignor wins, then the first by name.
/// Returns `None` if no member requests one.
fn elected<'a>(members: impl Iterator<Item = &'a Member>, current: &str) -> Option<&'static str> {
    let names = Assignor::ALL.map(Assignor::name).into_iter().chain([tasks::NAME]);
    let mut votes: Vec<(&str, usize)> = names.map(|name| (name, 0)).collect();
    for member in members {
        if let Some((_, count)) = votes.iter_mut().find(|(name, _)| *name == member.assignor) {
            *count += 1;
        }
    }
    let best = votes.into_iter().filter(|(_, count)| *count > 0);
    best.max_by_key(|(name, count)| (*count, *name == current, std::cmp::Reverse(*name))).map(|(name, _)| name)
}

/// Returns the partitions that are in both lists. `a` must be sorted.
fn both(a: &[TopicPartition], b: &[TopicPartition]) -> Vec<TopicPartition> {
    if b.is_sorted() {
        return a.iter().filter(|tp| b.binary_search(tp).is_ok()).copied().collect();
    }
    let mut b = b.to_vec();
    b.sort_unstable();
    both(a, &b)
}

/// Returns the partitions in `a` that are not in `b`. Both must be sorted.
fn minus(a: &[TopicPartition], b: &[TopicPartition]) -> Vec<TopicPartition> {
    a.iter().filter(|tp| b.binary_search(tp).is_err()).copied().collect()
}
