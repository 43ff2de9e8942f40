//! Keeps a thread that serves sockets awake for a client that sends one small write after another.
//!
//! The thread would sleep twice per write: until the answer is ready, and until the next request arrives. In a virtual
//! machine, waking it can take longer than the write. So it looks at its sockets in a loop instead, which is called
//! polling. That costs processor time, so it becomes rare for a client whose waits are long. It stops while many
//! clients write in turn: they keep the thread awake, and their work needs the cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flowstone_replication::{POLLED_WRITE_BYTES_MAX, PollBackoff};
use parking_lot::Mutex;

/// Maximum time for which a thread polls for one answer or one request. It covers a flush on a fast disk.
const POLL_MAX: Duration = Duration::from_micros(500);
/// Maximum number of other clients' writes during a client's last three, up to which the thread polls for that client.
/// Two writes would say too little: among many clients, the last of one turn is often the first of the next.
const OTHERS_MAX: u64 = 6;

/// Polls on behalf of all clients of a broker, so that at most one thread does.
#[derive(Debug, Default)]
pub struct Poller {
    /// When the polling task ends; `None` if there is no such task. No other lock is taken while this one is held.
    until: Mutex<Option<Instant>>,
    /// Number of writes that all clients have sent.
    writes: AtomicU64,
}

impl Poller {
    fn poll_until(self: &Arc<Self>, until: Instant) {
        if self.until.lock().replace(until).is_none() {
            tokio::spawn(Arc::clone(self).run());
        }
    }

    async fn run(self: Arc<Self>) {
        loop {
            // Tokio runs all other tasks. It also looks at the sockets, unless another of its threads waits for them.
            tokio::task::yield_now().await;
            if self.until.lock().take_if(|until| *until <= Instant::now()).is_some() {
                return;
            }
            // The client, or the thread of its partition, may be waiting for this core.
            std::thread::yield_now();
        }
    }
}

/// Follows the writes on one stream or connection, and starts the [`Poller`] when that is likely to help.
#[derive(Debug)]
pub struct BusyPoll {
    /// `None` if `storage.busy_poll` is off.
    poller: Option<Arc<Poller>>,
    /// Value of [`Poller::writes`] before each of the client's last two writes, the older one first.
    last_writes: [Option<u64>; 2],
    waits: Waits,
}

impl BusyPoll {
    pub fn new(poller: Option<Arc<Poller>>) -> Self {
        Self { poller, last_writes: [None; 2], waits: Waits::default() }
    }

    /// Notes that a write of `bytes` bytes has arrived. `is_alone` says whether all earlier requests are answered.
    pub fn received(&mut self, bytes: usize, is_alone: bool) {
        let Some(poller) = &self.poller else { return };
        let before = poller.writes.fetch_add(1, Ordering::Relaxed);
        let [older, newer] = self.last_writes;
        self.last_writes = [newer, Some(before)];
        let has_few_others = older.is_some_and(|older| before - older - 2 <= OTHERS_MAX);
        let is_small_and_alone = has_few_others && is_alone && bytes <= POLLED_WRITE_BYTES_MAX;
        if is_small_and_alone || !self.waits.is_off() {
            self.change(|waits, now| waits.received(is_small_and_alone, now));
        }
    }

    /// Notes that an answer is about to be sent.
    pub fn answered(&mut self) {
        if !self.waits.is_off() {
            self.change(Waits::answered);
        }
    }

    fn change(&mut self, change: impl FnOnce(&mut Waits, Instant)) {
        let Some(poller) = &self.poller else { return };
        change(&mut self.waits, Instant::now());
        if let Some(until) = self.waits.polls_until {
            poller.poll_until(until);
        }
    }
}

/// Decides for which of a client's waits to poll.
#[derive(Debug, Default)]
struct Waits {
    /// Whether the client's only unanswered request is a small write.
    awaits_answer: bool,
    /// End of the poll for the current wait; `None` if there is no poll.
    polls_until: Option<Instant>,
    requests: PollBackoff,
    answers: PollBackoff,
}

impl Waits {
    /// Returns whether nothing but a small write can change the state. The clock need not be read then.
    fn is_off(&self) -> bool {
        !self.awaits_answer && self.polls_until.is_none()
    }

    fn received(&mut self, is_small_and_alone: bool, now: Instant) {
        let polled_for_request = self.polls_until.take().filter(|_| !self.awaits_answer);
        self.awaits_answer = is_small_and_alone;
        let Some(until) = polled_for_request else { return };
        let is_quick = is_small_and_alone && now < until;
        self.requests.polled(is_quick);
        // Only a quick client gets a poll for its answer. Otherwise many slow clients would keep the thread busy.
        self.polls_until = (is_quick && self.answers.is_due()).then(|| now + POLL_MAX);
    }

    fn answered(&mut self, now: Instant) {
        let polled_until = self.polls_until.take();
        if !std::mem::take(&mut self.awaits_answer) {
            // If there was a poll, it was for the next write, and another kind of request came instead.
            if polled_until.is_some() {
                self.requests.polled(false);
            }
            return;
        }
        if let Some(until) = polled_until {
            self.answers.polled(now < until);
        }
        self.polls_until = self.requests.is_due().then(|| now + POLL_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_micros(100);
    const LONG: Duration = Duration::from_millis(5);

    /// Runs 1000 small writes, one after another. Returns the numbers of polls for answers and for requests.
    fn polls(waits: &mut Waits, now: &mut Instant, answer_takes: Duration, client_takes: Duration) -> (u32, u32) {
        let (mut for_answers, mut for_requests) = (0, 0);
        for _ in 0..1000 {
            waits.received(true, *now);
            for_answers += u32::from(waits.polls_until.is_some());
            *now += answer_takes;
            waits.answered(*now);
            for_requests += u32::from(waits.polls_until.is_some());
            *now += client_takes;
        }
        (for_answers, for_requests)
    }

    #[test]
    fn only_short_waits_of_a_quick_client_are_polled_for() {
        let (mut waits, mut now) = (Waits::default(), Instant::now());
        assert_eq!(polls(&mut waits, &mut now, SHORT, SHORT), (999, 1000));
        let slow_disk = polls(&mut waits, &mut now, LONG, SHORT);
        assert!(slow_disk.0 < 15 && slow_disk.1 == 1000, "{slow_disk:?}");
        let slow_client = polls(&mut waits, &mut now, SHORT, LONG);
        assert!(slow_client.0 <= 1 && slow_client.1 < 15, "{slow_client:?}");
        let quick_again = polls(&mut waits, &mut now, SHORT, SHORT);
        assert!(quick_again.0 > 450 && quick_again.1 > 700, "{quick_again:?}");
    }

    #[test]
    fn other_requests_between_the_writes_make_polls_rare() {
        let (mut waits, now, mut polls) = (Waits::default(), Instant::now(), 0);
        for _ in 0..1000 {
            waits.received(true, now);
            waits.answered(now);
            polls += u32::from(waits.polls_until.is_some());
            waits.answered(now);
        }
        assert!(polls < 15, "{polls}");
    }

    #[tokio::test]
    async fn many_clients_that_write_in_turn_start_no_poll() {
        for (clients, rounds, polls) in [(1, 2, false), (1, 3, true), (4, 3, true), (5, 100, false)] {
            let poller = Arc::new(Poller::default());
            let mut all: Vec<_> = (0..clients).map(|_| BusyPoll::new(Some(Arc::clone(&poller)))).collect();
            for turn in 0..clients * rounds {
                all[turn % clients].received(100, true);
                all[turn % clients].answered();
            }
            assert_eq!(poller.until.lock().is_some(), polls, "{clients} clients, {rounds} rounds");
        }
    }

    #[tokio::test]
    async fn large_or_overlapping_writes_start_no_poll_and_a_poll_ends_by_itself() {
        let poller = Arc::new(Poller::default());
        let mut client = BusyPoll::new(Some(Arc::clone(&poller)));
        for _ in 0..3 {
            client.received(POLLED_WRITE_BYTES_MAX + 1, true);
            client.answered();
        }
        client.received(100, true);
        client.received(100, false);
        client.answered();
        client.answered();
        assert_eq!(*poller.until.lock(), None);

        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        for _ in 0..3 {
            client.received(100, true);
            client.answered();
        }
        assert_eq!(tasks(), 1);
        let ended = async {
            while tasks() > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), ended).await.unwrap();
        assert_eq!(*poller.until.lock(), None);
    }
}
