//! Works out how fast this broker's new replicas receive their logs, from samples of their sizes.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use flowstone_protocol::ReplicaId;
use parking_lot::Mutex;

/// Time for which a copy must be watched before its rate is known.
const WATCHED_MIN: Duration = Duration::from_secs(2);
/// Time without a byte after which a copy is stalled, if copying has no limit.
const PATIENCE_MIN: Duration = Duration::from_secs(30);
/// Bytes for which a copy may have to wait at the limit on copying: two pieces.
const GAP_BYTES: u64 = 2 << 20;

/// The paces of one broker's copies, as it sends them to another broker.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Paces {
    #[prost(message, repeated, tag = "1")]
    pub(crate) rows: Vec<Pace>,
}

/// How fast one new replica receives its log.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Pace {
    #[prost(fixed64, tag = "1")]
    pub(crate) replica_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes_per_second: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_stalled: bool,
}

/// The paces after the last sample. Nothing awaits inside the lock.
#[derive(Debug, Default)]
pub struct LatestPaces(Mutex<Paces>);

impl LatestPaces {
    pub(crate) fn get(&self) -> Paces {
        self.0.lock().clone()
    }

    pub(crate) fn set(&self, paces: Paces) {
        *self.0.lock() = paces;
    }
}

/// The samples of all copies.
#[derive(Debug, Default)]
pub(crate) struct Samples(HashMap<ReplicaId, Progress>);

#[derive(Debug)]
struct Progress {
    /// The last size. It shrinks when a copy begins again, or retention deletes a segment.
    size: u64,
    /// The times at which the copy was first seen or has grown, each with all bytes that it had gained by then. Never
    /// empty, and only the first is older than the window.
    gains: VecDeque<(Instant, u64)>,
}

impl Samples {
    /// Takes the sizes of all present copies, and returns the paces that are known. `limit` is the broker's limit on
    /// copying in bytes per second, or 0.
    pub(crate) fn take(&mut self, sizes: Vec<(ReplicaId, u64)>, limit: u64, now: Instant) -> Paces {
        let patience = PATIENCE_MIN + Duration::from_secs(GAP_BYTES.checked_div(limit).unwrap_or(0));
        let (mut before, mut rows) = (std::mem::take(&mut self.0), Vec::new());
        for (replica, size) in sizes {
            let mut progress = before.remove(&replica).unwrap_or_else(|| Progress { size, gains: [(now, 0)].into() });
            progress.note(size, 2 * patience, now);
            rows.extend(progress.pace(replica, patience, now));
            self.0.insert(replica, progress);
        }
        Paces { rows }
    }
}

impl Progress {
    fn note(&mut self, size: u64, window: Duration, now: Instant) {
        if size > self.size {
            let gained = self.gains.back().map_or(0, |(_, gained)| *gained);
            self.gains.push_back((now, gained + size - self.size));
        }
        self.size = size;
        while self.gains.get(1).is_some_and(|(at, _)| now.saturating_duration_since(*at) >= window) {
            self.gains.pop_front();
        }
    }

    fn pace(&self, replica: ReplicaId, patience: Duration, now: Instant) -> Option<Pace> {
        let ((first_at, first), (last_at, last)) = (*self.gains.front()?, *self.gains.back()?);
        let watched = now.saturating_duration_since(first_at);
        let is_stalled = now.saturating_duration_since(last_at) >= patience;
        let rate = || if is_stalled { 0 } else { ((last - first) as f64 / watched.as_secs_f64()) as u64 };
        (watched >= WATCHED_MIN).then(|| Pace { replica_id: replica.get(), bytes_per_second: rate(), is_stalled })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a copy each second up to `end`, and returns its last rate and whether it is stalled.
    fn pace_at(end: u64, limit: u64, size_at: impl Fn(u64) -> u64) -> Option<(u64, bool)> {
        let (start, mut samples, mut paces) = (Instant::now(), Samples::default(), Paces::default());
        for second in 0..=end {
            let sizes = vec![(ReplicaId::new(7), size_at(second))];
            paces = samples.take(sizes, limit, start + Duration::from_secs(second));
        }
        paces.rows.first().map(|pace| (pace.bytes_per_second, pace.is_stalled))
    }

    #[test]
    fn rate_is_unknown_at_first_and_then_that_of_the_last_minute() {
        let faster = |second: u64| 9_000 + 100 * second + 400 * second.saturating_sub(100);
        assert_eq!(pace_at(1, 0, faster), None);
        assert_eq!(pace_at(2, 0, faster), Some((100, false)), "bytes from before the first sample do not count");
        assert_eq!(pace_at(200, 0, faster), Some((500, false)));
        assert_eq!(pace_at(10, 0, |second| 100 * (second % 6)), Some((90, false)), "the copy has begun again");
    }

    #[test]
    fn copy_without_bytes_is_stalled_unless_a_low_limit_explains_it() {
        let stops = |second: u64| 1_000 * second.min(10);
        assert_eq!(pace_at(20, 0, stops), Some((500, false)));
        assert_eq!(pace_at(40, 0, stops), Some((0, true)));
        assert_eq!(pace_at(100, 20 << 10, stops), Some((100, false)));
        assert_eq!(pace_at(150, 20 << 10, stops), Some((0, true)));
    }
}
