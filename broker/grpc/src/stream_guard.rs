//! Controls a client's produce or fetch stream. Ends the stream when the broker stops or the client's login ends, and
//! pauses the stream when a quota is used up.

use std::future::ready;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, Load, ReadTurn, TopicRef, Usage, WriteTurn};
use flowstone_broker_node::node::Node;
use flowstone_protocol::{Error, TopicId};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tokio::time::{Sleep, sleep};

/// Detects when a client's produce or fetch stream must end, pause for a quota, or have its permissions rechecked.
pub(super) struct StreamGuard {
    caller: Caller,
    /// Notifications for a client's produce or fetch stream: `Ok` after each change of the access rules, and an error
    /// when that stream has to end.
    events: BoxStream<'static, Result<(), Error>>,
    /// Timer of the current pause for a quota.
    pause: Option<Pin<Box<Sleep>>>,
    /// Total length of the stream's quota pauses that have not been reported to the client yet.
    unreported: Duration,
    /// The limit that has last held a write up, for people.
    cause: String,
    reads: ReadTurn,
    writes: WriteTurn,
    /// The turn of the request that waits before it writes, and since when it waits.
    line: Option<(Turn, Instant)>,
}

/// Gives the pause after a request that has waited in line.
type Turn = BoxFuture<'static, Result<Duration, Error>>;

impl StreamGuard {
    pub(super) fn new(node: &Node, caller: &Caller) -> Self {
        let events = stream::unfold((node.drained(), caller.watch()), |(mut drained, mut watch)| async move {
            let event = tokio::select! {
                biased;
                () = &mut drained => Err(Error::shutting_down()),
                changed = watch.changed() => changed,
            };
            Some((event, (drained, watch)))
        });
        Self {
            caller: caller.clone(),
            events: events.boxed(),
            pause: None,
            unreported: Duration::ZERO,
            cause: String::new(),
            reads: ReadTurn::default(),
            writes: WriteTurn::default(),
            line: None,
        }
    }

    /// Returns whether the access rules have changed since the last call. The task is woken at the next change.
    ///
    /// # Errors
    /// Fails if the client's stream has to end, for example because the broker is stopping. Do not call this again
    /// after an error.
    pub(super) fn poll_rules_changed(&mut self, cx: &mut Context<'_>) -> Result<bool, Error> {
        let mut has_changed = false;
        while let Poll::Ready(Some(event)) = self.events.poll_next_unpin(cx) {
            event?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Returns the load of writing or reading `bytes` of a topic. The topic is `None` if its id is malformed.
    pub(super) fn load(&self, node: &Node, usage: Usage, topic: Option<TopicId>, bytes: usize) -> Load {
        self.caller.load(&node.table, usage, bytes, topic.map(|id| (TopicRef::Id(id), bytes)))
    }

    /// Charges bytes or requests to the client's own quotas. Begins a pause if a quota is used up.
    pub(super) fn charge(&mut self, usage: Usage, amount: usize) {
        self.charge_load(&Load::new(usage, amount));
    }

    /// Charges a load that is served at once. Begins a pause if a quota is used up.
    pub(super) fn charge_load(&mut self, load: &Load) {
        let pause = self.caller.charge(load);
        if !pause.is_zero() {
            self.cause = self.caller.slowed_by(load);
        }
        self.pause_for(pause);
    }

    /// Like [`Self::charge_load`], for records that are sent.
    pub(super) fn charge_read(&mut self, load: &Load) {
        let pause = self.caller.charge(load);
        if !pause.is_zero() {
            self.reads.pause(pause, Instant::now());
        }
        self.pause_for(pause);
    }

    /// Returns whether the stream must pause before it sends records of `load`. The task is woken when the pause ends.
    pub(super) fn must_wait_to_read(&mut self, load: &Load, cx: &mut Context<'_>) -> bool {
        let wait = self.reads.wait(self.caller.owed(load), Instant::now());
        self.pause_for(wait);
        self.is_throttled(cx)
    }

    /// Returns whether the stream's newest request must wait before it writes `load`. If so, the load is charged when
    /// [`Self::poll_line`] is ready, and the request's buffer space in `held` is free for other clients.
    pub(super) fn lines_up(&mut self, load: &Load, is_answered: bool, held: &CallReservations) -> bool {
        if !self.writes.must_wait(self.caller.owed(load)) {
            return false;
        }
        held.free_oldest();
        self.cause = self.caller.slowed_by(load);
        let turn = self.caller.line_up(load.clone(), is_answered).unwrap_or_else(|error| Box::pin(ready(Err(error))));
        self.line = Some((turn, Instant::now()));
        true
    }

    /// Polls until the request that waits may start.
    ///
    /// # Errors
    /// `OVERLOADED` if too many requests wait. The stream must end, since later requests must not pass this one.
    pub(super) fn poll_line(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some((turn, since)) = &mut self.line else { return Poll::Ready(Ok(())) };
        let Poll::Ready(pause) = turn.poll_unpin(cx) else { return Poll::Pending };
        self.unreported += since.elapsed();
        self.line = None;
        Poll::Ready(pause.map(|pause| self.pause_for(pause)))
    }

    fn pause_for(&mut self, wait: Duration) {
        if wait.is_zero() {
            return;
        }
        let now = tokio::time::Instant::now();
        let left = self.pause.as_ref().map_or(Duration::ZERO, |pause| pause.deadline().saturating_duration_since(now));
        if wait > left {
            self.unreported += wait - left;
            self.pause = Some(Box::pin(sleep(wait)));
        }
    }

    /// Returns whether a quota pauses the stream. The task is woken when the pause ends.
    pub(super) fn is_throttled(&mut self, cx: &mut Context<'_>) -> bool {
        self.pause.take_if(|pause| pause.poll_unpin(cx).is_ready());
        self.pause.is_some()
    }

    /// Names the limit for which a write waits or the stream pauses. Returns an empty text if neither does.
    pub(super) fn throttled_by(&self) -> String {
        if self.pause.is_some() || self.line.is_some() { self.cause.clone() } else { String::new() }
    }

    /// Returns the total length, in milliseconds, of the quota throttling pauses that have begun since the last call.
    pub(super) fn take_throttled_ms(&mut self) -> u32 {
        u32::try_from(std::mem::take(&mut self.unreported).as_millis()).unwrap_or(u32::MAX)
    }
}
