//! Builder that configures a consumer and joins it to a consumer group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_protocol::pb;
use flowstone_protocol::pb::CoordinatorKind;
use futures::future::BoxFuture;

use super::consumer::GroupConsumer;
use super::leases::{self, LeaseHolder};
use super::leaving;
use super::membership::Membership;
use super::session::Session;
use super::shared::SharedMember;
use crate::cluster::Cluster;
use crate::cluster::coordinator::Coordinator;
use crate::consumer::{Consumer, ConsumerBuilder, Isolation, OnOutOfRange, StartAt};
use crate::error::{Error, ErrorCode, Result};
use crate::retry::FOREVER;

/// How a consumer group assigns partitions to its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Assignor {
    /// Behaves the same as `Sticky`: moves as few partitions as possible. Members keep reading the partitions that do
    /// not move.
    #[default]
    Cooperative,
    /// Distributes partitions as evenly as possible, and keeps existing assignments where it can.
    Sticky,
    /// Assigns ranges of neighbouring partitions, for each topic separately.
    Range,
    /// Assigns partitions one by one, to each member in turn.
    RoundRobin,
    /// Gives the partitions of one number, of all topics, to one member: they are a *task*. A task moves only to a
    /// member that has its state. For [`GroupBuilder::join_for_leases`].
    Tasks,
}

impl Assignor {
    /// Returns the assignor's name in the protocol.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cooperative => "cooperative",
            Self::Sticky => "sticky",
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::Tasks => "tasks",
        }
    }
}

/// Settings of a consumer group's member; made by [`Client::group`](crate::Client::group).
#[derive(Clone, Debug)]
#[must_use = "the consumer does not join its group before join()"]
pub struct GroupBuilder {
    cluster: Arc<Cluster>,
    group: String,
    client_id: String,
    topics: Vec<String>,
    pattern: String,
    start_at: StartAt,
    instance_id: String,
    assignor: Option<Assignor>,
    session_timeout: Option<Duration>,
    rebalance_timeout: Option<Duration>,
    commit_every: Option<Duration>,
    rack: String,
    standbys: u16,
    readiness: Option<pb::Readiness>,
    consumer: ConsumerBuilder,
}

/// Default time between two automatic commits.
const COMMIT_EVERY: Duration = Duration::from_secs(1);

impl GroupBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>, group: String, client_id: String) -> Self {
        let consumer = ConsumerBuilder::new(cluster.clone());
        Self {
            rack: cluster.settings().rack.to_string(),
            cluster,
            group,
            client_id,
            topics: Vec::new(),
            pattern: String::new(),
            start_at: StartAt::default(),
            instance_id: String::new(),
            assignor: None,
            session_timeout: None,
            rebalance_timeout: None,
            commit_every: Some(COMMIT_EVERY),
            standbys: 0,
            readiness: None,
            consumer,
        }
    }

    /// Sets the client id that the group shows for this member, so that members with different ids can share a client.
    /// It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn client_id(mut self, client_id: impl Into<String>) -> Self {
        self.client_id = client_id.into();
        self
    }

    /// Adds a topic to read, as [`topics`](Self::topics) does.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topics.push(topic.into());
        self
    }

    /// Adds topics to read. Topics that do not exist yet are read after their creation.
    pub fn topics(mut self, topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Adds every topic whose whole name matches this regular expression, including topics that are created later.
    pub fn pattern(mut self, pattern: impl Into<String>) -> Self {
        self.pattern = pattern.into();
        self
    }

    /// Sets where reading starts in partitions without a committed offset; [`StartAt::Earliest`] by default.
    pub fn start_at(mut self, start_at: StartAt) -> Self {
        self.start_at = start_at;
        self
    }

    /// Sets a name that stays the same across restarts, which makes this a static member. A member that restarts with
    /// the same name within the session timeout gets its partitions back without a rebalance.
    pub fn instance_id(mut self, instance_id: impl Into<String>) -> Self {
        self.instance_id = instance_id.into();
        self
    }

    /// Sets the partition assignment strategy. If not set, the group keeps its current strategy.
    pub fn assignor(mut self, assignor: Assignor) -> Self {
        self.assignor = Some(assignor);
        self
    }

    /// Sets the time without heartbeats after which the group removes this member. If not set, the broker's default
    /// applies. A separate task sends the heartbeats, so they continue while records are processed slowly. They stop if
    /// the whole process hangs.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.session_timeout = Some(timeout);
        self
    }

    /// Sets how long this member may take to release revoked partitions during a rebalance. If not set, the broker's
    /// default applies.
    pub fn rebalance_timeout(mut self, timeout: Duration) -> Self {
        self.rebalance_timeout = Some(timeout);
        self
    }

    /// Sets how often the consumer commits the offsets of processed records; every second by default. A record counts
    /// as processed once the application asks for more records. Delivery is at least once: after a crash, unprocessed
    /// records are read again, and none is skipped.
    pub fn commit_every(mut self, interval: Duration) -> Self {
        self.commit_every = Some(interval.min(FOREVER));
        self
    }

    /// Turns automatic commits off. Offsets are then committed only by [`GroupConsumer::commit`], its variants, and
    /// transactions.
    pub fn commit_manually(mut self) -> Self {
        self.commit_every = None;
        self
    }

    /// Sets the transaction isolation level; [`Isolation::ReadCommitted`] by default.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.consumer = self.consumer.isolation(isolation);
        self
    }

    /// Sets the rack in which this program runs: see [`ConsumerBuilder::rack`]. The group prefers to assign partitions
    /// that have a replica in this rack.
    pub fn rack(mut self, rack: impl AsRef<str>) -> Self {
        rack.as_ref().clone_into(&mut self.rack);
        self.consumer = self.consumer.rack(rack);
        self
    }

    /// Sets whether the leader checks the positions of a member with a rack: see [`ConsumerBuilder::leader_checks`].
    pub fn leader_checks(mut self, leader_checks: bool) -> Self {
        self.consumer = self.consumer.leader_checks(leader_checks);
        self
    }

    /// Sets how many bytes a broker may send before the program reads them: see [`ConsumerBuilder::prefetch_bytes`].
    pub fn prefetch_bytes(mut self, bytes: usize) -> Self {
        self.consumer = self.consumer.prefetch_bytes(bytes);
        self
    }

    /// Sets what to do when the consumer's offset is out of range: see [`ConsumerBuilder::on_out_of_range`].
    pub fn on_out_of_range(mut self, policy: OnOutOfRange) -> Self {
        self.consumer = self.consumer.on_out_of_range(policy);
        self
    }

    /// Sets how many members besides its owner keep a copy of each task's state; none by default. Only for
    /// [`Assignor::Tasks`].
    pub fn standbys(mut self, count: u16) -> Self {
        self.standbys = count;
        self
    }

    /// Sets the state that this member has when it joins: see [`LeaseHolder::report`].
    pub fn readiness(mut self, tasks: impl IntoIterator<Item = (i32, u64)>) -> Self {
        self.readiness = Some(leases::readiness(tasks));
        self
    }

    /// Joins the group as a member that gets partitions, but reads none by itself and commits nothing by itself.
    ///
    /// # Errors
    /// As [`join`](Self::join).
    pub async fn join_for_leases(self) -> Result<LeaseHolder> {
        self.commit_manually().join_boxed().await.map(LeaseHolder::new)
    }

    /// Joins the group. Returns once the coordinator has accepted this member; partitions are assigned later.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for invalid settings; `INVALID_GROUP`, `INVALID_PATTERN`, `GROUP_FULL`; `TIMED_OUT` if no
    /// broker answers.
    pub async fn join(self) -> Result<GroupConsumer> {
        self.join_boxed().await
    }

    #[inline(never)]
    fn join_boxed(self) -> BoxFuture<'static, Result<GroupConsumer>> {
        Box::pin(async move {
            let invalid = |message: &str| Err(Error::new(ErrorCode::InvalidRequest, message));
            if self.topics.is_empty() && self.pattern.is_empty() {
                return invalid("a group's member needs topics or a pattern to subscribe to");
            }
            if self.commit_every.is_some_and(|every| every.is_zero()) {
                return invalid("the time between two commits must be longer than zero");
            }
            if matches!(self.start_at, StartAt::Offset(offset) if offset < 0) {
                return invalid("an offset to start at cannot be negative");
            }
            let millis = |timeout: Option<Duration>| match timeout {
                None => Ok(0),
                Some(timeout) => i32::try_from(timeout.as_millis())
                    .ok()
                    .filter(|millis| *millis > 0)
                    .ok_or_else(|| Error::new(ErrorCode::InvalidRequest, "a group's timeouts must be 1 ms to 24 days")),
            };
            let join = pb::JoinGroup {
                group: self.group.clone(),
                member_id: random_id(),
                member_epoch: 0,
                instance_id: self.instance_id.clone(),
                client_id: self.client_id,
                rack: self.rack,
                topics: self.topics,
                topic_pattern: self.pattern,
                assignor: self.assignor.map(Assignor::as_str).unwrap_or_default().to_owned(),
                session_timeout_ms: millis(self.session_timeout)?,
                rebalance_timeout_ms: millis(self.rebalance_timeout)?,
                owned: Vec::new(),
                standbys: self.standbys.into(),
                readiness: self.readiness,
            };
            let isolation = self.consumer.isolation;
            let consumer = Consumer::of_group(self.consumer)?;
            let (membership, failures) =
                (Membership::new(join, Instant::now()), self.cluster.failed_transactions.clone());
            let shared = SharedMember::new(membership, self.commit_every.is_some(), failures);
            let coordinator = Arc::new(Coordinator::new(self.cluster.clone(), CoordinatorKind::Group, self.group));
            let session = Session {
                shared: shared.clone(),
                coordinator: coordinator.clone(),
                start_at: self.start_at,
                isolation,
                commit_every: self.commit_every,
            };
            tokio::spawn(leaving::run(session));
            let mut joined = GroupConsumer::new(shared, coordinator, consumer);
            let timeout = self.cluster.request_timeout();
            match tokio::time::timeout(timeout, std::future::poll_fn(|context| joined.poll_joined(context))).await {
                Ok(Ok(())) => Ok(joined),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(Error::unreachable(format!(
                    "the group's coordinator did not accept this member within {timeout:?}; is the cluster healthy?"
                ))),
            }
        })
    }
}

/// Returns a random id in the format of a UUID.
fn random_id() -> String {
    let bits = rand::random::<u128>();
    format!(
        "{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        bits >> 96,
        (bits >> 80) & 0xffff,
        (bits >> 68) & 0xfff,
        0x8000 | (bits >> 52) & 0x3fff,
        bits & 0xffff_ffff_ffff
    )
}
