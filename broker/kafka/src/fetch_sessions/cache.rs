//! Decides which fetch sessions exist, and which requests may continue them. Time and ids are arguments.
//!
//! The rules of eviction are Kafka's. If the cache is full, a session gives way if it is unused for [`PROTECTED_FOR`].
//! After those, a session gives way to a larger one if it is older than that. So sessions cannot keep evicting each
//! other.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_kafka::ErrorCode;

const PROTECTED_FOR: Duration = Duration::from_secs(120);

/// The sender of a request, as far as a session depends on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetcher<'a> {
    pub(crate) principal: &'a str,
    /// Whether the request identifies topics by id, and not by name.
    pub(crate) uses_topic_ids: bool,
}

/// Fetch sessions by their ids, each with a state `T`. Methods return the states that they evict, so that the caller
/// can drop them outside its lock.
pub(super) struct Cache<T> {
    sessions: HashMap<i32, Cached<T>>,
    sessions_max: usize,
    /// Number of partitions in all sessions.
    partitions: usize,
    partitions_max: usize,
}

struct Cached<T> {
    principal: Box<str>,
    uses_topic_ids: bool,
    /// Epoch that the next request must have.
    epoch: i32,
    partitions: usize,
    created: Instant,
    used: Instant,
    state: T,
}

impl<T> Cache<T> {
    pub(super) fn new(sessions_max: usize, partitions_max: usize) -> Self {
        Self { sessions: HashMap::new(), sessions_max, partitions: 0, partitions_max }
    }

    pub(super) fn sessions(&self) -> usize {
        self.sessions.len()
    }

    pub(super) const fn partitions(&self) -> usize {
        self.partitions
    }

    /// Adds a session, and returns the evicted ones. Returns `None` and evicts nothing if the session does not fit, or
    /// if `id` is in use.
    pub(super) fn open(
        &mut self,
        id: i32,
        fetcher: Fetcher<'_>,
        partitions: usize,
        state: T,
        now: Instant,
    ) -> Option<Vec<T>> {
        if self.sessions.contains_key(&id) {
            return None;
        }
        let (principal, uses_topic_ids) = (fetcher.principal.into(), fetcher.uses_topic_ids);
        self.insert(id, Cached { principal, uses_topic_ids, epoch: 1, partitions, created: now, used: now, state }, now)
    }

    /// Accepts the next request of a session, and returns the session's state. A refused request changes nothing. The
    /// session of another principal counts as unknown.
    pub(super) fn resume(&mut self, id: i32, epoch: i32, fetcher: Fetcher<'_>, now: Instant) -> Result<&T, ErrorCode> {
        let session = self.sessions.get_mut(&id).filter(|session| *session.principal == *fetcher.principal);
        let session = session.ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if session.uses_topic_ids != fetcher.uses_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        (session.epoch, session.used) = (epoch.checked_add(1).unwrap_or(1), now);
        Ok(&session.state)
    }

    /// Sets the number of a session's partitions, and returns the evicted sessions. Returns `None` if the session is
    /// unknown, or if it no longer fits and was removed.
    pub(super) fn resize(&mut self, id: i32, partitions: usize, now: Instant) -> Option<Vec<T>> {
        let session = self.remove(id)?;
        self.insert(id, Cached { partitions, ..session }, now)
    }

    /// Removes a session if it belongs to `principal`.
    pub(super) fn close(&mut self, id: i32, principal: &str) -> Option<T> {
        self.sessions.get(&id).filter(|session| *session.principal == *principal)?;
        self.remove(id).map(|session| session.state)
    }

    fn insert(&mut self, id: i32, session: Cached<T>, now: Instant) -> Option<Vec<T>> {
        let victims = self.victims(session.partitions, now)?;
        let evicted = victims.into_iter().filter_map(|id| self.remove(id)).map(|session| session.state).collect();
        self.partitions += session.partitions;
        self.sessions.insert(id, session);
        Some(evicted)
    }

    fn remove(&mut self, id: i32) -> Option<Cached<T>> {
        self.sessions.remove(&id).inspect(|session| self.partitions -= session.partitions)
    }

    /// Returns the sessions to evict for one more with `wanted` partitions; `None` if too few may be evicted.
    fn victims(&self, wanted: usize, now: Instant) -> Option<Vec<i32>> {
        let fits = |sessions: usize, partitions: usize| {
            sessions < self.sessions_max && partitions + wanted <= self.partitions_max
        };
        let (mut victims, mut partitions) = (Vec::new(), self.partitions);
        if fits(self.sessions.len(), partitions) {
            return Some(victims);
        }
        let is_old = |time| now.saturating_duration_since(time) > PROTECTED_FOR;
        let mut candidates: Vec<_> = self.sessions.iter().collect();
        candidates
            .retain(|(_, session)| is_old(session.used) || (is_old(session.created) && session.partitions < wanted));
        // Unused sessions first, by their last use. Then the others, by their size.
        candidates.sort_unstable_by_key(|(_, it)| ((!is_old(it.used)).then_some(it.partitions), it.used));
        for (id, session) in candidates {
            victims.push(*id);
            partitions -= session.partitions;
            if fits(self.sessions.len() - victims.len(), partitions) {
                return Some(victims);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADA: Fetcher<'_> = Fetcher { principal: "User:ada", uses_topic_ids: true };

    /// Returns a cache with the sessions 1, 2 and 3 of 30, 10 and 20 partitions. Each one's state is its id.
    fn filled(sessions_max: usize, partitions_max: usize, now: Instant) -> Cache<i32> {
        let mut cache = Cache::new(sessions_max, partitions_max);
        for (id, partitions) in [(1, 30), (2, 10), (3, 20)] {
            assert_eq!(cache.open(id, ADA, partitions, id, now), Some(Vec::new()));
        }
        cache
    }

    #[test]
    fn full_cache_evicts_unused_sessions_and_then_smaller_old_ones() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (limits, last_uses, now, wanted, evicted) in [
            ((3, 999), [0, 0, 0], 120, 99, None),
            ((3, 999), [1, 2, 0], 200, 1, Some(vec![3])),
            ((3, 999), [0, 199, 199], 200, 99, Some(vec![1])),
            ((3, 999), [199, 199, 199], 200, 10, None),
            ((3, 999), [199, 199, 199], 200, 99, Some(vec![2])),
            ((9, 70), [0, 0, 0], 0, 10, Some(vec![])),
            ((9, 70), [0, 0, 0], 0, 11, None),
            ((9, 60), [199, 199, 199], 200, 25, Some(vec![2, 3])),
            ((9, 60), [199, 199, 199], 200, 15, None),
            ((9, 60), [0, 0, 0], 200, 61, None),
        ] {
            let mut cache = filled(limits.0, limits.1, start);
            for (id, used) in (1..).zip(last_uses) {
                assert_eq!(cache.resume(id, 1, ADA, at(used)), Ok(&id));
            }
            assert_eq!(cache.open(4, ADA, wanted, 4, at(now)), evicted, "{limits:?} {last_uses:?} {now} {wanted}");
            assert_eq!(cache.sessions(), evicted.map_or(3, |evicted| 4 - evicted.len()));
            assert_eq!(cache.partitions(), cache.sessions.values().map(|session| session.partitions).sum::<usize>());
        }
    }

    #[test]
    fn id_in_use_opens_no_session() {
        let now = Instant::now();
        assert_eq!(filled(9, 99, now).open(2, ADA, 1, 0, now), None);
    }

    #[test]
    fn largest_epoch_is_followed_by_1() {
        let now = Instant::now();
        let mut cache = filled(9, 99, now);
        cache.sessions.get_mut(&1).expect("opened").epoch = i32::MAX;
        for epoch in [i32::MAX, 1, 2] {
            assert_eq!(cache.resume(1, epoch, ADA, now), Ok(&1));
        }
    }
}
