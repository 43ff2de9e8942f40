//! A deterministic executor for the tasks of one broker process, or of the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;

/// The tasks of a process. Dropping this ends them wherever they wait, as a crash does.
#[derive(Default)]
pub(crate) struct Tasks {
    futures: BTreeMap<u64, (LocalBoxFuture<'static, ()>, Waker)>,
    /// Tasks run in the order of their numbers. Some channels wake their receivers in a random order.
    woken: Arc<Mutex<BTreeSet<u64>>>,
    spawned: u64,
    /// Number of polls after which the tasks starve; `None` for no limit.
    pub(crate) polls_left: Option<u64>,
}

struct TaskWaker {
    number: u64,
    woken: Arc<Mutex<BTreeSet<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().insert(self.number);
    }
}

impl Tasks {
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.spawned += 1;
        let waker = Waker::from(Arc::new(TaskWaker { number: self.spawned, woken: Arc::clone(&self.woken) }));
        waker.wake_by_ref();
        self.futures.insert(self.spawned, (Box::pin(task), waker));
    }

    /// Polls the tasks until all of them wait. Returns whether it has polled one.
    pub(crate) fn run(&mut self) -> bool {
        let mut has_polled = false;
        while self.polls_left != Some(0) {
            let Some(number) = self.woken.lock().pop_first() else { break };
            has_polled = true;
            self.polls_left = self.polls_left.map(|left| left - 1);
            if let Some((future, waker)) = self.futures.get_mut(&number)
                && future.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
            {
                self.futures.remove(&number);
            }
        }
        has_polled
    }
}
