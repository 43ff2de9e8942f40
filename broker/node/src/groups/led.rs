//! Consumer groups that this broker coordinates.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::groups::liveness::MemberLiveness;
use flowstone_coordination::groups::state::GroupTable;
use flowstone_protocol::{Error, Term, TopicPartition};
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use super::classic::ClassicGroups;
use super::polled::Polled;
use super::sessions::{LiveMember, LiveMembers, MemberSession};
use super::shown_lag::ShownLag;
use crate::partitions::open::OpenPartition;

/// Maximum time that a join waits for the member's first assignment. Without this wait, the member would get its
/// partitions only a whole heartbeat interval later.
const FIRST_MAX: Duration = Duration::from_millis(500);

/// Consumer groups in one partition of `__consumer_offsets` that this broker leads.
#[derive(Debug)]
pub struct LedGroups {
    pub partition: Arc<OpenPartition>,
    /// Raft term in which this broker leads the `__consumer_offsets` partition that stores these consumer groups.
    pub(super) term: Term,
    pub view: Published<GroupTable>,
    pub(super) members: LiveMembers,
    /// The consumer groups that use Kafka's classic protocol, in which the members assign the partitions themselves.
    /// Members of these groups are tracked here, not in the sibling field `members`.
    pub(super) classic: ClassicGroups,
}

impl LedGroups {
    /// Starts a new session for a group member, and ends the member's previous session.
    ///
    /// # Errors
    /// `NOT_COORDINATOR` if this broker no longer leads the group's partition of `__consumer_offsets`.
    pub(crate) fn begin_session(&self, group: &Arc<str>, member: &Arc<str>) -> Result<Arc<MemberSession>, Error> {
        self.members.begin_session(group, member)
    }

    /// Records that the coordinator has received a message from the member, so that the member counts as alive.
    pub fn note_message(&self, group: &Arc<str>, member: &Arc<str>) {
        if let Some(live) = self.members.lock().get_mut(&(Arc::clone(group), Arc::clone(member))) {
            live.liveness.note_message(Instant::now());
        }
    }

    /// Lets `change` update the timeouts of a member that the committed state has, even if the driver has not seen it yet.
    pub(super) fn track(&self, group: &Arc<str>, member: &Arc<str>, change: impl FnOnce(&mut MemberLiveness)) {
        let (mut members, who) = (self.members.lock(), (Arc::clone(group), Arc::clone(member)));
        change(&mut members.entry(who).or_insert_with(|| LiveMember::new(Instant::now())).liveness);
    }

    /// Waits briefly until the targets of the group's members are up to date.
    pub(super) async fn assigned_soon(&self, group: &str) {
        let mut changes = self.view.changes();
        let assigned = async {
            loop {
                changes.borrow_and_update();
                let is_due = self
                    .view
                    .with(|table| table.group(group).is_some_and(|it| it.has_assigned_members() && !it.is_assigned()));
                if !is_due || changes.changed().await.is_err() {
                    return;
                }
            }
        };
        drop(tokio::time::timeout(FIRST_MAX, assigned).await);
    }

    /// Lets the closure `change` modify a group member's in-memory state for Kafka's `ConsumerGroupHeartbeat` API. This
    /// state holds the partitions that the coordinator has sent to the member, and the partitions that the member has
    /// reported.
    pub(super) fn polled<R>(&self, group: &Arc<str>, member: &Arc<str>, change: impl FnOnce(&mut Polled) -> R) -> R {
        match self.members.lock().get_mut(&(Arc::clone(group), Arc::clone(member))) {
            Some(live) => change(&mut live.polled),
            None => change(&mut Polled::default()),
        }
    }

    /// Records that a consumer group member's stream to the coordinator has closed. The member stays in the group until
    /// its session timeout expires.
    pub(crate) fn end_stream(&self, group: &Arc<str>, member: &Arc<str>, session: &Arc<MemberSession>) {
        if let Some(live) = self.members.lock().get_mut(&(Arc::clone(group), Arc::clone(member)))
            && live.session.as_ref().is_some_and(|current| Arc::ptr_eq(current, session))
        {
            live.session = None;
        }
    }

    /// Stores the reason for which a member is about to be removed from the group. If the removal then fails, call this
    /// again with `None` to clear the reason.
    pub(super) fn set_removal_reason(&self, group: &Arc<str>, member: &Arc<str>, why: Option<Error>) {
        if let Some(live) = self.members.lock().get(&(Arc::clone(group), Arc::clone(member)))
            && let Some(session) = &live.session
        {
            *session.removed_for.lock() = why;
        }
    }

    /// Stops tracking the heartbeats of a member that is no longer in the group, and ends its session with the error
    /// `why`.
    pub(crate) fn remove_member(&self, group: &Arc<str>, member: &Arc<str>, why: Error) {
        let gone = self.members.lock().remove(&(Arc::clone(group), Arc::clone(member)));
        if let Some(session) = gone.and_then(|live| live.session) {
            session.end(why);
        }
    }

    /// Returns how many consumer groups this partition of `__consumer_offsets` stores, and their total number of
    /// members.
    fn counts(&self) -> (usize, usize) {
        self.view.with(|table| (table.group_count(), table.member_count()))
    }
}

/// The consumer groups that this broker coordinates, by partition of `__consumer_offsets`.
#[derive(Clone, Debug, Default)]
pub struct GroupCoordinators {
    /// Consumer groups of each `__consumer_offsets` partition that this broker leads. Only the group coordinator's
    /// background task changes the map.
    pub(super) led: Arc<RwLock<HashMap<TopicPartition, Arc<LedGroups>>>>,
    /// Most recently computed lag of the consumer groups that this broker coordinates.
    pub(super) lag: Arc<RwLock<ShownLag>>,
    pub(crate) batch_reads: Arc<BatchReads>,
}

/// Limits how many batches this broker reads at the same time to find the age of a group's or a queue's lag. Each may
/// take the memory of the largest batch; for a queue, also that of its decompressed records. Further reads wait.
#[derive(Debug)]
pub(crate) struct BatchReads(pub(crate) Semaphore);

impl Default for BatchReads {
    fn default() -> Self {
        Self(Semaphore::new(4))
    }
}

impl GroupCoordinators {
    /// Returns the groups in partition `tp` of `__consumer_offsets`, or `None` unless this broker loaded them in the
    /// current Raft term.
    pub fn get(&self, tp: TopicPartition) -> Option<Arc<LedGroups>> {
        self.led.read().get(&tp).filter(|led| led.term == led.partition.replica.status().term).cloned()
    }

    /// Returns the consumer groups in every partition of `__consumer_offsets` that this broker leads, in no particular
    /// order.
    pub fn all(&self) -> Vec<Arc<LedGroups>> {
        self.led.read().values().cloned().collect()
    }

    /// Returns the lag of each group and topic, as last computed some seconds ago.
    pub fn lag(&self) -> ShownLag {
        self.lag.read().clone()
    }

    /// Returns whether `lag` lacks groups that this broker has taken over since it was computed.
    pub fn has_groups_beyond(&self, lag: &ShownLag) -> bool {
        self.all().iter().any(|led| lag.covered.binary_search(&led.partition.tp).is_err() && led.counts().0 > 0)
    }

    /// Returns the number of groups and the number of members that this broker coordinates.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let all = self.all();
        all.iter().map(|led| led.counts()).fold((0, 0), |sum, next| (sum.0 + next.0, sum.1 + next.1))
    }
}
