//! A group member that owns partitions without reading them. The program reads them itself, and commits exact positions.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use flowstone_protocol::pb;
use tokio::sync::oneshot;

use super::commits::Offsets;
use super::consumer::GroupConsumer;
use super::member::Member;
use super::membership::Part;
use super::shared::{Change, Guard, SharedMember, not_assigned};
use crate::consumer::Cursor;
use crate::error::{Error, Result};
use crate::offsets::LogPosition;

/// A member of a consumer group that gets its partitions as [`Lease`]s; made by
/// [`GroupBuilder::join_for_leases`](crate::GroupBuilder::join_for_leases). Read them with a [`Reader`](crate::Reader).
#[derive(Debug)]
pub struct LeaseHolder {
    /// It is never polled for records, so it fetches none.
    member: GroupConsumer,
    /// The standby tasks at the last return of [`changed`](Self::changed).
    standby_tasks: Vec<i32>,
}

/// A member's right to one partition, from one assignment. A revoked partition moves to another member when the last
/// clone of its lease is dropped, or at the rebalance timeout.
#[derive(Clone, Debug)]
pub struct Lease(Arc<Granted>);

#[derive(Debug)]
struct Granted {
    shared: Arc<SharedMember>,
    member: Member,
    topic: Arc<str>,
    part: Part,
    committed: Option<Cursor>,
    _guard: Guard,
}

/// Whether a member still has the partition of a [`Lease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The member owns the partition.
    Held,
    /// The group wants the partition back. Commit, then drop the lease.
    Revoked,
    /// Another member may own the partition. Nothing can be committed with this lease any more.
    Lost,
}

impl LeaseHolder {
    pub(super) fn new(member: GroupConsumer) -> Self {
        Self { member, standby_tasks: Vec::new() }
    }

    /// Waits until a lease is granted, revoked or lost, or the standby tasks change. Returns the new leases. A lease is
    /// granted once no transaction holds an offset of its partition. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The error that ended the membership, such as `FENCED_INSTANCE`, or that keeps it from looking up positions.
    pub async fn changed(&mut self) -> Result<Vec<Lease>> {
        std::future::poll_fn(|context| self.poll_changed(context)).await
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<Vec<Lease>>> {
        let shared = &self.member.shared;
        let mut state = shared.state();
        if let Some(failure) = state.life.take_failure() {
            return Poll::Ready(Err(failure));
        }
        if state.life.is_ended() {
            return Poll::Ready(Err(Error::closed("group's member")));
        }
        let changes = state.take_changes();
        if changes.is_empty() && self.standby_tasks == state.membership.standby_tasks() {
            state.wake_me(context.waker());
            return Poll::Pending;
        }
        state.membership.standby_tasks().clone_into(&mut self.standby_tasks);
        let granted = changes.into_iter().filter_map(|(part, change)| {
            let Change::Begin { topic, place } = change else { return None };
            let held = state.held.get(&part)?;
            let committed = held.has_commit().then_some(Cursor { offset: place.offset, leader_epoch: place.epoch });
            let member = Member::new(Arc::clone(shared), Arc::clone(&self.member.coordinator), held.serial);
            let _guard = Guard::of(shared, &mut state, &part)?;
            let (shared, topic) = (Arc::clone(shared), topic.name.clone());
            Some(Lease(Arc::new(Granted { shared, member, topic, part, committed, _guard })))
        });
        Poll::Ready(Ok(granted.collect()))
    }

    /// Returns the tasks of other members whose state this member should copy and keep current.
    pub fn standby_tasks(&self) -> &[i32] {
        &self.standby_tasks
    }

    /// Tells the coordinator of which tasks this member has state, and how many records each copy lacks. This replaces
    /// the last report. [`Assignor::Tasks`](crate::Assignor::Tasks) moves a task only to a member that lacks less than
    /// 10 000 records, unless the task has no owner.
    pub fn report(&self, tasks: impl IntoIterator<Item = (i32, u64)>) {
        let (now, readiness) = (Instant::now(), readiness(tasks));
        let step = self.member.shared.state().membership.report(readiness, now);
        if let Some(step) = step {
            self.member.shared.perform(vec![step], now);
        }
    }

    /// Commits the positions of those leases that are not lost, in one request. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn commit_all(&self, positions: &[(&Lease, Cursor)]) -> impl Future<Output = Result<()>> + use<> {
        let (reply, answered) = oneshot::channel();
        self.member.shared.update(|state| {
            let owned = positions.iter().filter(|(lease, _)| state.owns(&lease.0.part, lease.0.member.serial()));
            let offsets: Offsets = owned.map(|(lease, at)| (lease.0.part.clone(), LogPosition::from(*at))).collect();
            if offsets.is_empty() {
                drop(reply.send(Ok(())));
            } else if state.life.is_active() {
                state.commit(offsets, Some(reply));
            }
        });
        // A future that kept `self` could not move between threads.
        async move { answered.await.unwrap_or_else(|_| Err(Error::closed("group's member"))) }
    }

    /// Leaves the group, as [`GroupConsumer::close`] does. A static member's partitions stay reserved for it.
    ///
    /// # Errors
    /// As [`GroupConsumer::close`].
    pub async fn close(self, timeout: Duration) -> Result<()> {
        self.member.close(timeout).await
    }

    /// Leaves the group, and lets other members have the partitions at once, even those of a static member.
    ///
    /// # Errors
    /// As [`GroupConsumer::close`].
    pub async fn leave(self, timeout: Duration) -> Result<()> {
        self.member.leave(timeout).await
    }
}

impl Lease {
    /// Returns the partition's topic.
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Returns the partition's number.
    pub fn partition(&self) -> i32 {
        self.0.part.1
    }

    /// Returns the group's position when the lease was granted; `None` if the group had none.
    pub fn committed(&self) -> Option<Cursor> {
        self.0.committed
    }

    /// Returns whether the member still has the partition.
    pub fn state(&self) -> LeaseState {
        match self.0.shared.state().held.get(&self.0.part).filter(|held| held.serial == self.0.member.serial()) {
            None => LeaseState::Lost,
            Some(held) if held.revoking => LeaseState::Revoked,
            Some(_) => LeaseState::Held,
        }
    }

    /// Starts committing a position outside of a transaction. The position must not be beyond the end of the log.
    ///
    /// # Errors
    /// `NOT_ASSIGNED` if the lease is lost; others as [`GroupConsumer::commit`].
    pub fn commit(&self, at: Cursor) -> impl Future<Output = Result<()>> + Send + 'static + use<> {
        let Granted { shared, member, topic, part, .. } = &*self.0;
        let (reply, answered) = oneshot::channel();
        shared.update(|state| {
            if !state.life.is_active() {
                return;
            }
            match state.owns(part, member.serial()) {
                true => state.commit([(part.clone(), at.into())].into(), Some(reply)),
                false => drop(reply.send(Err(not_assigned(topic, part.1)))),
            }
        });
        async { answered.await.unwrap_or_else(|_| Err(Error::closed("group's member"))) }
    }

    /// Sets the metadata of this member's later commits of the partition. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn set_metadata(&self, metadata: String) {
        self.0.shared.state().commits.metadata.insert(self.0.part.clone(), metadata);
    }

    pub(crate) fn owner(&self) -> (&Member, &Part) {
        (&self.0.member, &self.0.part)
    }
}

impl From<Cursor> for LogPosition {
    fn from(cursor: Cursor) -> Self {
        Self { offset: cursor.offset, epoch: cursor.leader_epoch }
    }
}

pub(super) fn readiness(tasks: impl IntoIterator<Item = (i32, u64)>) -> pb::Readiness {
    pb::Readiness { tasks: tasks.into_iter().map(|(task, records)| pb::TaskLag { task, records }).collect() }
}
