//! Repeats what has failed for a passing cause, such as the attempts of a commit.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::delay_after;
use flowstone_notation::moment::now_ms;
use flowstone_tables::{Attempt, Change, Draft, Error, ErrorKind, Refusal, Result, Table, Version};
use tokio::time::{Instant, sleep};

const DELAYS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(5);
/// Number of commits that may overtake one in a row before that counts as a failure.
const OVERTAKEN_MAX: u32 = 20;
/// A refusal is lasting when it has been repeated for this long, and `REFUSALS_MIN` times.
const REFUSED_MAX: Duration = Duration::from_secs(15);
const REFUSALS_MIN: u32 = 5;
/// A refusal that comes this long after the last one's wait is another matter.
const REFUSALS_APART: Duration = Duration::from_secs(45);

/// How long an operation is repeated, and who is told of its failures.
#[derive(Clone)]
pub struct Patience {
    limit: Option<Duration>,
    tell: Arc<dyn Fn(&Error) + Send + Sync>,
    /// Time of the first failure, and the number of failures since.
    failed: Option<(Instant, u32)>,
    refusals: Option<Refusals>,
}

/// Refusals in a row.
#[derive(Clone, Copy)]
struct Refusals {
    first_at: Instant,
    last_at: Instant,
    count: u32,
}

impl Patience {
    /// Gives up `limit` after an operation's first failure, if ever. Calls `tell` before each wait.
    pub fn new(limit: Option<Duration>, tell: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self { limit, tell: Arc::new(tell), failed: None, refusals: None }
    }

    /// Waits for the time of the next attempt, or returns `error` if there is to be none.
    pub(crate) async fn wait(&mut self, error: Error) -> Result<()> {
        let (since, count) = self.failed.get_or_insert((Instant::now(), 0));
        *count = count.saturating_add(1);
        let asked = error.retry_after().unwrap_or_default();
        let delay = delay_after(*count, DELAYS).max(asked);
        let is_over = self.limit.is_some_and(|limit| since.elapsed() + asked >= limit);

        if error.kind() != ErrorKind::Refused {
            self.refusals = None;
        } else if self.count_refusal(Instant::now(), asked) || is_over {
            return Err(ErrorKind::Stopped.because(format!("{error}; remove the cause, and run the command again")));
        }
        if is_over || !error.is_passing() {
            return Err(error);
        }

        (self.tell)(&error);
        sleep(delay).await;
        Ok(())
    }

    /// Returns whether the refusals have become lasting. `asked` is the wait that the server wants between them.
    fn count_refusal(&mut self, now: Instant, asked: Duration) -> bool {
        let earlier = self.refusals.filter(|refusals| now - refusals.last_at < REFUSALS_APART + asked);
        let first_at = earlier.map_or(now, |refusals| refusals.first_at);
        let count = earlier.map_or(0, |refusals| refusals.count) + 1;
        self.refusals = Some(Refusals { first_at, last_at: now, count });
        count >= REFUSALS_MIN && now - first_at >= REFUSED_MAX
    }

    /// Returns the patience for another operation.
    fn renewed(&self) -> Self {
        Self { failed: None, refusals: None, ..self.clone() }
    }

    pub(crate) async fn repeat<T, F: Future<Output = Result<T>>>(&self, mut operation: impl FnMut() -> F) -> Result<T> {
        let mut patience = self.renewed();
        loop {
            match operation().await {
                Ok(done) => return Ok(done),
                Err(error) => patience.wait(error).await?,
            }
        }
    }

    /// Attempts `change` until it is committed or refused.
    pub(crate) async fn commit(&self, table: &Table, change: &Change) -> Result<Result<Version, Refusal>> {
        let mut patience = self.renewed();
        let mut draft = Draft::default();
        loop {
            match patience.attempt_among_others(table, change, &mut draft).await {
                Ok(outcome) => return Ok(outcome),
                Err(error) => patience.wait(error).await?,
            }
        }
    }

    /// Attempts `change`, and does so again while other commits overtake it.
    async fn attempt_among_others(
        &mut self,
        table: &Table,
        change: &Change,
        draft: &mut Draft,
    ) -> Result<Result<Version, Refusal>> {
        for _ in 0..OVERTAKEN_MAX {
            let began = Instant::now();
            match table.attempt_with(draft, change, now_ms(), rand::random()).await? {
                Attempt::Committed(version) => return table.publish().await.map(|()| Ok(*version)),
                Attempt::Refused(refusal) => return Ok(Err(refusal)),
                Attempt::Overtaken => {
                    // The catalog takes commits, so it may have refused earlier attempts only for a lock.
                    self.refusals = None;
                    // Writers that have collided must not start together again.
                    sleep(began.elapsed().min(*DELAYS.end()).mul_f64(rand::random())).await;
                }
            }
        }
        let message = format!("{OVERTAKEN_MAX} attempts to commit met a conflict; raise the writers' `--commit-every`");
        Err(ErrorKind::Unavailable.because(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of refusals, `apart` from each other, that makes them lasting.
    fn lasting_after(apart: Duration, asked: Duration) -> Option<u32> {
        let mut patience = Patience::new(None, |_| {});
        let began = Instant::now();
        (1..100).find(|&count| patience.count_refusal(began + apart * count, asked))
    }

    #[test]
    fn refusals_last_if_they_are_many_and_long_and_close_together() {
        assert_eq!(lasting_after(Duration::from_secs(1), Duration::ZERO), Some(16));
        assert_eq!(lasting_after(REFUSED_MAX, Duration::ZERO), Some(REFUSALS_MIN));
        assert_eq!(lasting_after(REFUSALS_APART, Duration::ZERO), None);
        assert_eq!(lasting_after(REFUSALS_APART, REFUSALS_APART), Some(REFUSALS_MIN));
    }

    #[tokio::test]
    async fn wait_that_would_pass_the_limit_is_not_begun() {
        let mut patience = Patience::new(Some(Duration::from_secs(60)), |_| panic!("it waits"));
        let asked = Some(Duration::from_secs(90));
        let busy = ErrorKind::Unavailable.because("busy").with_retry_after(asked);
        assert_eq!(patience.wait(busy.clone()).await, Err(busy));

        let frozen = ErrorKind::Refused.because("frozen").with_retry_after(asked);
        assert_eq!(patience.wait(frozen).await.unwrap_err().kind(), ErrorKind::Stopped);
    }
}
