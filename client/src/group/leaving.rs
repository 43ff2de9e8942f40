//! Makes a member leave its consumer group when the program exits while the member's background task is still running.
//! Without this module, the following could happen:
//!
//! 1. `main` returns or unwinds, and its [`GroupConsumer`](crate::GroupConsumer) is dropped.
//! 2. The runtime drops the session task and its connections before the task has told the coordinator.
//! 3. The group would keep the member's partitions for a whole session timeout.
//!
//! To prevent this, dropping the session task blocks briefly while a thread with its own runtime notifies the
//! coordinator.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::session::Session;
use crate::locked;

/// Total time that an exiting program waits for its group members to leave their groups.
const LEAVE_MAX: Duration = Duration::from_secs(1);

/// Runs a consumer group member's session with its coordinator until the session ends. If this future is dropped before
/// that, the member leaves the group.
pub(crate) async fn run(session: Session) {
    let mut leaving = LeaveWhenDropped(Some(Arc::new(session)));
    if let Some(session) = leaving.0.clone() {
        session.run().await;
    }
    leaving.0 = None;
}

/// Guard that leaves the consumer group if it is dropped while the session is still running. Contains `None` once the
/// session has ended normally.
struct LeaveWhenDropped(Option<Arc<Session>>);

impl Drop for LeaveWhenDropped {
    fn drop(&mut self) {
        let Some(session) = self.0.take().filter(|session| session.is_member()) else { return };
        let began = Instant::now();
        let until = began + locked(&LEAVE_WAIT).left(began);
        // Use a thread, because a runtime that is shutting down cannot start another runtime.
        let leaving = std::thread::Builder::new().name("flowstone-leave".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let told = runtime.map(|runtime| {
                let told =
                    runtime.block_on(async { tokio::time::timeout_at(until.into(), session.leave_anew()).await });
                // Dropping the runtime would wait for an unfinished name lookup, which may take longer than the limit.
                runtime.shutdown_background();
                told
            });
            if !matches!(told, Ok(Ok(Ok(())))) {
                tracing::debug!(
                    ?told,
                    "cannot notify the coordinator that this member left; its session will time out"
                );
                let mut vain = locked(&LEAVE_WAIT);
                *vain = vain.add(began, Instant::now());
            }
            session.shared.ended(None);
        });
        if let Ok(leaving) = leaving {
            drop(leaving.join());
        }
    }
}

/// Time that this process has spent waiting for unresponsive coordinators while its consumers leave their groups.
/// Consumers that leave right after one another share one timeout, so a dead cluster delays the program's exit only
/// once. A consumer gets the full timeout again once the interval `TOGETHER` has passed since the last failed attempt
/// to leave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LeaveWait {
    spent: Duration,
    /// Time at which a member that was leaving its consumer group last gave up waiting for the coordinator's response.
    at: Option<Instant>,
}

/// Interval within which leaving consumers share one timeout for unresponsive coordinators. A consumer that starts to
/// leave its group this soon after another consumer's attempt failed gets only the rest of that timeout.
const TOGETHER: Duration = Duration::from_millis(100);

impl LeaveWait {
    /// Returns how long a member that leaves its group now may wait for the coordinator.
    fn left(self, now: Instant) -> Duration {
        match self.at {
            Some(at) if now < at + TOGETHER => LEAVE_MAX.saturating_sub(self.spent),
            _ => LEAVE_MAX,
        }
    }

    /// Adds the interval `from..to` to the time spent waiting for unresponsive coordinators, and returns the new total.
    /// In that interval, a consumer tried to leave its group and got no response.
    fn add(self, from: Instant, to: Instant) -> Self {
        Self { spent: LEAVE_MAX - self.left(from) + (to - from), at: Some(to) }
    }
}

/// Total time that this process's consumers have waited for unresponsive coordinators while leaving their groups. The
/// lock is held only briefly.
static LEAVE_WAIT: Mutex<LeaveWait> = Mutex::new(LeaveWait { spent: Duration::ZERO, at: None });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_without_answer_share_one_time_limit() {
        let (start, wait) = (Instant::now(), LEAVE_MAX * 3 / 4);
        let first = LeaveWait::default().add(start, start + wait);
        assert_eq!(first.left(start + wait), LEAVE_MAX - wait);
        let end = start + LEAVE_MAX;
        let second = first.add(start + wait, end);
        assert_eq!(second.left(end), Duration::ZERO);
        assert_eq!(second.left(end + TOGETHER), LEAVE_MAX, "another program, or another runtime of a test");
    }
}
