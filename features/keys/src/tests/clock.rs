//! [`Clock`]: virtual time, in which blocking work takes a random while.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_protocol::Timestamp;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

type Work = Box<dyn FnOnce() + Send>;

pub(super) struct Clock {
    now: Mutex<Duration>,
    /// What happens when, and whether it is blocking work.
    due: Mutex<BTreeMap<Duration, Vec<(Work, bool)>>>,
    random: Mutex<StdRng>,
    pub(super) jobs: AtomicU64,
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

impl Clock {
    pub(super) fn new(seed: u64) -> Self {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Self { now: Mutex::default(), due: Mutex::default(), random, jobs: AtomicU64::new(0) }
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.random.lock().random_range(0..end.max(1))
    }

    /// Returns a short time, and now and then a far longer one.
    pub(super) fn delay(&self) -> Duration {
        let micros_max = if self.below(10) == 0 { 20_000 } else { 500 };
        Duration::from_micros(self.below(micros_max))
    }

    /// Moves to the next time at which something happens, and lets it happen.
    pub(super) fn tick(&self) {
        let (at, due) = self.due.lock().pop_first().expect("the test waits for ever");
        *self.now.lock() = at;
        due.into_iter().for_each(|(work, _)| work());
    }

    /// Discards the blocking work that has not begun, as the end of a process does.
    pub(super) fn kill_jobs(&self) {
        self.due.lock().values_mut().for_each(|due| due.retain(|(_, is_job)| !is_job));
    }

    fn plan(&self, after: Duration, work: Work, is_job: bool) {
        self.due.lock().entry(self.elapsed() + after).or_default().push((work, is_job));
    }
}

impl Env for Clock {
    fn now(&self) -> Timestamp {
        Timestamp::new(0).after(self.elapsed())
    }

    fn elapsed(&self) -> Duration {
        *self.now.lock()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let (timer, expired) = oneshot::channel();
        self.plan(duration, Box::new(move || timer.send(()).unwrap_or(())), false);
        Box::pin(async move { expired.await.unwrap_or(()) })
    }

    fn random(&self) -> u128 {
        self.random.lock().random()
    }

    fn spawn_blocking(&self, work: Work) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
        self.plan(self.delay(), work, true);
    }
}
