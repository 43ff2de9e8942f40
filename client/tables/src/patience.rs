//! Repeats what has failed for a passing cause, such as the attempts of a commit.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_backoff::delay_after;
use flowstone_notation::moment::now_ms;
use flowstone_tables::{Attempt, Change, Error, ErrorKind, Refusal, Result, Table, Version};
use tokio::time::{Instant, sleep};

const DELAYS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(5);
/// Number of commits that may overtake one in a row before that counts as a failure.
const OVERTAKEN_MAX: u32 = 20;

/// How long an operation is repeated, and who is told of its failures.
#[derive(Clone)]
pub struct Patience {
    limit: Option<Duration>,
    tell: Arc<dyn Fn(&Error) + Send + Sync>,
    /// Time of the first failure, and the number of failures since.
    failed: Option<(Instant, u32)>,
}

impl Patience {
    /// Gives up `limit` after an operation's first failure, if ever. Calls `tell` before each wait.
    pub fn new(limit: Option<Duration>, tell: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self { limit, tell: Arc::new(tell), failed: None }
    }

    /// Waits for the time of the next attempt, or returns `error` if there is to be none.
    pub(crate) async fn wait(&mut self, error: Error) -> Result<()> {
        let (since, count) = self.failed.get_or_insert((Instant::now(), 0));
        if !error.is_passing() || self.limit.is_some_and(|limit| since.elapsed() >= limit) {
            return Err(error);
        }
        (self.tell)(&error);
        *count = count.saturating_add(1);
        sleep(delay_after(*count, DELAYS)).await;
        Ok(())
    }

    pub(crate) async fn repeat<T, F: Future<Output = Result<T>>>(&self, mut operation: impl FnMut() -> F) -> Result<T> {
        let mut patience = Self { failed: None, ..self.clone() };
        loop {
            match operation().await {
                Ok(done) => return Ok(done),
                Err(error) => patience.wait(error).await?,
            }
        }
    }

    /// Attempts `change` until it is committed or refused.
    pub(crate) async fn commit(&self, table: &Table, change: &Change) -> Result<Result<Version, Refusal>> {
        self.repeat(|| async {
            for _ in 0..OVERTAKEN_MAX {
                let began = Instant::now();
                match table.attempt(change, now_ms(), rand::random()).await? {
                    Attempt::Committed(version) => return table.publish().await.map(|()| Ok(*version)),
                    Attempt::Refused(refusal) => return Ok(Err(refusal)),
                    // Writers that have collided must not start together again.
                    Attempt::Overtaken => sleep(began.elapsed().min(*DELAYS.end()).mul_f64(rand::random())).await,
                }
            }
            let message =
                format!("{OVERTAKEN_MAX} attempts to commit met a conflict; raise the writers' `--commit-every`");
            Err(ErrorKind::Unavailable.because(message))
        })
        .await
    }
}
