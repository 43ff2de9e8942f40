//! [`Env`]: the time, randomness and threads that the archive's procedures use.

use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use flowstone_protocol::Timestamp;
use futures::channel::oneshot;
use futures::future::{self, BoxFuture, Either};

/// The surroundings of the archive's procedures. A broker implements this on its runtime, the simulator on its world.
pub trait Env: Send + Sync + Debug {
    /// Returns the time of the wall clock, which may jump.
    fn now(&self) -> Timestamp;
    /// Returns the time by which data is deleted for its age; `None` while nothing may be. On a broker, that is the
    /// earliest clock of the cluster.
    fn earliest(&self) -> Option<Timestamp> {
        Some(self.now())
    }
    /// Returns the time since a fixed moment. It never falls.
    fn elapsed(&self) -> Duration;
    /// Waits until `duration` has passed.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Returns 128 random bits. Names of objects rely on them: no two processes may get the same sequence.
    fn random(&self) -> u128;
    /// Starts `work` on a thread that may compute and wait for a disk. Callers use [`blocking`].
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
}

/// Runs `work` on a thread that may block, and returns its result. The work goes on if the future is dropped.
pub async fn blocking<T: Send + 'static>(env: &dyn Env, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = oneshot::channel();
    env.spawn_blocking(Box::new(move || drop(sender.send(work()))));
    match result.await {
        Ok(result) => result,
        // Work is discarded only when the process stops.
        Err(oneshot::Canceled) => future::pending().await,
    }
}

/// Returns the result of `work`, or `None` if it takes longer than `limit`.
pub async fn timeout<T>(env: &dyn Env, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match future::select(pin!(work), env.sleep(limit)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
