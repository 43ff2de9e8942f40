//! Liveness and open sessions of the group members that this broker coordinates.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use flowstone_coordination::groups::liveness::MemberLiveness;
use flowstone_coordination::groups::tasks::{Copies, TaskReport};
use flowstone_protocol::{Error, ErrorCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::polled::Polled;

/// Name of a consumer group, and id of a member in it.
pub(super) type MemberKey = (Arc<str>, Arc<str>);

/// Handle for an open session of a group member, such as the member's gRPC stream. Through this handle, the coordinator
/// signals changes to the member's state, and can end the session.
#[derive(Debug, Default)]
pub struct MemberSession {
    /// Notified when the member's state may have changed, or when the session has ended.
    pub wake: Notify,
    /// Whether the tasks that the member should copy have changed since the session last read its assignment.
    pub(super) has_new_copies: AtomicBool,
    ended: OnceLock<Error>,
    /// Reason for which the member is being removed from the group. Locked only briefly; never held across an `await`.
    pub(super) removed_for: Mutex<Option<Error>>,
}

impl MemberSession {
    /// Ends the session with the error `why`. Has no effect if the session has already ended.
    pub fn end(&self, why: Error) {
        self.ended.get_or_init(|| why);
        self.wake.notify_one();
    }

    /// Returns the reason for the end of the session; `None` while it is open.
    pub fn ended(&self) -> Option<&Error> {
        self.ended.get()
    }

    /// Returns why the coordinator is removing the member from its group, or `None` if no removal has begun. The reason
    /// is available even before the session ends.
    pub(crate) fn removed_for(&self) -> Option<Error> {
        self.removed_for.lock().clone()
    }
}

/// In-memory state of a consumer group member: whether the member is alive, and its open session, if any.
#[derive(Debug)]
pub(super) struct LiveMember {
    pub(super) liveness: MemberLiveness,
    pub(super) session: Option<Arc<MemberSession>>,
    /// Partitions that the coordinator has sent to the member as its assignment, and those that the member has reported
    /// as owned. Used only for members that send `ConsumerGroupHeartbeat`.
    pub(super) polled: Polled,
    /// The member's input for the assignor `tasks`; `None` until it has opened a stream to this coordinator.
    pub(super) report: Option<TaskReport>,
    /// Tasks whose state the member should copy; `None` until an assignment was computed with its report.
    pub(super) copies: Option<Copies>,
}

impl LiveMember {
    pub(super) fn new(now: Instant) -> Self {
        let liveness = MemberLiveness::new(now);
        Self { liveness, session: None, polled: Polled::default(), report: None, copies: None }
    }
}

/// Liveness and sessions of the consumer group members that belong to one partition of `__consumer_offsets`. This
/// broker keeps them while it leads that partition.
#[derive(Debug, Default)]
pub(super) struct LiveMembers {
    /// Liveness and session of each member. Never locked across an `await`.
    members: Mutex<HashMap<MemberKey, LiveMember>>,
    /// Whether this broker has stopped coordinating these group members. If so, no new session may start. Accessed only
    /// while `members` is locked.
    is_over: AtomicBool,
    /// Groups with the assignor `tasks` in which a member has reported since the driver last emptied this set. It has at
    /// most one entry per group. Never locked across an `await`.
    pub(super) reported: Mutex<HashSet<Arc<str>>>,
    /// Wakes the driver after an insertion into `reported`.
    pub(super) has_reports: Notify,
}

impl LiveMembers {
    pub(super) fn lock(&self) -> MutexGuard<'_, HashMap<MemberKey, LiveMember>> {
        self.members.lock()
    }

    pub(super) fn begin_session(&self, group: &Arc<str>, member: &Arc<str>) -> Result<Arc<MemberSession>, Error> {
        let session = Arc::new(MemberSession::default());
        let mut members = self.lock();
        if self.is_over.load(Ordering::Relaxed) {
            return Err(not_coordinator());
        }
        let now = Instant::now();
        let live = members.entry((Arc::clone(group), Arc::clone(member))).or_insert_with(|| LiveMember::new(now));
        live.liveness.note_message(now);
        if let Some(earlier) = live.session.replace(Arc::clone(&session)) {
            let why = "another stream has taken over this membership; a member may have only one stream";
            earlier.end(Error::new(ErrorCode::StaleMemberEpoch, why));
        }
        Ok(session)
    }

    /// Ends the sessions of all group members, and prevents new sessions. Called when this broker stops being the
    /// members' coordinator.
    pub(super) fn close(&self) {
        let members = self.lock();
        self.is_over.store(true, Ordering::Relaxed);
        for live in members.values() {
            if let Some(session) = &live.session {
                session.end(not_coordinator());
            }
        }
    }
}

pub(super) fn not_coordinator() -> Error {
    let what = "this broker does not coordinate the group any more; look up the coordinator again";
    Error::new(ErrorCode::NotCoordinator, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_after_end_of_leadership_is_refused() {
        let members = LiveMembers::default();
        let (group, member): (Arc<str>, Arc<str>) = ("g".into(), "m".into());
        let first = members.begin_session(&group, &member).expect("it leads");
        let second = members.begin_session(&group, &member).expect("it leads");
        assert_eq!(first.ended().map(|error| error.code), Some(ErrorCode::StaleMemberEpoch));
        assert!(second.ended().is_none());
        members.close();
        assert_eq!(second.ended().map(|error| error.code), Some(ErrorCode::NotCoordinator));
        let late = members.begin_session(&group, &member).map_err(|error| error.code);
        assert_eq!(late.err(), Some(ErrorCode::NotCoordinator), "a late session would never be notified");
    }
}
