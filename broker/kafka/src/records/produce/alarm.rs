//! [`Alarm`]: one timer for the timeouts of all `Produce` requests of a connection.
//!
//! Nearly every request is answered long before its timeout. A timer of its own would take the lock of the runtime's
//! timers twice. This one stays set for an earlier request, and moves on to the current deadline when it rings.

use std::pin::Pin;
use std::task::Context;

use flowstone_broker_net::sockets::rare::Rare;
use futures::FutureExt;
use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Default)]
pub(super) struct Alarm(Option<Rare<Pin<Box<Sleep>>>>);

impl Alarm {
    /// Returns whether `deadline` has passed. If not, the task of `cx` is woken by then.
    pub(super) fn has_passed(&mut self, deadline: Instant, cx: &mut Context<'_>) -> bool {
        let timer = self.0.get_or_insert_with(|| Rare::new(Box::pin(sleep_until(deadline))));
        if timer.get().deadline() > deadline {
            timer.change().set(sleep_until(deadline));
        }
        while timer.poll_unpin(cx).is_ready() {
            if timer.get().deadline() == deadline {
                return true;
            }
            timer.change().set(sleep_until(deadline));
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn an_alarm_rings_at_the_latest_deadline_whether_that_is_earlier_or_later() {
        let (soon, later, never) = (Duration::from_millis(5), Duration::from_millis(20), Duration::from_secs(3_600));
        for (abandoned, awaited) in [(soon, later), (never, later)] {
            let (mut alarm, start) = (Alarm::default(), Instant::now());
            poll_fn(|cx| Poll::Ready(alarm.has_passed(start + abandoned, cx))).await;
            poll_fn(|cx| if alarm.has_passed(start + awaited, cx) { Poll::Ready(()) } else { Poll::Pending }).await;
            assert!(start.elapsed() >= awaited);
        }
    }
}
