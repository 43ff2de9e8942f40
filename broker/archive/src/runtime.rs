//! [`Runtime`]: the clocks, randomness and threads of a real broker.

use std::time::{Duration, Instant};

use flowstone_archive::Env;
use flowstone_protocol::Timestamp;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

#[derive(Debug)]
pub struct Runtime {
    began: Instant,
    tokio: Handle,
}

impl Runtime {
    /// Must be called on a tokio runtime.
    pub fn current() -> Self {
        Self { began: Instant::now(), tokio: Handle::current() }
    }
}

impl Env for Runtime {
    fn now(&self) -> Timestamp {
        flowstone_broker_config::now()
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
