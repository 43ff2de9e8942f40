//! Limits the concurrency and the bandwidth of snapshot transfers between brokers.

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use flowstone_protocol::TopicPartition;
use flowstone_protocol::peer::ClientWrites;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use super::pace::{Pace, UsualLatency, lowest_rate};
use crate::peer::config::PeerConfig;

/// Burst allowance of the rate limit: unused bandwidth accumulates for at most this long. A request asks for no more
/// than the bytes of this time.
const BURST: Duration = Duration::from_millis(100);
/// Size in bytes below which the limit does not shrink a request.
const REQUEST_BYTES_MIN: u32 = 64 << 10;

/// Limits of the snapshot transfers that this broker receives.
#[derive(Debug)]
pub(crate) struct ReceiveLimits {
    pub(in crate::peer) turns: Semaphore,
    /// Turns of the requests that are exempt from the rate limit, and must not queue behind the others.
    pub(in crate::peer) exempt_turns: Semaphore,
    /// Limits the total number of running and queued snapshot transfer requests.
    pub(in crate::peer) admitted: Semaphore,
    pub(in crate::peer) rate: CopyLimit,
    pub(in crate::peer) timeout: Duration,
}

impl ReceiveLimits {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self {
            turns: Semaphore::new(config.pulls_asked_max),
            exempt_turns: Semaphore::new(config.pulls_asked_max),
            admitted: Semaphore::new(config.pulls_asked_max + config.pulls_waiting_max),
            rate: CopyLimit::new(config.limits.pull_bytes_per_second),
            timeout: config.pull_timeout,
        }
    }
}

/// Limits of the snapshot transfers that this broker serves to others.
#[derive(Debug)]
pub(crate) struct ServeLimits {
    pub(in crate::peer) turns: Semaphore,
}

impl ServeLimits {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self { turns: Semaphore::new(config.limits.pulls_served) }
    }
}

type Exemption = Box<dyn Fn(TopicPartition) -> bool + Send + Sync>;

/// Rate limit for the bytes that this broker fetches in snapshot transfers. A change also applies to requests that
/// are waiting.
pub struct CopyLimit {
    /// Locked only to read or update it.
    state: Mutex<Rate>,
    /// Held by the one request that waits for bandwidth. The others queue in order, so no copy starves.
    first: tokio::sync::Mutex<()>,
    /// Wakes that request when another one has used less than it was charged.
    refunded: Notify,
    exemption: OnceLock<Exemption>,
}

impl fmt::Debug for CopyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CopyLimit").field("state", &self.state).finish_non_exhaustive()
    }
}

impl CopyLimit {
    fn new(own: u64) -> Self {
        let state = Mutex::new(Rate { own, ..Rate::default() });
        Self { state, first: tokio::sync::Mutex::new(()), refunded: Notify::new(), exemption: OnceLock::new() }
    }

    /// Sets the limit of this broker's configuration, in bytes per second. Returns the previous one.
    pub fn set_own(&self, bytes_per_second: u64) -> u64 {
        std::mem::replace(&mut self.state.lock().own, bytes_per_second)
    }

    /// Sets the cluster's limit, which overrides the broker's own.
    pub fn set_of_cluster(&self, bytes_per_second: Option<u64>) {
        self.state.lock().of_cluster = bytes_per_second;
    }

    /// Lifts the limit for the partitions for which `is_exempt` holds. Only the first call counts.
    pub fn exempt(&self, is_exempt: impl Fn(TopicPartition) -> bool + Send + Sync + 'static) {
        drop(self.exemption.set(Box::new(is_exempt)));
    }

    /// Notes the 99th percentile of this broker's write latency during the last [`super::pace::PACE_STEP`]; `None` if
    /// no client wrote.
    pub fn note_latency(&self, p99: Option<Duration>) {
        let mut state = self.state.lock();
        // The allowance is for the request that straddles two steps.
        let is_quiet = std::mem::take(&mut state.moved_bytes) / 5 <= lowest_rate(state.limit()) / 4;
        state.writes = state.usual.judge(p99, is_quiet);
    }

    /// Returns the rate at which this broker may copy now.
    pub fn bytes_per_second(&self) -> u64 {
        self.state.lock().bytes_per_second(Instant::now())
    }

    pub(super) fn is_exempt(&self, tp: TopicPartition) -> bool {
        self.exemption.get().is_some_and(|is_exempt| is_exempt(tp))
    }

    /// Waits until a request for up to `wanted` bytes may be sent. Returns the bytes that it was charged, and may ask
    /// for.
    pub(super) async fn take(&self, wanted: u32) -> u32 {
        let _first = self.first.lock().await;
        loop {
            let taken = self.state.lock().take(wanted, Instant::now());
            match taken {
                Ok(bytes) => return bytes,
                Err(wait) => drop(timeout(wait.clamp(Duration::from_millis(1), BURST), self.refunded.notified()).await),
            }
        }
    }

    /// Corrects the charge of a request that has transferred `bytes`. `writes` is what the source has reported, if it
    /// has answered.
    pub(super) fn received(&self, charged: u32, bytes: usize, writes: Option<ClientWrites>) {
        let mut state = self.state.lock();
        state.credit += f64::from(charged) - bytes as f64;
        state.moved_bytes += bytes as u64;
        if let Some(worst) = writes.map(|writes| writes.max(state.writes)) {
            state.pace.note(worst, Instant::now());
        }
        self.refunded.notify_one();
    }

    /// Counts bytes that this broker sends to another one. Returns the state of this broker's writes.
    pub(super) fn served(&self, bytes: usize) -> ClientWrites {
        let mut state = self.state.lock();
        state.moved_bytes += bytes as u64;
        state.writes
    }
}

#[derive(Debug, Default)]
struct Rate {
    /// The broker's own limit in bytes per second. 0 means that there is no limit.
    own: u64,
    of_cluster: Option<u64>,
    pace: Pace,
    /// Bytes that may be fetched; negative while earlier requests are not paid off. Unlike a time, this remains right
    /// when the rate changes.
    credit: f64,
    credited_at: Option<Instant>,
    usual: UsualLatency,
    /// State of this broker's writes during the last step.
    writes: ClientWrites,
    /// Bytes that this broker has fetched and served during the current step.
    moved_bytes: u64,
}

impl Rate {
    fn limit(&self) -> u64 {
        self.of_cluster.unwrap_or(self.own)
    }

    fn bytes_per_second(&self, now: Instant) -> u64 {
        self.pace.rate(self.limit(), now)
    }

    /// Charges a request for up to `wanted` bytes and returns its size, or returns how long it must wait.
    fn take(&mut self, wanted: u32, now: Instant) -> Result<u32, Duration> {
        let rate = self.bytes_per_second(now) as f64;
        if rate == 0.0 {
            self.credit = 0.0;
            return Ok(wanted);
        }
        let passed = self.credited_at.replace(now).map_or(BURST, |at| now.saturating_duration_since(at));
        let burst = rate * BURST.as_secs_f64();
        self.credit = burst.min(self.credit + rate * passed.as_secs_f64());
        if self.credit < 0.0 {
            return Err(Duration::from_secs_f64(-self.credit / rate));
        }
        let bytes = wanted.min(REQUEST_BYTES_MIN.max(burst as u32));
        self.credit -= f64::from(bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn served_requests_get_as_many_turns_as_configured() {
        let mut config = flowstone_broker_config::Config::dev("unused", 0);
        config.set_key("limits.pulls_served", "3").expect("a valid key");
        assert_eq!(ServeLimits::new(&PeerConfig::new(&config.limits)).turns.available_permits(), 3);
    }

    #[test]
    fn rate_is_kept_and_pauses_allow_only_a_short_burst() {
        let (limit, start) = (CopyLimit::new(1_000), Instant::now());
        let take = |bytes: u32, at_ms: u64| {
            let taken = limit.state.lock().take(bytes, start + Duration::from_millis(at_ms));
            taken.map_err(|wait| (wait.as_secs_f64() * 1e3).round() as u64)
        };
        assert_eq!((take(500, 0), take(500, 0)), (Ok(500), Err(400)));
        limit.received(500, 200, None);
        assert_eq!(take(500, 0), Err(100), "unused bytes are refunded");
        limit.received(0, 1_000, None);
        assert_eq!(take(500, 0), Err(1_100), "excess bytes are charged");
        assert_eq!((take(1_000, 100_000), take(1, 100_000)), (Ok(1_000), Err(900)), "a pause saves up only a burst");

        limit.set_of_cluster(Some(9_000));
        assert_eq!(take(1, 100_000), Err(100), "the cluster's limit applies to a waiting request");
        limit.set_of_cluster(None);
        assert_eq!((limit.set_own(100), take(1, 100_000)), (1_000, Err(9_000)));
        assert_eq!(take(1 << 20, 200_000), Ok(REQUEST_BYTES_MIN), "a low limit makes requests small");
        limit.set_own(0);
        assert_eq!([take(u32::MAX, 200_000), take(u32::MAX, 200_000)], [Ok(u32::MAX); 2]);
    }

    #[test]
    fn writes_on_either_side_slow_a_copy_down() {
        let busy = Some(Duration::from_millis(5));
        let rows = [(None, ClientWrites::Idle, 64u64), (None, ClientWrites::Usual, 8), (busy, ClientWrites::Idle, 8)];
        for (own, of_source, rate) in rows {
            let limit = CopyLimit::new(64 << 20);
            limit.note_latency(own);
            limit.received(0, 0, Some(of_source));
            assert_eq!(limit.bytes_per_second(), rate << 20, "{own:?}, {of_source:?}");
        }
    }
}
