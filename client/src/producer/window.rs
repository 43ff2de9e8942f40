//! Finds out how many bytes a producer must have under way for full throughput. More would only wait in queues.
//!
//! A batch is *under way* from the moment it accepts no more records until it is acknowledged. The window is
//!
//! ```text
//! acknowledged bytes per second * allowed latency + 1 MiB
//! ```
//!
//! While brokers keep up, latency does not rise with the window, so the window grows with each round trip. It stops
//! growing when a queue has raised the latency to the allowed one. That is twice the latency without a queue, because a
//! batch may wait for a flush in progress before its own flush begins. On slow disks it nears three times: they only
//! reach their throughput with large flushes. The allowed latency is at least [`ALLOWED_MIN`].
//!
//! To measure the latency without a queue, the window shrinks to 1 MiB for a few batches: at first, and then every five
//! seconds. All producers do so at the same time of day. Otherwise each would mistake the queue of the others for a
//! slow network, and raise its window.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Smallest window. It admits two batches of the default size: one is filled while the other is sent.
const BYTES_MIN: usize = 1 << 20;
/// Latency without a queue from which a disk or network counts as slow.
const SLOW_FROM: Duration = Duration::from_millis(4);
/// Least allowed latency. A shorter queue runs empty whenever one of the threads on the way has to wait for a core.
/// A longer one would raise the median latency at 1 GB/s to 10 ms.
pub(crate) const ALLOWED_MIN: Duration = Duration::from_micros(7_500);
/// The same for a transactional producer. It needs a longer queue to keep working while the brokers end its previous
/// transaction. In return, a commit at full load waits for that queue.
pub(crate) const ALLOWED_MIN_IN_TRANSACTIONS: Duration = Duration::from_millis(50);
/// Interval between measurements of the latency without a queue.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// Number of acknowledged bytes over which that latency is averaged.
const MEASURED_BYTES: usize = 3 * BYTES_MIN;
/// Time without an answer after which a partition counts as stuck. Its batches then do not fill the window, so a
/// partition without a leader does not stop the others, and an outage can use the producer's whole buffer.
pub(crate) const STUCK_AFTER: Duration = Duration::from_millis(100);
/// A batch that is in the window leaves it after [`STUCK_AFTER`] too. If round trips are long, it stays for this many
/// of them, but at most for [`STUCK_AFTER_MAX`].
const STUCK_ROUND_TRIPS: u32 = 8;
const STUCK_AFTER_MAX: Duration = Duration::from_secs(1);

/// The bytes that one producer has under way, and their limit.
#[derive(Debug)]
pub(crate) struct Window {
    /// Start time and size of each batch that counts, oldest first. A batch that has ended has size 0.
    batches: VecDeque<(Instant, usize)>,
    /// Number of the first batch in `batches`.
    first: u64,
    /// Sum of the sizes in `batches`.
    under_way: usize,
    /// Total size of all acknowledged batches.
    acknowledged: u64,
    limit: f64,
    allowed_min: Duration,
    /// Latency without a queue.
    unloaded: Duration,
    /// The measurement of `unloaded` that is in progress.
    measuring: Option<Measuring>,
    measure_at: Instant,
}

#[derive(Debug)]
struct Measuring {
    /// Number of the first batch that began with the small window.
    from: u64,
    /// Whether such a batch was acknowledged. Earlier batches wait for the connection, or behind the old queue.
    is_queue_gone: bool,
    bytes: usize,
    /// Sum of each batch's latency in seconds times its size.
    weighted_seconds: f64,
}

impl Measuring {
    fn starting_at(from: u64) -> Self {
        Self { from, is_queue_gone: false, bytes: 0, weighted_seconds: 0.0 }
    }
}

/// A batch that is under way. Returned by [`Window::begin`].
#[derive(Debug)]
pub(crate) struct Ticket {
    number: u64,
    began: Instant,
    bytes: usize,
    counts: bool,
    acknowledged_before: u64,
    /// Whether the batch met no queue of this producer, and so shows the latency without one.
    measures: bool,
}

impl Window {
    /// Creates an empty window. `since_1970` is the wall-clock time at `now`. `allowed_min` is the least allowed latency.
    pub(crate) fn new(now: Instant, since_1970: Duration, allowed_min: Duration) -> Self {
        let into_interval = Duration::from_nanos((since_1970.as_nanos() % MEASURE_EVERY.as_nanos()) as u64);
        Self {
            batches: VecDeque::new(),
            first: 0,
            under_way: 0,
            acknowledged: 0,
            limit: BYTES_MIN as f64,
            allowed_min,
            unloaded: Duration::ZERO,
            measuring: Some(Measuring::starting_at(0)),
            measure_at: now + (MEASURE_EVERY - into_interval),
        }
    }

    /// Returns whether the producer has enough under way.
    pub(crate) fn is_full(&mut self, now: Instant) -> bool {
        let stuck_after = (self.unloaded * STUCK_ROUND_TRIPS).clamp(STUCK_AFTER, STUCK_AFTER_MAX);
        while let Some((_, bytes)) =
            self.batches.pop_front_if(|(began, bytes)| *bytes == 0 || *began + stuck_after <= now)
        {
            self.under_way -= bytes;
            self.first += 1;
        }
        let limit = if self.measuring.is_some() { BYTES_MIN } else { self.limit as usize };
        self.under_way >= limit
    }

    /// Notes that a batch of `bytes` bytes is under way, even if the window is full. Unless it `counts`, it neither
    /// fills the window nor changes the limit.
    pub(crate) fn begin(&mut self, bytes: usize, counts: bool, now: Instant) -> Ticket {
        let number = self.first + self.batches.len() as u64;
        if let Some(late) = now.checked_duration_since(self.measure_at) {
            self.measuring.get_or_insert(Measuring::starting_at(number));
            self.measure_at =
                now + MEASURE_EVERY - Duration::from_nanos((late.as_nanos() % MEASURE_EVERY.as_nanos()) as u64);
        }
        let ticket = Ticket {
            number,
            began: now,
            bytes,
            counts,
            acknowledged_before: self.acknowledged,
            measures: self.measuring.as_ref().is_some_and(|it| it.is_queue_gone) && self.under_way < BYTES_MIN,
        };
        let counted = if counts { bytes } else { 0 };
        self.batches.push_back((now, counted));
        self.under_way += counted;
        ticket
    }

    /// Frees a batch's space in the window. This is all that a batch which was not stored needs: it says nothing about
    /// the speed of the brokers.
    pub(crate) fn release(&mut self, ticket: &Ticket) {
        let at = ticket.number.checked_sub(self.first);
        if let Some((_, bytes)) = at.and_then(|at| self.batches.get_mut(at as usize)) {
            self.under_way -= std::mem::take(bytes);
        }
    }

    /// Ends a batch that was acknowledged, and adjusts the limit.
    pub(crate) fn acknowledged(&mut self, ticket: &Ticket, now: Instant) {
        self.release(ticket);
        self.acknowledged += ticket.bytes as u64;
        let seconds = now.saturating_duration_since(ticket.began).as_secs_f64().max(1e-6);
        match &mut self.measuring {
            _ if !ticket.counts || seconds > STUCK_AFTER_MAX.as_secs_f64() => {}
            Some(measuring) if ticket.measures => {
                measuring.bytes += ticket.bytes;
                measuring.weighted_seconds += seconds * ticket.bytes as f64;
                if measuring.bytes >= MEASURED_BYTES {
                    self.unloaded = Duration::from_secs_f64(measuring.weighted_seconds / measuring.bytes as f64);
                    self.measuring = None;
                }
            }
            Some(measuring) => measuring.is_queue_gone |= ticket.number >= measuring.from,
            None if !ticket.measures => {
                let per_second = (self.acknowledged - ticket.acknowledged_before) as f64 / seconds;
                let allowed = (2 * self.unloaded + self.unloaded.saturating_sub(SLOW_FROM)).max(self.allowed_min);
                let wanted = per_second * allowed.as_secs_f64() + BYTES_MIN as f64;
                // The limit reaches the wanted value in about one round trip, however many batches that has.
                self.limit += (wanted - self.limit) * (ticket.bytes as f64 / self.limit).min(1.0);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH_BYTES: usize = 1_000_000;
    const STEP: Duration = Duration::from_micros(100);

    /// Producers that send as fast as their windows allow, to a broker that stores one batch after another.
    struct World {
        now: Instant,
        windows: Vec<Window>,
        /// Time that the broker works on each batch.
        work: Duration,
        /// Time that a batch takes besides, without keeping the broker busy.
        delay: Duration,
        busy_until: Instant,
        /// When each batch will be acknowledged, and its producer.
        under_way: VecDeque<(Instant, usize, Ticket)>,
    }

    impl World {
        fn new(work_ms: u64, delay_ms: u64) -> Self {
            let (now, work, delay) = (Instant::now(), Duration::from_millis(work_ms), Duration::from_millis(delay_ms));
            Self { now, windows: Vec::new(), work, delay, busy_until: now, under_way: VecDeque::new() }
        }

        fn add_producer(&mut self, since_1970_ms: u64) {
            self.windows.push(Window::new(self.now, Duration::from_millis(since_1970_ms), ALLOWED_MIN));
        }

        /// Returns the share of the time for which the broker was busy, and the median latency in milliseconds.
        fn run(&mut self, milliseconds: u64) -> (f64, u128) {
            let time = Duration::from_millis(milliseconds);
            let (until, mut latencies) = (self.now + time, Vec::new());
            while self.now < until {
                let now = self.now;
                while let Some((_, producer, ticket)) = self.under_way.pop_front_if(|(at, ..)| *at <= now) {
                    latencies.push(now - ticket.began);
                    self.windows[producer].acknowledged(&ticket, now);
                }
                for (producer, window) in self.windows.iter_mut().enumerate() {
                    if !window.is_full(now) {
                        self.busy_until = self.busy_until.max(now) + self.work;
                        let ticket = window.begin(BATCH_BYTES, true, now);
                        self.under_way.push_back((self.busy_until + self.delay, producer, ticket));
                    }
                }
                self.now += STEP;
            }
            latencies.sort();
            (
                (self.work * latencies.len() as u32).div_duration_f64(time),
                latencies.get(latencies.len() / 2).map_or(0, Duration::as_millis),
            )
        }
    }

    #[test]
    fn broker_stays_busy_with_short_queue_whatever_the_delay() {
        for (work_ms, delay_ms) in [(1, 0), (1, 2), (1, 20), (2, 60), (20, 1)] {
            let mut world = World::new(work_ms, delay_ms);
            world.add_producer(0);
            world.run(2_000);
            let (busy, latency_ms) = world.run(30_000);
            let most_ms = u128::from(3 * delay_ms + 7 * work_ms).max(ALLOWED_MIN.as_millis() + 2);
            assert!(busy > 0.95 && latency_ms <= most_ms, "{work_ms} + {delay_ms} ms: {busy} busy, {latency_ms} ms");
        }
    }

    #[test]
    fn queue_of_a_fast_broker_has_the_least_allowed_length() {
        for allowed_min in [ALLOWED_MIN, ALLOWED_MIN_IN_TRANSACTIONS] {
            let mut world = World::new(1, 0);
            world.windows.push(Window::new(world.now, Duration::ZERO, allowed_min));
            world.run(1_000);
            let (latency_ms, least_ms) = (world.run(1_000).1, allowed_min.as_millis());
            assert!((least_ms..=least_ms + 2).contains(&latency_ms), "{latency_ms} ms");
        }
    }

    #[test]
    fn window_follows_a_disk_that_gets_slower_and_faster() {
        let mut world = World::new(1, 1);
        world.add_producer(0);
        world.run(1_000);
        world.delay = Duration::from_millis(30);
        world.run(5_000);
        assert!(world.run(10_000).0 > 0.95);
        world.delay = Duration::from_millis(1);
        world.run(5_000);
        assert!(world.run(10_000).1 < 10);
    }

    #[test]
    fn producers_that_start_at_different_times_do_not_build_up_a_queue() {
        let mut world = World::new(1, 2);
        for producer in 0..4 {
            world.add_producer(producer * 1_300);
            world.run(1_300);
        }
        world.run(60_000);
        let (busy, latency_ms) = world.run(10_000);
        assert!(busy > 0.95 && latency_ms < 50, "{busy} busy, {latency_ms} ms");
    }

    #[test]
    fn batches_without_answer_stop_counting() {
        let now = Instant::now();
        let mut window = Window::new(now, Duration::ZERO, ALLOWED_MIN);
        let stuck = window.begin(2 * BYTES_MIN, true, now);
        let later = now + STUCK_AFTER;
        assert!(window.is_full(later - STEP));
        assert!(!window.is_full(later));
        let next = window.begin(2 * BYTES_MIN, true, later);
        window.release(&stuck);
        assert!(window.is_full(later), "the late end of one batch frees nothing of another");
        window.release(&next);
        assert!(!window.is_full(later));
    }

    #[test]
    fn outage_is_not_taken_for_a_long_round_trip() {
        let mut world = World::new(1, 1);
        world.add_producer(0);
        world.run(4_990);
        while !world.windows[0].measuring.as_ref().is_some_and(|measuring| measuring.is_queue_gone) {
            world.run(1);
        }
        world.busy_until = world.now + Duration::from_secs(3);
        world.run(3_500);
        assert!(world.windows[0].unloaded < STUCK_AFTER_MAX, "{:?}", world.windows[0].unloaded);
    }

    #[test]
    fn batch_that_does_not_count_leaves_the_window_open() {
        let now = Instant::now();
        let mut window = Window::new(now, Duration::ZERO, ALLOWED_MIN);
        window.begin(2 * BYTES_MIN, false, now);
        assert!(!window.is_full(now));
    }
}
