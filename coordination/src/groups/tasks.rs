//! The assignor `tasks`, for members that keep state beside their partitions. It is a pure function.
//!
//! A *task* is the partitions of one number, of all subscribed topics. Its owner gets those of the topics to which it
//! subscribes; the others stay unread. Members report how many records their copy of each task's state lacks.
//!
//! - A task without an owner goes at once to the member that lacks the fewest records.
//! - A task with an owner moves only to balance the group, and only to a member that is ready for it. Until then that
//!   member *warms up*: it copies the state.
//! - *Standbys* are further members that keep a copy, in case the owner fails.
//!
//! With unchanged reports, the result is stable: applied to its own result, the assignor changes nothing.

mod copying;
mod member;
mod owners;
mod standbys;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use flowstone_protocol::{PartitionId, TopicPartition};

use self::member::Taker;
pub use self::member::{Copies, READY_BELOW, REPORTED_TASKS_MAX, Readiness, STANDBYS_MAX, TaskReport, TaskState};
use super::assignment::{Candidate, WantedTopic};

/// Name by which members request this assignor.
pub const NAME: &str = "tasks";

/// Returns each member's sorted partitions, and the tasks whose state it should copy. `states` and the result are in
/// the order of `members`.
pub fn assign(
    topics: &[WantedTopic],
    members: &[Candidate],
    states: &[TaskState],
) -> Vec<(Vec<TopicPartition>, Copies)> {
    let takers = members.iter().zip(states).enumerate();
    let mut takers: Vec<_> = takers.map(|(index, (member, state))| Taker::new(index, topics, member, state)).collect();
    takers.sort_by_key(|taker| &members[taker.index].order);
    let reports = states.iter().filter_map(|state| state.report.as_ref());
    let standby_count = reports.map(|report| report.standbys).max().unwrap_or(0);
    let mut shares = vec![(Vec::new(), Copies::default()); members.len()];
    // Members with different subscriptions can have different numbers of tasks. Each range of tasks is shared by the
    // members that can read all of it.
    let ends: BTreeSet<i32> = takers.iter().map(|taker| taker.tasks_end).collect();
    let mut start = 0;
    for end in ends {
        takers.retain(|taker| taker.tasks_end >= end);
        let placed = owners::place(start..end, &takers);
        for (taker, tasks) in takers.iter().zip(standbys::place(&placed, &takers, standby_count)) {
            shares[taker.index].1.standbys.extend(tasks);
        }
        for (task, place) in placed {
            let owner = takers[place.owner].index;
            let subscribed = members[owner].topics.iter().map(|topic| &topics[*topic]);
            let subscribed = subscribed.filter(|topic| task.unsigned_abs() < topic.partitions);
            let partition = PartitionId::new(task);
            shares[owner].0.extend(subscribed.map(|topic| TopicPartition { topic: topic.id, partition }));
            if let Some(next) = place.next {
                shares[takers[next].index].1.warming.insert(task);
            }
        }
        start = end;
    }
    shares.iter_mut().for_each(|(partitions, _)| partitions.sort_unstable());
    shares
}
