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
//!
//! # The short window
//! A queue pays where the batches in it share a flush, or a round trip to the followers. A batch on a
//! [direct route](Route::Direct) waits for neither. While all batches take such routes, the window is *short*:
//!
//! ```text
//! acknowledged bytes per second * allowed latency, but at least 1 MiB
//! ```
//!
//! The allowed latency then follows from the broker's least round trip since the last measurement began, and is at
//! least [`ALLOWED_MIN_IF_SHORT`]. Batches are closed at a quarter of a broker's share of the window, but not below
//! 256 KiB, so that client, link and broker each have one to work on.
//! On a fast link even 1 MiB is a queue, so the measurement sends one batch at a time, for [`SINGLY_FOR`].

use std::collections::{HashMap, VecDeque};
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
/// The same for a short window. It bridges the time that a woken thread needs to get a core.
const ALLOWED_MIN_IF_SHORT: Duration = Duration::from_micros(1_500);
/// Interval between measurements of the latency without a queue.
const MEASURE_EVERY: Duration = Duration::from_secs(5);
/// Number of acknowledged bytes over which that latency is averaged.
const MEASURED_BYTES: usize = 3 * BYTES_MIN;
/// Number of batches that fill a short window, for each broker.
pub(crate) const SHORT_BATCHES: usize = 4;
/// Duration of a short window's measurement. Those of several producers must overlap, although each begins only when
/// that producer's queue is gone.
const SINGLY_FOR: Duration = Duration::from_millis(10);
/// Time without an answer after which a partition counts as stuck. Its batches then do not fill the window, so a
/// partition without a leader does not stop the others, and an outage can use the producer's whole buffer.
pub(crate) const STUCK_AFTER: Duration = Duration::from_millis(100);
/// A batch that is in the window leaves it after [`STUCK_AFTER`] too. If round trips are long, it stays for this many
/// of them, but at most for [`STUCK_AFTER_MAX`].
const STUCK_ROUND_TRIPS: u32 = 8;
const STUCK_AFTER_MAX: Duration = Duration::from_secs(1);

/// How a batch comes to be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// This broker answers as soon as it has the batch, and the window may choose the batch's size.
    Direct { broker: i32 },
    /// Any other batch. It may need a queue for full throughput.
    Queued,
}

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
    /// Whether all batches that count have taken a direct route, since the last measurement began.
    is_short: bool,
    /// The least round trip to each broker in that time. One for all would starve the far brokers.
    least: HashMap<i32, Duration>,
    /// The measurement of `unloaded` that is in progress.
    measuring: Option<Measuring>,
    measure_at: Instant,
}

#[derive(Debug)]
struct Measuring {
    /// Number of the first batch that began with the small window.
    from: u64,
    /// When the first such batch was acknowledged. Earlier batches wait for the connection, or behind the old queue.
    queue_gone_at: Option<Instant>,
    bytes: usize,
    /// Sum of each batch's latency in seconds times its size.
    weighted_seconds: f64,
}

impl Measuring {
    fn starting_at(from: u64) -> Self {
        Self { from, queue_gone_at: None, bytes: 0, weighted_seconds: 0.0 }
    }
}

/// A batch that is under way. Returned by [`Window::begin`].
#[derive(Debug)]
pub(crate) struct Ticket {
    number: u64,
    began: Instant,
    bytes: usize,
    pub(super) counts: bool,
    route: Route,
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
            is_short: true,
            least: HashMap::new(),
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
        if !self.is_short {
            return self.under_way >= self.limit_now();
        }
        let limit = if self.is_without_queue() { self.batch_bytes_max() } else { self.limit_now() };
        // Rounded to whole batches, because each is a little smaller than its limit.
        self.under_way + self.batch_bytes_max() / 2 >= limit
    }

    /// Returns the size at which a batch with a direct route is full, unless the producer's own limit is lower.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        if !self.is_short {
            return usize::MAX;
        }
        // A larger window must reach more brokers at once. With only larger batches, it would wait longer for as few.
        (self.limit_now() / self.least.len().max(1)).max(BYTES_MIN) / SHORT_BATCHES
    }

    fn limit_now(&self) -> usize {
        if self.measuring.is_some() { BYTES_MIN } else { self.limit as usize }
    }

    /// Returns whether a measurement is in progress, and the queue from before it is gone.
    fn is_without_queue(&self) -> bool {
        self.measuring.as_ref().is_some_and(|measuring| measuring.queue_gone_at.is_some())
    }

    /// Notes that a batch of `bytes` bytes is under way, even if the window is full. Unless it `counts`, it neither
    /// fills the window nor changes the limit.
    pub(crate) fn begin(&mut self, bytes: usize, counts: bool, route: Route, now: Instant) -> Ticket {
        let number = self.first + self.batches.len() as u64;
        if let Some(late) = now.checked_duration_since(self.measure_at) {
            self.measuring.get_or_insert(Measuring::starting_at(number));
            self.measure_at =
                now + MEASURE_EVERY - Duration::from_nanos((late.as_nanos() % MEASURE_EVERY.as_nanos()) as u64);
            self.is_short = true;
            self.least.clear();
        }
        self.is_short &= !counts || route != Route::Queued;
        let ticket = Ticket {
            number,
            began: now,
            bytes,
            counts,
            route,
            acknowledged_before: self.acknowledged,
            measures: self.is_without_queue() && self.under_way < BYTES_MIN,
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
        let took = now.saturating_duration_since(ticket.began);
        if !ticket.counts || took > STUCK_AFTER_MAX {
            return;
        }
        let seconds = took.as_secs_f64().max(1e-6);
        let least = match ticket.route {
            Route::Direct { broker } if self.is_short => {
                Some(*self.least.entry(broker).and_modify(|least| *least = took.min(*least)).or_insert(took))
            }
            _ => None,
        };
        match &mut self.measuring {
            Some(measuring) if ticket.measures => {
                measuring.bytes += ticket.bytes;
                measuring.weighted_seconds += seconds * ticket.bytes as f64;
                let is_done = match measuring.queue_gone_at {
                    Some(since) if self.is_short => now >= since + SINGLY_FOR,
                    _ => measuring.bytes >= MEASURED_BYTES,
                };
                if is_done {
                    self.unloaded = Duration::from_secs_f64(measuring.weighted_seconds / measuring.bytes as f64);
                    self.measuring = None;
                }
            }
            Some(measuring) if ticket.number >= measuring.from => {
                measuring.queue_gone_at.get_or_insert(now);
            }
            None if !ticket.measures => {
                let per_second = (self.acknowledged - ticket.acknowledged_before) as f64 / seconds;
                let wanted = match least {
                    Some(least) => {
                        (per_second * allowed(least).max(ALLOWED_MIN_IF_SHORT).as_secs_f64()).max(BYTES_MIN as f64)
                    }
                    None => per_second * allowed(self.unloaded).max(self.allowed_min).as_secs_f64() + BYTES_MIN as f64,
                };
                // The limit reaches the wanted value in about one round trip, however many batches that has.
                self.limit += (wanted - self.limit) * (ticket.bytes as f64 / self.limit).min(1.0);
            }
            _ => {}
        }
    }
}

/// Returns the latency that is allowed if it is `unloaded` without a queue.
fn allowed(unloaded: Duration) -> Duration {
    2 * unloaded + unloaded.saturating_sub(SLOW_FROM)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH_BYTES: usize = 1_000_000;
    const STEP: Duration = Duration::from_micros(100);
    const DIRECT: Route = Route::Direct { broker: 1 };

    /// Producers that send as fast as their windows allow, to a broker that stores one batch after another.
    struct World {
        now: Instant,
        windows: Vec<Window>,
        /// The routes that batches take in turn, each with a delay of its own that is added to `delay`.
        routes: VecDeque<(Route, Duration)>,
        /// Time that the broker works on a batch of [`BATCH_BYTES`].
        work: Duration,
        /// Time that a batch takes besides, without keeping the broker busy.
        delay: Duration,
        busy_until: Instant,
        /// The same for the brokers that work beside that one. All other routes share it.
        others: HashMap<i32, Instant>,
        /// When each batch will be acknowledged, and its producer.
        under_way: VecDeque<(Instant, usize, Ticket)>,
    }

    impl World {
        fn new(work_ms: u64, delay_ms: u64) -> Self {
            let (now, work, delay) = (Instant::now(), Duration::from_millis(work_ms), Duration::from_millis(delay_ms));
            let routes = [(Route::Queued, Duration::ZERO)].into();
            Self {
                now,
                windows: Vec::new(),
                routes,
                work,
                delay,
                busy_until: now,
                others: HashMap::new(),
                under_way: VecDeque::new(),
            }
        }

        /// Creates producers whose batches take a direct route, with the delay of a loopback besides `delay_ms`.
        fn direct(producers: usize, work_ms: u64, delay_ms: u64) -> Self {
            let mut world = Self { routes: [(DIRECT, 2 * STEP)].into(), ..Self::new(work_ms, delay_ms) };
            (0..producers).for_each(|_| world.add_producer(0));
            world
        }

        fn work_on(&self, bytes: usize) -> Duration {
            self.work.mul_f64(bytes as f64 / BATCH_BYTES as f64)
        }

        fn add_producer(&mut self, since_1970_ms: u64) {
            self.windows.push(Window::new(self.now, Duration::from_millis(since_1970_ms), ALLOWED_MIN));
        }

        /// Returns the share of the time for which the broker was busy, and the median latency in milliseconds.
        fn run(&mut self, milliseconds: u64) -> (f64, u128) {
            let time = Duration::from_millis(milliseconds);
            let (until, mut latencies, mut stored) = (self.now + time, Vec::new(), 0);
            while self.now < until {
                let now = self.now;
                while let Some((_, producer, ticket)) = self.under_way.pop_front_if(|(at, ..)| *at <= now) {
                    latencies.push(now - ticket.began);
                    stored += ticket.bytes;
                    self.windows[producer].acknowledged(&ticket, now);
                }
                for producer in 0..self.windows.len() {
                    if !self.windows[producer].is_full(now) {
                        self.send(producer);
                    }
                }
                self.now += STEP;
            }
            latencies.sort();
            (
                self.work_on(stored).div_duration_f64(time),
                latencies.get(latencies.len() / 2).map_or(0, Duration::as_millis),
            )
        }

        fn send(&mut self, producer: usize) {
            self.routes.rotate_left(1);
            let (route, further) = self.routes[0];
            let fitted = if route == Route::Queued { usize::MAX } else { self.windows[producer].batch_bytes_max() };
            // The last record does not fill a batch to the byte.
            let bytes = BATCH_BYTES.min(fitted - 500);
            let work = self.work_on(bytes);
            let other = if let Route::Direct { broker } = route { self.others.get_mut(&broker) } else { None };
            let busy_until = other.unwrap_or(&mut self.busy_until);
            *busy_until = (*busy_until).max(self.now) + work;
            let at = *busy_until + self.delay + further;
            let ticket = self.windows[producer].begin(bytes, true, route, self.now);
            let place = self.under_way.partition_point(|(other, ..)| *other <= at);
            self.under_way.insert(place, (at, producer, ticket));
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
    fn short_window_keeps_the_broker_busy_on_short_and_long_links() {
        for (producers, work_ms, delay_ms, most_ms) in [
            (1, 1, 0, 1),
            (2, 1, 0, 2),
            (8, 1, 0, 8),
            (1, 1, 2, 5),
            (2, 1, 5, 12),
            (1, 1, 20, 56),
            (1, 2, 60, 180),
            (1, 20, 1, 22),
        ] {
            let mut world = World::direct(producers, work_ms, delay_ms);
            world.run(2_000);
            let (busy, latency_ms) = world.run(15_000);
            assert!(
                busy > 0.96 && latency_ms <= most_ms,
                "{producers}, {work_ms} + {delay_ms} ms: {busy}, {latency_ms} ms"
            );
        }
    }

    #[test]
    fn short_window_of_a_fast_broker_bridges_a_wait_for_a_core() {
        let mut world = World { work: Duration::from_micros(500), ..World::direct(1, 0, 0) };
        world.run(1_000);
        assert_eq!(world.run(1_000).1, ALLOWED_MIN_IF_SHORT.as_millis());
    }

    #[test]
    fn short_window_follows_a_link_that_gets_longer_and_shorter() {
        let mut world = World::direct(1, 1, 0);
        world.run(1_000);
        world.delay = Duration::from_millis(30);
        world.run(5_000);
        assert!(world.run(10_000).0 > 0.96);
        world.delay = Duration::ZERO;
        world.run(5_000);
        assert!(world.run(1_000).1 <= 1);
    }

    #[test]
    fn stalls_neither_lengthen_the_short_window_nor_cost_more_than_their_time() {
        for (delay_ms, most_ms) in [(0, 1), (20, 56)] {
            let (mut world, mut busy) = (World::direct(1, 1, delay_ms), 0.0);
            world.run(2_000);
            for _ in 0..20 {
                world.busy_until = world.busy_until.max(world.now) + Duration::from_millis(50);
                let (share, latency_ms) = world.run(500);
                assert!(latency_ms <= most_ms, "{latency_ms} ms");
                busy += share / 20.0;
            }
            assert!(busy > 0.88, "{delay_ms} ms: {busy} busy");
        }
    }

    #[test]
    fn short_window_keeps_many_brokers_busy() {
        for (brokers, work_ms, delay_ms) in [(3, 2, 0), (10, 10, 0), (10, 10, 20)] {
            let mut world = World::direct(1, work_ms, delay_ms);
            for broker in 2..=brokers {
                world.routes.push_back((Route::Direct { broker }, 2 * STEP));
                world.others.insert(broker, world.now);
            }
            world.run(2_000);
            let busy = world.run(10_000).0 / f64::from(brokers);
            assert!(busy > 0.95, "{brokers} brokers, {work_ms} + {delay_ms} ms: {busy} busy");
        }
    }

    #[test]
    fn near_broker_does_not_shrink_the_window_for_a_far_one() {
        let mut world = World::direct(1, 1, 0);
        world.routes.push_back((Route::Direct { broker: 2 }, Duration::from_millis(20)));
        world.run(2_000);
        assert!(world.run(10_000).0 > 0.96);
    }

    #[test]
    fn window_is_long_while_any_batches_wait_for_a_flush() {
        let mut world = World::direct(1, 1, 0);
        world.run(1_000);
        world.routes.push_back((Route::Queued, Duration::from_millis(2)));
        world.run(1_000);
        let (busy, latency_ms) = world.run(10_000);
        assert!(busy > 0.96 && latency_ms >= ALLOWED_MIN.as_millis(), "{busy} busy, {latency_ms} ms");
        assert!(world.windows[0].batch_bytes_max() >= BATCH_BYTES);
        world.routes.retain(|(route, _)| *route == DIRECT);
        world.run(5_000);
        assert!(world.run(1_000).1 <= 1);
    }

    #[test]
    fn batches_without_answer_stop_counting() {
        let now = Instant::now();
        let mut window = Window::new(now, Duration::ZERO, ALLOWED_MIN);
        let stuck = window.begin(2 * BYTES_MIN, true, Route::Queued, now);
        let later = now + STUCK_AFTER;
        assert!(window.is_full(later - STEP));
        assert!(!window.is_full(later));
        let next = window.begin(2 * BYTES_MIN, true, Route::Queued, later);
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
        while !world.windows[0].is_without_queue() {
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
        window.begin(2 * BYTES_MIN, false, Route::Queued, now);
        assert!(!window.is_full(now));
    }
}
