//! Passes members' reports to the assignor `tasks`, and the copies that it chooses to their sessions.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flowstone_coordination::groups::plan::AssignmentInput;
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::groups::tasks::{Copies, TaskReport, TaskState};

use super::led::LedGroups;
use super::sessions::{MemberKey, MemberSession};

impl LedGroups {
    /// Lets `change` update a member's report, and has the group assigned again. Does nothing if another session has
    /// replaced `session`.
    pub(super) fn report(&self, who: MemberKey, session: &Arc<MemberSession>, change: impl FnOnce(&mut TaskReport)) {
        let mut members = self.members.lock();
        let Some(live) = members.get_mut(&who) else { return };
        if live.session.as_ref().is_none_or(|current| !Arc::ptr_eq(current, session)) {
            return;
        }
        change(live.report.get_or_insert_default());
        drop(members);
        let (group, _) = who;
        if self.view.with(|table| table.group(&group).is_some_and(Group::has_tasks)) {
            self.members.reported.lock().insert(group);
            self.members.has_reports.notify_one();
        }
    }

    /// Returns all that the assignment of a group depends on, apart from topics; `None` if there is no such group.
    pub(super) fn assignment_input(&self, name: &Arc<str>) -> Option<AssignmentInput> {
        let members = self.members.lock();
        let state_of = |id: &Arc<str>| {
            members.get(&(Arc::clone(name), Arc::clone(id))).map_or_else(TaskState::default, |live| TaskState {
                report: live.report.clone(),
                copies: live.copies.clone(),
                is_connected: live.session.is_some(),
                ..TaskState::default()
            })
        };
        self.view.with(|table| table.group(name).map(|group| AssignmentInput::of(name, group, state_of)))
    }

    /// Stores the tasks that each member should copy, and wakes the sessions of the members for which they change.
    pub(super) fn set_copies(&self, group: &Arc<str>, copies: Vec<(Arc<str>, Copies)>) {
        let mut members = self.members.lock();
        for (id, copies) in copies {
            let Some(live) = members.get_mut(&(Arc::clone(group), id)) else { continue };
            if live.copies.as_ref() == Some(&copies) {
                continue;
            }
            live.copies = Some(copies);
            if let Some(session) = &live.session {
                session.has_new_copies.store(true, Ordering::Release);
                session.wake.notify_one();
            }
        }
    }

    /// Returns the tasks that a member should copy; `None` if no assignment was computed with its report yet.
    pub(super) fn copies(&self, group: &Arc<str>, member: &Arc<str>) -> Option<Copies> {
        self.members.lock().get(&(Arc::clone(group), Arc::clone(member)))?.copies.clone()
    }
}
