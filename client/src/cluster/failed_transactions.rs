//! Numbers the transactions of a client that have failed before they named their input.
//!
//! 1. A closure fails on a record, and has not reached `Transaction::consumed`.
//! 2. The program goes on, and asks for the next batch.
//! 3. The next commit would pass the failed batch.
//!
//! Nothing tells which batch that was, nor in which task. So the client's group members suspect each batch that the
//! program held at the time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::locked;

/// Maximum number of unsettled failures. Only the latest one matters, until it is settled.
const UNSETTLED_MAX: usize = 1024;

/// The lock is held only for one access.
#[derive(Debug, Default)]
pub(crate) struct FailedTransactions(Mutex<Log>);

#[derive(Debug, Default)]
struct Log {
    latest: u64,
    /// The failures after which their transactional id has committed nothing, by their numbers.
    unsettled: BTreeMap<u64, String>,
    has_returned_batch: bool,
}

/// The numbers of a client's latest failures, which begin at 1.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Failures {
    pub(crate) latest: u64,
    /// The latest one after which its producer has committed nothing.
    pub(crate) latest_unsettled: u64,
}

/// One call of `transaction`. It ends when it is dropped, so a cancelled call counts too.
pub(crate) struct Run {
    log: Arc<FailedTransactions>,
    transactional_id: String,
    /// Whether an end at this moment could leave a batch unprocessed without its member's knowledge.
    pub(crate) may_hide_batch: bool,
}

impl FailedTransactions {
    pub(crate) fn begin(self: &Arc<Self>, transactional_id: &str, may_hide_batch: bool) -> Run {
        Run { log: Arc::clone(self), transactional_id: transactional_id.to_owned(), may_hide_batch }
    }

    /// Notes that a member returns a batch. Returns the number of the last failure that cannot concern it.
    pub(crate) fn batch_returned(&self) -> u64 {
        let mut log = locked(&self.0);
        log.has_returned_batch = true;
        log.latest
    }

    pub(crate) fn has_returned_batch(&self) -> bool {
        locked(&self.0).has_returned_batch
    }

    pub(crate) fn now(&self) -> Failures {
        let log = locked(&self.0);
        Failures { latest: log.latest, latest_unsettled: log.unsettled.keys().next_back().copied().unwrap_or(0) }
    }
}

impl Run {
    pub(crate) fn committed(mut self) {
        self.may_hide_batch = false;
        locked(&self.log.0).unsettled.retain(|_, failed| *failed != self.transactional_id);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.may_hide_batch {
            let log = &mut *locked(&self.log.0);
            log.latest += 1;
            log.unsettled.insert(log.latest, std::mem::take(&mut self.transactional_id));
            if log.unsettled.len() > UNSETTLED_MAX {
                log.unsettled.pop_first();
            }
        }
    }
}
