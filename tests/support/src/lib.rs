//! What the tests of several crates share: child processes ([`Process`]), the program
//! ([`flowstone_binary`]), ports ([`free_address`]), the [`stores`] of all releases, a real [`postgres`], and
//! waiting for a condition with a time limit.
//!
//! | the test waits for | async | blocking |
//! |---|---|---|
//! | a condition | [`until`] | [`blocking::until`] |
//! | a condition, with a limit of its own | [`until_within`] | [`blocking::until_within`] |
//! | a future | [`soon`], [`within`] | |
//!
//! A condition is a closure that returns a [`Look`]: a `bool`, an `Option`, or a `Result` whose error says what the
//! closure saw instead.

mod binary;
pub mod blocking;
mod ports;
pub mod postgres;
mod process;
pub mod stores;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::binary::{flowstone_binary, profile_folder};
pub use self::ports::{dev_port_flags, free_address, free_block};
pub use self::process::Process;

/// Maximum time for a wait that names no limit of its own. After it, the test fails.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Settings that the tests' brokers get before a test's own, because they save processor time. With the default of 50
/// partitions, a first group on three brokers creates 528 files instead of 88. The brokers of `flowstone dev`, of
/// `TestBroker` and of the program `chaos` keep the defaults.
pub const LIGHT_SETTINGS: [(&str, &str); 2] = [("cluster.internal_partitions", "2"), ("storage.busy_poll", "false")];

/// Result of one check of a condition.
pub trait Look {
    /// Value that the wait returns.
    type Found;

    /// Returns the value if the condition holds. Otherwise returns a text for the panic message, which may be empty.
    fn found(self) -> Result<Self::Found, String>;
}

impl Look for bool {
    type Found = ();

    fn found(self) -> Result<(), String> {
        if self { Ok(()) } else { Err(String::new()) }
    }
}

impl<T> Look for Option<T> {
    type Found = T;

    fn found(self) -> Result<T, String> {
        self.ok_or(String::new())
    }
}

impl<T> Look for Result<T, String> {
    type Found = T;

    fn found(self) -> Self {
        self
    }
}

/// Waits for `future`. Panics with `what` in the message after [`PATIENCE`], so that a hanging future fails one test
/// instead of blocking the whole run.
pub fn soon<F: Future>(what: &str, future: F) -> impl Future<Output = F::Output> {
    within(PATIENCE, what, future)
}

/// Like [`soon`], but panics after `limit`.
pub async fn within<F: Future>(limit: Duration, what: &str, future: F) -> F::Output {
    match timeout(limit, future).await {
        Ok(value) => value,
        Err(_) => give_up(limit, what, ""),
    }
}

/// Calls `look` repeatedly until the condition holds. Panics after [`PATIENCE`], with `what` and the last error of
/// `look` in the message.
pub fn until<L: Look>(what: &str, look: impl AsyncFnMut() -> L) -> impl Future<Output = L::Found> {
    until_within(PATIENCE, what, look)
}

/// Like [`until`], but panics after `limit`.
pub async fn until_within<L: Look>(limit: Duration, what: &str, mut look: impl AsyncFnMut() -> L) -> L::Found {
    let began = Instant::now();
    let mut instead = String::new();
    while let Ok(seen) = timeout_at(began + limit, look()).await.map(L::found) {
        instead = match seen {
            Ok(found) => return found,
            Err(instead) => instead,
        };
        if began.elapsed() >= limit {
            break;
        }
        sleep(pause(began.elapsed())).await;
    }
    give_up(limit, what, &instead)
}

/// Returns the pause before the next check. It grows with the wait, so that long waits cost little processor time.
fn pause(waited: Duration) -> Duration {
    (waited / 50).clamp(Duration::from_millis(2), Duration::from_millis(20))
}

#[track_caller]
fn give_up(limit: Duration, what: &str, instead: &str) -> ! {
    let colon = if instead.is_empty() { "" } else { ": " };
    panic!("{what}: not within {limit:?}{colon}{instead}")
}
