//! [`Rare`]: makes it cheap for a busy task to wait for something that hardly ever happens.
//!
//! A connection's task waits for its socket, and also for a shutdown, the end of its login and its timeouts. Each time
//! it runs, it polls all of these, and each poll takes a lock, some of them shared by all connections.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Completes like the future `F`, but polls it only if `F` itself has woken the task.
#[derive(Debug)]
pub struct Rare<F> {
    future: F,
    /// The waker that `future` got at its last poll; `None` if it must be polled in any case.
    signal: Option<Arc<Signal>>,
}

#[derive(Debug)]
struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F> Rare<F> {
    pub fn new(future: F) -> Self {
        Self { future, signal: None }
    }

    pub fn get(&self) -> &F {
        &self.future
    }

    /// Returns the future for a change, such as a new deadline. The next poll then reaches it.
    pub fn change(&mut self) -> &mut F {
        self.signal = None;
        &mut self.future
    }
}

impl<F: Future + Unpin> Future for Rare<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let still_waits = |it: &Signal| !it.is_woken.load(Ordering::Acquire) && it.task.will_wake(cx.waker());
        if self.signal.as_deref().is_some_and(still_waits) {
            return Poll::Pending;
        }
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(false), task: cx.waker().clone() });
        let polled = Pin::new(&mut self.future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(&signal))));
        self.signal = polled.is_pending().then_some(signal);
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::poll_fn;

    use super::*;

    #[test]
    fn a_future_is_polled_again_only_after_its_wake_a_change_or_a_move_to_another_task() {
        let (polls, inner) = (Cell::new(0), RefCell::new(None));
        let mut rare = Rare::new(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            inner.replace(Some(cx.waker().clone()));
            Poll::<()>::Pending
        }));
        let tasks = [(); 2].map(|()| Arc::new(Signal { is_woken: false.into(), task: Waker::noop().clone() }));
        let wakers = tasks.clone().map(Waker::from);
        let poll_twice = |rare: &mut (dyn Future<Output = ()> + Unpin), task: usize| {
            for _ in 0..2 {
                assert!(Pin::new(&mut *rare).poll(&mut Context::from_waker(&wakers[task])).is_pending());
            }
            polls.get()
        };
        let wake = || {
            inner.take().expect("it was polled").wake();
            tasks.each_ref().map(|task| task.is_woken.swap(false, Ordering::Relaxed))
        };
        assert_eq!(poll_twice(&mut rare, 0), 1);
        assert_eq!(wake(), [true, false]);
        assert_eq!(poll_twice(&mut rare, 0), 2);
        rare.change();
        assert_eq!(poll_twice(&mut rare, 0), 3);
        assert_eq!(poll_twice(&mut rare, 1), 4);
        assert_eq!(wake(), [false, true]);
    }
}
