//! Hands the batches that a page has fetched and not used to the same user's next page.
//!
//! That page gets the same records without them, so any of them may be dropped at any time. It looks up its range and
//! is checked for permission like any other, and gets no batches if a partition may have changed them in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use super::kept::{self, Kept};
use super::lane::Past;
use super::slots::{Slot, Slots};
use super::tasks::Task;
use crate::failure::Failure;
use crate::visitor::{Sharing, Visitor};

/// Time for which batches wait for the next page.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// Maximum number of pages whose batches wait. A further one replaces the oldest.
const ENTRIES_MAX: usize = 256;

/// What pages on one broker have left.
#[derive(Clone)]
pub(super) struct Shelf {
    space: Slots,
    /// The oldest is first. Nothing awaits under the lock.
    entries: Arc<Mutex<VecDeque<Entry>>>,
}

/// One user's access to the shelf.
pub(super) struct UserShelf {
    shelf: Shelf,
    /// The key of the client that fetches for the user.
    user: String,
    no_space: Slot,
}

/// Where a page begins, and the state of the partitions in which batches are valid for it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PageStart {
    pub(super) topic_id: String,
    pub(super) positions: Vec<(i32, i64)>,
    /// The version of each partition, from before the batches were fetched.
    pub(super) versions: Vec<Version>,
}

/// Changes whenever a partition may have erased or lost records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) erasures: u64,
    /// A recovery begins a new epoch, but may store its loss only later.
    pub(super) leader_epoch: i32,
    pub(super) last_loss_ms: Option<i64>,
}

/// What a page leaves to the next.
pub(super) struct Leftover {
    pub(super) kept: Kept,
    /// One for each of [`PageStart::positions`].
    pub(super) pasts: Vec<Past>,
}

struct Entry {
    user: String,
    start: PageStart,
    leftover: Leftover,
    until: Instant,
    _expiry: Task<()>,
}

impl Default for Shelf {
    fn default() -> Self {
        Self { space: kept::budget(), entries: Arc::default() }
    }
}

impl Shelf {
    pub(super) fn of(&self, visitor: &dyn Visitor) -> Result<UserShelf, Failure> {
        let no_space = self.space.take(visitor.principal(), 0)?;
        Ok(UserShelf { shelf: self.clone(), user: visitor.client_key(Sharing::User), no_space })
    }
}

impl UserShelf {
    pub(super) fn nothing_kept(&self) -> Kept {
        Kept::new(self.no_space.another())
    }

    /// Makes `kept` reserve `more_bytes`, if need be at the cost of the user's oldest leftovers. Returns whether it has.
    pub(super) fn reserve(&self, kept: &mut Kept, more_bytes: usize) -> bool {
        while !kept.reserve(more_bytes) {
            if self.remove(|_| true).is_none() {
                return false;
            }
        }
        true
    }

    pub(super) fn take(&self, start: &PageStart) -> Option<Leftover> {
        self.remove(|entry| entry.start == *start).map(|entry| entry.leftover)
    }

    pub(super) fn put(&self, start: PageStart, mut leftover: Leftover) {
        let own_bytes = size_of_val(&*start.positions) + size_of_val(&*start.versions) + size_of_val(&*leftover.pasts);
        if !self.reserve(&mut leftover.kept, own_bytes) {
            return;
        }
        leftover.kept.detach();
        let (until, entries) = (Instant::now() + KEPT_FOR, Arc::downgrade(&self.shelf.entries));
        let expiry = Task::spawn(&Handle::current(), async move {
            sleep_until(until).await;
            if let Some(entries) = entries.upgrade() {
                entries.lock().retain(|entry| entry.until > until);
            }
            Ok(())
        });
        let mut entries = self.shelf.entries.lock();
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(Entry { user: self.user.clone(), start, leftover, until, _expiry: expiry });
    }

    fn remove(&self, is_wanted: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let mut entries = self.shelf.entries.lock();
        let index = entries.iter().position(|entry| entry.user == self.user && is_wanted(entry))?;
        entries.remove(index)
    }
}
