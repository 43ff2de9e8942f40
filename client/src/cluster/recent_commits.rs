//! Remembers which transactional ids this client has just committed under.
//!
//! A commit returns as soon as the coordinator has stored its decision. The records become visible a moment later, when
//! the commit markers have reached their partitions. A new consumer of the same client waits for these markers, so
//! that a program can read what it has committed. Producers never wait for them.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum time after a commit for which new consumers wait for its markers. A partition without a leader gets no
/// marker, and must not block consumers of other partitions for long.
const MARKERS_WITHIN: Duration = Duration::from_secs(5);

/// For each transactional id with a recent commit, the time until which consumers wait for that commit's markers.
#[derive(Debug, Default)]
pub(crate) struct RecentCommits(HashMap<String, Instant>);

impl RecentCommits {
    /// Records that a transaction of the transactional id `id` was committed at `now`.
    pub(crate) fn add(&mut self, id: &str, now: Instant) {
        if let Some(deadline) = self.0.get_mut(id) {
            *deadline = now + MARKERS_WITHIN;
        } else {
            self.0.retain(|_, deadline| *deadline > now);
            self.0.insert(id.to_owned(), now + MARKERS_WITHIN);
        }
    }

    /// Returns the transactional ids whose markers are still worth waiting for, each with the end of that wait.
    pub(crate) fn pending(&self, now: Instant) -> Vec<(String, Instant)> {
        self.0.iter().filter(|(_, deadline)| **deadline > now).map(|(id, deadline)| (id.clone(), *deadline)).collect()
    }
}
