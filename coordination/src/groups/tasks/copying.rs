//! Decides which tasks a member of a group is told to copy.

use super::member::Copies;
use crate::groups::state::Member;

impl Copies {
    /// Returns the sorted tasks that `member` must copy. They include the tasks that it waits for, so that its
    /// copy stays current until the previous owner has released them.
    pub fn standby_tasks(&self, member: &Member) -> Vec<i32> {
        let mut tasks = &self.warming | &self.standbys;
        tasks.extend(member.target.iter().map(|tp| tp.partition.get()));
        for tp in member.held() {
            tasks.remove(&tp.partition.get());
        }
        tasks.into_iter().collect()
    }
}
