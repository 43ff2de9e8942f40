//! Handles the calls of group members: join, heartbeat, get the assignment, commit offsets and leave.
//!
//! [`join`] returns a [`Membership`], whose methods are the other calls. The member's [`MemberSession`] signals new
//! assignments and records why the session ended.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_coordination::groups::assignment::Assignor;
use flowstone_coordination::groups::commands::{
    Commit, GroupCommand, GroupReply, Join, NewOffset, Report, Subscription, fenced_instance, unknown_member,
};
use flowstone_coordination::groups::identity::Identity;
use flowstone_coordination::groups::pattern::{Alphabet, compile, compile_re2};
use flowstone_coordination::groups::tasks::{self, Readiness, TaskReport};
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{Error, ErrorCode, Offset, TopicName, TopicPartition};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::offsets::{Checked, Refused, checked, with_topics};
use super::{check_no_queue, coordinated, decided, led_groups, odd_answer, well_named};
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::submit_owned;
use crate::groups::led::LedGroups;
use crate::groups::sessions::MemberSession;
use crate::named_partitions::{NamedPartitions, by_topic};
use crate::names::repeated;
use crate::node::Node;

/// Maximum length of a member's id, instance id, client id and rack, in bytes.
pub const NAME_BYTES_MAX: usize = 249;
/// Maximum rebalance timeout, that is, the time that a member may take to give up partitions.
pub const REBALANCE_TIMEOUT_MAX: Duration = Duration::from_secs(86_400);
/// Minimum number of heartbeats that a member sends within one session timeout.
const HEARTBEATS_PER_SESSION: u32 = 3;

/// A member of a consumer group that this broker coordinates.
#[derive(Debug)]
pub struct Membership {
    pub(super) led: Arc<LedGroups>,
    pub(super) group: Arc<str>,
    pub id: Arc<str>,
    pub session: Arc<MemberSession>,
    /// Whether the member uses Kafka's `ConsumerGroupHeartbeat`.
    pub(super) polls: bool,
}

/// Result of [`join`]: the group member, with its epoch, session timeout and heartbeat interval.
#[derive(Debug)]
pub struct Joined {
    pub member: Membership,
    pub epoch: i32,
    pub session_timeout_ms: i32,
    pub heartbeat_interval: Duration,
}

/// Partitions that are assigned to a group member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub member_epoch: i32,
    pub group_epoch: i32,
    pub partitions: Vec<NamedPartitions>,
    /// Partitions that will be assigned to this member once their current owners have released them.
    pub pending: Vec<NamedPartitions>,
    /// With the assignor `tasks`: tasks of other members, whose state this member should copy.
    pub standby_tasks: Vec<i32>,
    /// Offset in `__consumer_offsets` of the latest change to this member.
    pub changed_at: Offset,
    /// Whether the assignment lists all of the member's partitions. Clients need topic names, so partitions are omitted
    /// while this broker does not know their topic's name. That happens for new and deleted topics.
    pub is_whole: bool,
}

/// Adds a member to its consumer group, or resumes its membership, and ends the member's previous session. Timeouts of
/// 0 in the request stand for the broker's defaults. `host` in the request is replaced by the caller's address.
///
/// # Errors
/// The reason why the request is invalid or was refused; `NOT_COORDINATOR` if another broker coordinates the group.
pub async fn join(node: &Arc<Node>, caller: &Caller, join: Join, report: TaskReport) -> Result<Joined, Error> {
    let joined = join_with(node, caller, join, false).await?;
    joined.member.report(|known| *known = report);
    Ok(joined)
}

/// Adds a member to its group and starts its session. `polls` is true if the member uses Kafka's
/// `ConsumerGroupHeartbeat` instead of a gRPC stream.
pub(super) async fn join_with(node: &Arc<Node>, caller: &Caller, join: Join, polls: bool) -> Result<Joined, Error> {
    let join = checked_join(node, caller, join, polls)?;
    let (_, partition) = coordinated(node, caller, Operation::Read, &join.group)?;
    check_subscription(caller, &join.subscription)?;
    check_no_queue(node, &partition, &join.group).await?;
    let led = led_groups(node, partition.tp)?;
    let (group, id) = (Arc::clone(&join.group), Arc::clone(&join.member));
    let reply = led.admit(node, join, polls).await?;
    let PartitionReply::Groups(GroupReply::Joined { epoch, session_timeout_ms, displaced }) = reply else {
        return Err(odd_answer());
    };
    if let Some(displaced) = displaced {
        led.remove_member(&group, &displaced, fenced_instance());
    }
    let session = led.begin_session(&group, &id)?;
    let session_timeout = Duration::from_millis(u64::try_from(session_timeout_ms).unwrap_or_default());
    let heartbeat_interval = heartbeat_interval(node, session_timeout);
    Ok(Joined { member: Membership { led, group, id, session, polls }, epoch, session_timeout_ms, heartbeat_interval })
}

/// Checks that `caller` may describe every topic in `subscription`. Otherwise the member's assignment would reveal
/// partitions of topics that the caller may not see.
fn check_subscription(caller: &Caller, subscription: &Subscription) -> Result<(), Error> {
    subscription.topics.iter().try_for_each(|topic| caller.check(Operation::Describe, Resource::Topic(topic)))
}

/// Returns the interval at which a member with this session timeout has to send heartbeats.
pub(super) fn heartbeat_interval(node: &Node, session_timeout: Duration) -> Duration {
    node.config.group.heartbeat_interval.min(session_timeout / HEARTBEATS_PER_SESSION)
}

impl Membership {
    /// Checks that `caller` still has the permission to read the consumer group, which every member needs.
    pub fn check_permission(&self, caller: &Caller) -> Result<(), Error> {
        caller.check(Operation::Read, Resource::Group(&self.group))
    }

    /// Records that the member has sent a message, so that it counts as alive.
    pub fn note_message(&self) {
        self.led.note_message(&self.group, &self.id);
    }

    /// Records that the client has disconnected. The member stays in the group until its session timeout expires.
    pub fn disconnect(&self) {
        self.led.end_stream(&self.group, &self.id, &self.session);
    }

    /// Replaces the member's readiness: the state that it has of each task.
    pub fn set_readiness(&self, readiness: Readiness) {
        self.report(|known| known.readiness = readiness);
    }

    fn report(&self, change: impl FnOnce(&mut TaskReport)) {
        self.led.report((Arc::clone(&self.group), Arc::clone(&self.id)), &self.session, change);
    }

    /// Handles a member's heartbeat, which may report the partitions that the member owns and a changed subscription.
    /// `epoch` is the last member epoch that the member has applied. Returns the current member epoch.
    ///
    /// # Errors
    /// Fails if the new subscription is invalid or not permitted, or if the member is no longer in the group.
    pub async fn heartbeat(
        &self,
        node: &Node,
        caller: &Caller,
        epoch: i32,
        owned: Option<Vec<TopicPartition>>,
        subscription: Option<Subscription>,
    ) -> Result<i32, Error> {
        let subscription = subscription.map(|asked| checked_subscription(asked, self.polls)).transpose()?;
        subscription.iter().try_for_each(|subscription| check_subscription(caller, subscription))?;
        if owned.is_some() || subscription.is_some() {
            let report = Report {
                group: Arc::clone(&self.group),
                member: Arc::clone(&self.id),
                epoch,
                owned: owned.map(sorted),
                subscription,
            };
            let reported = decided(node, &self.led.partition, GroupCommand::Report(report)).await;
            reported.map_err(|error| match error.code {
                ErrorCode::UnknownMember => self.no_member(),
                _ => error,
            })?;
        }
        let epoch = self.led.view.with(|table| {
            let member = table.group(&self.group).and_then(|group| group.members.get(&self.id));
            member.map(|member| member.epoch)
        });
        epoch.ok_or_else(|| self.no_member())
    }

    /// Returns the group member's current assignment, or `None` if it has not changed since the log offset `seen`. The
    /// caller takes `seen` from the field `changed_at` of the assignment that it already has.
    ///
    /// With the assignor `tasks`, also returns `None` until the member's first report is evaluated. Otherwise a new
    /// coordinator would tell every member to stop copying.
    ///
    /// # Errors
    /// Fails if the member is no longer in the group. The error says why.
    pub fn assignment(&self, node: &Node, seen: Option<Offset>) -> Result<Option<Assignment>, Error> {
        if let Some(why) = self.session.ended() {
            return Err(why.clone());
        }
        let has_new_copies = self.session.has_new_copies.swap(false, Ordering::Acquire);
        // Read before the group: copies are set after their assignment is stored, and must not meet an older one.
        let copies = self.led.copies(&self.group, &self.id);
        let looked = self.led.view.with(|table| {
            let group = table.group(&self.group)?;
            let member = group.members.get(&self.id)?;
            if Some(member.changed_at) == seen && !has_new_copies {
                return Some(None);
            }
            let standby_tasks = match &copies {
                _ if !group.has_tasks() => Vec::new(),
                Some(copies) => copies.standby_tasks(member),
                None => return Some(None),
            };
            let pending: Vec<TopicPartition> =
                member.target.iter().filter(|tp| member.owned.binary_search(tp).is_err()).copied().collect();
            Some(Some((member.changed_at, member.epoch, group.epoch, member.owned.clone(), pending, standby_tasks)))
        });
        let looked = looked.ok_or_else(|| self.no_member())?;
        let Some((changed_at, member_epoch, group_epoch, owned, pending, standby_tasks)) = looked else {
            return Ok(None);
        };
        let mut is_whole = true;
        let mut known = |partitions: Vec<TopicPartition>| {
            let mut topics = by_topic(node, partitions);
            let count = topics.len();
            topics.retain(|topic| !topic.name.is_empty());
            is_whole &= topics.len() == count;
            topics
        };
        let (partitions, pending) = (known(owned), known(pending));
        Ok(Some(Assignment { member_epoch, group_epoch, partitions, pending, standby_tasks, changed_at, is_whole }))
    }

    /// Submits an offset commit for this member, whose member epoch is `epoch`. Commits take effect in the order in
    /// which this function is called. The returned future completes when the offsets are committed, and yields the
    /// partitions whose offsets were refused.
    ///
    /// # Errors
    /// The future fails if no offset was committed.
    pub async fn commit(
        &self,
        node: &Arc<Node>,
        caller: &Caller,
        epoch: i32,
        offsets: Vec<(TopicPartition, NewOffset)>,
    ) -> BoxFuture<'static, Result<Refused, Error>> {
        let Checked { offsets, mut refused } = checked(node, caller, offsets).await;
        let count = offsets.len();
        let command = GroupCommand::Commit(Commit {
            group: Arc::clone(&self.group),
            member: Some((Arc::clone(&self.id), epoch)),
            offsets,
            transaction: None,
        });
        // Submitted here and not in the returned future, so that commits keep their order.
        let decided = submit_owned(
            Arc::clone(node),
            InternalTopic::Groups,
            Arc::clone(&self.led.partition),
            PartitionCommand::Groups(command),
        );
        let node = Arc::clone(node);
        async move {
            let PartitionReply::Groups(GroupReply::Offsets(not_taken)) = decided.await? else {
                return Err(odd_answer());
            };
            node.metrics.group_commits.inc_by((count - not_taken.len()) as u64);
            refused.extend(with_topics(&node, not_taken));
            Ok(refused)
        }
        .boxed()
    }

    /// Removes the member from its consumer group. If `keep_place` is set, the partitions of a static member stay
    /// reserved for it until it rejoins.
    pub async fn leave(&self, node: &Node, keep_place: bool) -> Result<(), Error> {
        let (group, member) = (Arc::clone(&self.group), Arc::clone(&self.id));
        let command = GroupCommand::Leave { group, member, keep_place };
        decided(node, &self.led.partition, command).await.map(|_| ())
    }

    /// Returns what to tell the member with this instance id, whose session ends because of `error`.
    ///
    /// The session may find its member gone before the join that has replaced it gives the reason. After
    /// `UNKNOWN_MEMBER` the client would join again, and replace its successor.
    pub fn reason_for_end(&self, instance: &str, error: Error) -> Error {
        let holder = self.led.view.with(|table| table.group(&self.group)?.instance(instance).cloned());
        let is_replaced = holder.is_some_and(|holder| holder != self.id);
        if is_replaced && error.code == ErrorCode::UnknownMember { fenced_instance() } else { error }
    }

    /// Returns the error for a member that is no longer in the group: the coordinator's reason for removing it if there
    /// is one, or else `UNKNOWN_MEMBER`.
    pub(super) fn no_member(&self) -> Error {
        self.session.removed_for().unwrap_or_else(|| unknown_member(&self.group))
    }
}

fn sorted(mut partitions: Vec<TopicPartition>) -> Vec<TopicPartition> {
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

/// Returns the caller's principals and kind of connection. They are stored with its group membership, to check later
/// which topics the member may read.
///
/// Returns `None` if the caller is a broker, or if the result would equal the default for members,
/// `Identity::anonymous`.
fn stored_identity(caller: &Caller) -> Option<Arc<Identity>> {
    let ForwardedClient { principals, is_exposed, is_local, .. } = caller.to_forwarded()?;
    let identity = Identity { principals, is_exposed, is_local };
    (identity != Identity::anonymous()).then(|| Arc::new(identity))
}

fn checked_subscription(asked: Subscription, polls: bool) -> Result<Subscription, Error> {
    let Subscription { mut topics, pattern } = asked;
    if let Some(name) = topics.iter().find(|name| TopicName::new(name.as_str()).is_err()) {
        let what = format!("`{}` is not a valid topic name; check the subscription", repeated(name).escape_debug());
        return Err(Error::new(ErrorCode::InvalidTopicName, what));
    }
    match &*pattern {
        "" => {}
        // Kafka's clients use the syntax of RE2/J.
        pattern if polls => drop(compile_re2(pattern, Alphabet::Ascii)?),
        pattern => drop(compile(pattern)?),
    }
    topics.sort_unstable();
    topics.dedup();
    Ok(Subscription { topics, pattern })
}

/// Checks a request to join a group, and replaces timeouts of 0 by the broker's defaults.
fn checked_join(node: &Node, caller: &Caller, join: Join, polls: bool) -> Result<Join, Error> {
    let invalid = |what: String| Err(Error::new(ErrorCode::InvalidRequest, what));
    let group = well_named(&join.group)?;
    if join.member.is_empty() {
        return invalid(
            "the member id is empty; generate a random UUID and keep it for the consumer's lifetime".into(),
        );
    }
    let names = [
        ("member id", &*join.member),
        ("instance id", &join.instance),
        ("client id", &join.client_id),
        ("rack", &join.rack),
    ];
    for (what, name) in names {
        if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
            return invalid(format!(
                "the {what} is longer than {NAME_BYTES_MAX} bytes or contains a control character; choose another one"
            ));
        }
    }
    if join.assignor != tasks::NAME && !join.assignor.is_empty() && Assignor::named(&join.assignor).is_none() {
        return invalid(format!(
            "there is no assignor `{}`; choose range, roundrobin, sticky, cooperative or tasks",
            repeated(&join.assignor).escape_debug()
        ));
    }
    let rules = &node.config.group;
    let session_timeout = match u64::try_from(join.session_timeout_ms) {
        Ok(0) => rules.session_timeout,
        Ok(ms) => Duration::from_millis(ms),
        Err(_) => Duration::ZERO,
    };
    if !(rules.session_timeout_min..=rules.session_timeout_max).contains(&session_timeout) {
        return invalid(format!(
            "a session timeout of {} ms is not within {:?} and {:?} (group.session_timeout_min, \
             group.session_timeout_max); choose another one, or 0 for the broker's default",
            join.session_timeout_ms, rules.session_timeout_min, rules.session_timeout_max
        ));
    }
    let rebalance_timeout = match u64::try_from(join.rebalance_timeout_ms) {
        Ok(0) => rules.rebalance_timeout,
        Ok(ms) if Duration::from_millis(ms) <= REBALANCE_TIMEOUT_MAX => Duration::from_millis(ms),
        _ => {
            return invalid(format!(
                "a rebalance timeout of {} ms is not within 1 and {} ms; choose another one, or 0 for the broker's \
                 default",
                join.rebalance_timeout_ms,
                REBALANCE_TIMEOUT_MAX.as_millis()
            ));
        }
    };
    let ms = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
    Ok(Join {
        group,
        host: caller.address().map(|address| address.ip().to_string()).unwrap_or_default(),
        identity: stored_identity(caller),
        subscription: checked_subscription(join.subscription, polls)?,
        session_timeout_ms: ms(session_timeout),
        rebalance_timeout_ms: ms(rebalance_timeout),
        owned: sorted(join.owned),
        ..join
    })
}
