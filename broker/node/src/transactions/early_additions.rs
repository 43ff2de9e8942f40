//! Holds the requests that a producer's next transaction makes while the markers of its previous one are being written.
//!
//! The coordinator would refuse such a request. So the request waits for the last marker, and is remembered. The
//! remembered requests become part of the command that completes the previous transaction, so that both share one
//! flush. A remembered request has the same effect as one that the network delayed. The waiting request then follows
//! that command to the coordinator, which answers it as soon as the command is committed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::transactions::commands::{Addition, AdditionKind};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Maximum number of remembered requests of one transactional id. Further ones need a write of their own.
const ADDITIONS_MAX: usize = 256;
/// Time within which a transaction's markers are written, unless one of its partitions is unreachable.
pub(super) const ENDING_SOON: Duration = Duration::from_millis(100);

/// Early requests to add a partition or group, by transactional id.
#[derive(Debug, Default)]
pub(super) struct EarlyAdditions {
    /// Has an entry only while this broker writes the id's markers. Locked only briefly.
    by_id: Mutex<HashMap<Arc<str>, Early>>,
}

/// The early requests of one transactional id.
#[derive(Debug)]
struct Early {
    additions: Vec<Addition>,
    /// Time after which requests no longer wait for the markers.
    waits_until: Instant,
    /// Never sends. Dropping it wakes the waiting requests.
    ending: watch::Sender<()>,
}

impl Early {
    fn remember(&mut self, addition: &Addition) {
        // In version 1 of the protocol the epoch does not change, so a late request could reach a later transaction.
        if addition.kind == AdditionKind::Implicit
            && self.additions.len() < ADDITIONS_MAX
            && !self.additions.contains(addition)
        {
            self.additions.push(addition.clone());
        }
    }
}

/// Collects the early requests of one transactional id, until it is dropped.
pub(super) struct Collecting<'a> {
    all: &'a EarlyAdditions,
    id: &'a Arc<str>,
}

impl EarlyAdditions {
    pub(super) fn collect<'a>(&'a self, id: &'a Arc<str>) -> Collecting<'a> {
        let (waits_until, ending) = (Instant::now() + ENDING_SOON, watch::Sender::new(()));
        self.by_id.lock().entry(Arc::clone(id)).or_insert(Early { additions: Vec::new(), waits_until, ending });
        Collecting { all: self, id }
    }

    /// Remembers a request that was refused because the previous transaction is being ended.
    pub(super) fn refused(&self, addition: &Addition) {
        if let Some(early) = self.by_id.lock().get_mut(&addition.id) {
            early.remember(addition);
        }
    }

    /// Remembers the requests of one call, and waits briefly until their previous transactions have all markers. Returns
    /// at once if one of the requests need not wait, because it would be delayed by the others.
    pub(super) async fn wait(&self, additions: &[Addition]) {
        let mut endings = Vec::new();
        {
            let mut by_id = self.by_id.lock();
            for same in additions.chunk_by(|a, b| a.id == b.id) {
                let adds = same.iter().all(|addition| addition.kind != AdditionKind::VerifyOnly);
                let Some(early) = by_id.get_mut(&same[0].id).filter(|_| adds) else { return };
                same.iter().for_each(|addition| early.remember(addition));
                endings.push((early.waits_until, early.ending.subscribe()));
            }
        }
        for (until, mut ending) in endings {
            drop(timeout_at(until, ending.changed()).await);
        }
    }
}

impl Collecting<'_> {
    /// Passes the collected requests to `submit`, and then wakes those that wait.
    pub(super) fn finish<T>(self, submit: impl FnOnce(Vec<Addition>) -> T) -> T {
        let taken = self.all.by_id.lock().get_mut(self.id).map(|early| std::mem::take(&mut early.additions));
        submit(taken.unwrap_or_default())
    }
}

impl Drop for Collecting<'_> {
    fn drop(&mut self) {
        self.all.by_id.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{ProducerEpoch, ProducerId};
    use futures::FutureExt;

    use super::*;

    fn addition(id: &str, group: usize, kind: AdditionKind) -> Addition {
        let (producer, epoch) = (ProducerId::new(7), ProducerEpoch::new(1));
        Addition { id: id.into(), producer, epoch, partition: None, group: Some(group.to_string().into()), kind }
    }

    #[test]
    fn only_requests_of_version_2_during_the_ending_are_kept_once() {
        let (early, id) = (EarlyAdditions::default(), Arc::from("t"));
        early.refused(&addition("t", 0, AdditionKind::Implicit));
        let collecting = early.collect(&id);
        early.refused(&addition("other", 1, AdditionKind::Implicit));
        early.refused(&addition("t", 2, AdditionKind::Explicit));
        early.refused(&addition("t", 3, AdditionKind::Implicit));
        early.refused(&addition("t", 3, AdditionKind::Implicit));
        assert_eq!(collecting.finish(|kept| kept), [addition("t", 3, AdditionKind::Implicit)]);
    }

    #[tokio::test]
    async fn call_waits_for_the_completion_only_if_all_its_requests_must() {
        let (early, id) = (EarlyAdditions::default(), Arc::from("t"));
        let collecting = early.collect(&id);
        early.by_id.lock().get_mut(&id).expect("collected").waits_until += Duration::from_secs(3_600);
        let own = [addition("t", 0, AdditionKind::Implicit)];
        let mut waiting = std::pin::pin!(early.wait(&own));
        assert!(waiting.as_mut().now_or_never().is_none());
        let mixed = [own[0].clone(), addition("other", 1, AdditionKind::Implicit)];
        assert!(early.wait(&mixed).now_or_never().is_some());
        assert!(early.wait(&[addition("t", 2, AdditionKind::VerifyOnly)]).now_or_never().is_some());
        collecting.finish(|kept| {
            assert_eq!(kept, own);
            assert!(waiting.as_mut().now_or_never().is_none(), "the completion is submitted first");
        });
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn memory_is_bounded_and_freed_if_the_ending_fails() {
        let (early, id) = (EarlyAdditions::default(), Arc::from("t"));
        let collecting = early.collect(&id);
        (0..2 * ADDITIONS_MAX).for_each(|group| early.refused(&addition("t", group, AdditionKind::Implicit)));
        assert_eq!(early.by_id.lock()[&id].additions.len(), ADDITIONS_MAX);
        drop(collecting);
        assert!(early.by_id.lock().is_empty());
    }
}
