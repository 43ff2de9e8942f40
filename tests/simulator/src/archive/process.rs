//! [`Process`]: the way from a broker's tasks to the simulated world, and their clocks and random numbers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_archive::Env;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_protocol::{Timestamp, TopicPartition};
use flowstone_replication::{JobKind, Workers};
use futures::channel::oneshot;
use futures::future::{self, BoxFuture};
use parking_lot::Mutex;

use crate::broker::Local;
use crate::coordination::MetadataView;
use crate::outbox::{Out, Outbox};
use crate::plan::Plan;
use crate::random::Random;
use crate::time::LocalClock;
use crate::workers::SimWorkers;
use crate::world::World;

/// One broker process, as its tasks see it. It is their [`Env`], their store and their cluster.
pub(super) struct Process {
    pub(super) broker: usize,
    pub(super) plan: Plan,
    pub(super) outbox: Arc<Outbox>,
    pub(super) workers: Arc<SimWorkers>,
    pub(super) clock: Arc<LocalClock>,
    pub(super) began: Instant,
    pub(super) random: Mutex<Random>,
    pub(super) view: MetadataView,
    pub(super) pause: Arc<Pause>,
    /// A copy of the broker's list of replicas.
    pub(super) replicas: Mutex<BTreeMap<TopicPartition, Local>>,
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({})", self.broker)
    }
}

/// A task that waits for the world. If this is dropped, the task waits for ever.
pub(super) struct Waiting<T> {
    pub(super) broker: usize,
    sender: oneshot::Sender<T>,
}

impl<T: 'static> Waiting<T> {
    /// Lets the task continue with `value` in the step in which it has asked.
    pub(super) fn answer_now(self, value: T) {
        drop(self.sender.send(value));
    }

    /// Lets the task continue with `value` after the time `after`.
    pub(super) fn answer(self, world: &mut World, after: Duration, value: T) {
        world.later(after, move |world| {
            if self.sender.send(value).is_ok() {
                world.after(self.broker);
            }
        });
    }
}

impl Process {
    /// Has the world run `act` at the end of the broker's step, unless the broker crashes in it. Waits for the answer.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut World, Waiting<T>) + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (broker, outbox) = (self.broker, Arc::clone(&self.outbox));
        Box::pin(async move {
            let (sender, answer) = oneshot::channel();
            outbox.put(Out::Act(Box::new(move |world| act(world, Waiting { broker, sender }))));
            match answer.await {
                Ok(answer) => answer,
                Err(oneshot::Canceled) => future::pending().await,
            }
        })
    }

    /// Has the world run `act` at the end of the broker's step, unless the broker crashes in it.
    pub(super) fn tell(&self, act: impl FnOnce(&mut World) + Send + 'static) {
        self.outbox.put(Out::Act(Box::new(act)));
    }

    /// Waits for a random time of `from` to `to` milliseconds.
    pub(super) fn idle(&self, from: u64, to: u64) -> BoxFuture<'static, ()> {
        self.sleep(self.random.lock().millis(from, to))
    }
}

impl Env for Process {
    fn now(&self) -> Timestamp {
        self.clock.wall()
    }

    fn elapsed(&self) -> Duration {
        self.clock.now() - self.began
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let until = self.clock.moment_of(self.clock.now() + duration);
        self.ask(move |world, waiting| {
            let after = until.saturating_sub(world.now).max(Duration::from_micros(1));
            waiting.answer(world, after, ());
        })
    }

    fn random(&self) -> u128 {
        let mut random = self.random.lock();
        u128::from(random.next()) << 64 | u128::from(random.next())
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.workers.submit(JobKind::Read, work);
    }
}
