//! Counts each user's bytes, and the time for which quotas throttle the user.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::quotas::Usage;

/// Maximum number of users with counters of their own. All further users share one set.
const USERS_MAX: usize = 1_000;
/// Time without traffic after which a user's counters are removed.
const IDLE_MAX: Duration = Duration::from_secs(3_600);

/// What a user has sent and received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserTraffic {
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// Time during which at least one of the user's requests had to wait for a quota.
    pub(crate) throttled: Duration,
}

#[derive(Debug, Default)]
pub(super) struct UserCounters {
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    /// Total time throttled, and the end of the latest pause. Only throttled requests take the lock.
    throttled: Mutex<(Duration, Option<Instant>)>,
}

impl UserCounters {
    /// Counts `amount` of `usage`, after which the user has to wait for the time `wait`. Calls `now` only for a wait.
    pub(super) fn count(&self, usage: Usage, amount: usize, wait: Duration, now: impl FnOnce() -> Instant) {
        match usage {
            Usage::BytesIn => drop(self.bytes_in.fetch_add(amount as u64, Ordering::Relaxed)),
            Usage::BytesOut => drop(self.bytes_out.fetch_add(amount as u64, Ordering::Relaxed)),
            Usage::Requests | Usage::Mutations | Usage::Time => {}
        }
        if !wait.is_zero() {
            // The pauses of concurrent requests overlap, and count once.
            let now = now();
            let (total, until) = &mut *self.throttled.lock();
            *total += (now + wait).saturating_duration_since(until.map_or(now, |until| until.max(now)));
            *until = (*until).max(Some(now + wait));
        }
    }

    fn get(&self) -> UserTraffic {
        UserTraffic {
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
            throttled: self.throttled.lock().0,
        }
    }
}

#[derive(Debug)]
struct User {
    counters: Arc<UserCounters>,
    /// The counters' values, and the time at which they were first seen.
    unchanged: Option<(UserTraffic, Instant)>,
}

/// The counters of all users of this broker.
#[derive(Debug, Default)]
pub(crate) struct UserMetrics {
    /// Counters by principal. Locked once by each caller that transfers records, and by each scrape.
    users: Mutex<HashMap<Arc<str>, User>>,
    others: Arc<UserCounters>,
}

impl UserMetrics {
    pub(super) fn counters(&self, principal: &str) -> Arc<UserCounters> {
        let mut users = self.users.lock();
        if !users.contains_key(principal) && users.len() < USERS_MAX {
            users.insert(principal.into(), User { counters: Arc::default(), unchanged: None });
        }
        Arc::clone(users.get(principal).map_or(&self.others, |user| &user.counters))
    }

    /// Returns the users with counters of their own, sorted by principal, and the sum of the rest. Drops idle users.
    pub(crate) fn series(&self, now: Instant) -> (Vec<(Arc<str>, UserTraffic)>, UserTraffic) {
        let mut series = Vec::new();
        self.users.lock().retain(|principal, user| {
            let traffic = user.counters.get();
            let since = user.unchanged.filter(|(before, _)| *before == traffic).map_or(now, |(_, since)| since);
            user.unchanged = Some((traffic, since));
            // An open connection would continue to use removed counters.
            let stays = now - since < IDLE_MAX || Arc::strong_count(&user.counters) > 1;
            series.extend(stays.then(|| (Arc::clone(principal), traffic)));
            stays
        });
        series.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        (series, self.others.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_pauses_count_once() {
        let (counters, start, second) = (UserCounters::default(), Instant::now(), Duration::from_secs(1));
        for (at, wait) in [(0, 2), (0, 3), (1, 1), (10, 1)] {
            counters.count(Usage::Requests, 1, wait * second, || start + at * second);
        }
        assert_eq!(counters.get().throttled, 4 * second);
    }

    #[test]
    fn further_users_share_counters_until_idle_ones_are_removed() {
        let (users, now) = (UserMetrics::default(), Instant::now());
        let send = |user: usize| users.counters(&user.to_string()).count(Usage::BytesIn, 5, Duration::ZERO, || now);
        (0..USERS_MAX + 2).for_each(send);
        let (series, others) = users.series(now);
        assert_eq!((series.len(), others.bytes_in), (USERS_MAX, 10));
        let _connected = users.counters("1");
        send(2);
        let (series, _) = users.series(now + IDLE_MAX);
        assert_eq!(series.iter().map(|(user, _)| &**user).collect::<Vec<_>>(), ["1", "2"]);
    }
}
