//! What a worker hands over for a commit, and what it gets back.

use super::orders::Claims;
use crate::engine::{Commit, Task};

/// One task's part of a commit.
pub(super) struct Part<'a> {
    pub(super) number: i32,
    pub(super) task: &'a Task,
    pub(super) claims: &'a Claims,
    pub(super) commit: &'a Commit,
}

/// For each part and each of its changelogs, the offset of the last record.
pub(super) type LastOffsets = Vec<Vec<Option<i64>>>;
