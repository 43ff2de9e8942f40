//! [`Runtime`]: the clocks, randomness and threads of a real broker.

use std::time::{Duration, Instant};

use flowstone_archive::Env;
use flowstone_broker_node::clock::ClusterClock;
use flowstone_protocol::Timestamp;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

#[derive(Debug)]
pub struct Runtime {
    began: Instant,
    tokio: Handle,
    clock: ClusterClock,
}

impl Runtime {
    /// Must be called on a tokio runtime.
    pub fn current() -> Self {
        Self::with_clock(ClusterClock::default())
    }

    /// Like [`Self::current`], but takes the time from `clock` and not from the machine.
    pub fn with_clock(clock: ClusterClock) -> Self {
        Self { began: Instant::now(), tokio: Handle::current(), clock }
    }
}

impl Env for Runtime {
    fn now(&self) -> Timestamp {
        self.clock.stamp()
    }

    fn earliest(&self) -> Option<Timestamp> {
        self.clock.earliest()
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.tokio.spawn_blocking(work);
    }
}
