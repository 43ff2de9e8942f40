//! [`Process`]: the way from a broker's tasks to the simulated world, and their clocks and random numbers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_archive::Env;
use flowstone_basics::random::Random;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_protocol::{Error, Timestamp, TopicPartition};
use flowstone_replication::{JobKind, ReplicaHandle, Reply, Workers};
use futures::channel::oneshot;
use futures::future::{self, BoxFuture};
use parking_lot::Mutex;

use super::local::Local;
use crate::World;
use crate::broker::outbox::{Out, Outbox};
use crate::broker::workers::SimWorkers;
use crate::coordination::{Answer, Command, MetadataView};
use crate::errors::nobody_there;
use crate::machine::SimMachine;
use crate::plan::Plan;
use crate::time::LocalClock;

/// One broker process, as its tasks see it. It is their [`Env`], their store and their cluster.
pub(crate) struct Process {
    pub(crate) broker: usize,
    pub(crate) plan: Plan,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) workers: Arc<SimWorkers>,
    pub(crate) clock: Arc<LocalClock>,
    pub(crate) began: Instant,
    pub(crate) random: Mutex<Random>,
    pub(crate) view: MetadataView,
    pub(crate) pause: Arc<Pause>,
    /// A copy of the broker's list of replicas.
    pub(crate) replicas: Mutex<BTreeMap<TopicPartition, Local>>,
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({})", self.broker)
    }
}

/// A task that waits for the world. If this is dropped, the task waits for ever.
pub(crate) struct Waiting<T> {
    pub(crate) broker: usize,
    sender: oneshot::Sender<T>,
}

impl<T: 'static> Waiting<T> {
    /// Lets the task continue with `value` in the step in which it has asked.
    pub(crate) fn answer_now(self, value: T) {
        drop(self.sender.send(value));
    }

    /// Lets the task continue with `value` after the time `after`.
    pub(crate) fn answer(self, world: &mut World, after: Duration, value: T) {
        world.later(after, move |world| {
            if self.sender.send(value).is_ok() {
                world.after(self.broker);
            }
        });
    }
}

/// Sends a request to a replica with `send`, and waits for the reply.
pub(crate) async fn reply_to<T: Send + 'static>(send: impl FnOnce(Reply<Result<T, Error>>)) -> Result<T, Error> {
    let (sender, result) = oneshot::channel();
    send(Reply::new(move |answer| drop(sender.send(answer))));
    result.await.unwrap_or_else(|_| Err(Error::shutting_down()))
}

impl Process {
    /// Returns the running process of `broker`, once it has a view of the metadata. `purpose` selects its random numbers.
    pub(crate) fn of(world: &World, broker: usize, purpose: u64) -> Option<Self> {
        let it = &world.brokers[broker];
        let running = it.running.as_ref()?;
        let view = running.view.clone()?;
        it.clock.set(world.now);
        Some(Self {
            broker,
            plan: world.plan.clone(),
            outbox: Arc::clone(&running.outbox),
            workers: Arc::clone(&running.workers),
            clock: Arc::clone(&it.clock),
            began: it.clock.now(),
            random: Mutex::new(Random::for_purpose(running.incarnation, purpose)),
            view,
            pause: running.transacting.pause(),
            replicas: Mutex::new(running.replicas.clone()),
        })
    }

    pub(crate) fn handle(&self, tp: TopicPartition) -> Result<ReplicaHandle<SimMachine>, Error> {
        self.replicas.lock().get(&tp).and_then(|local| local.handle.clone()).ok_or_else(nobody_there)
    }

    /// Submits a command to this broker's replica of `tp`.
    pub(crate) async fn submit(&self, tp: TopicPartition, command: Command) -> Result<Answer, Error> {
        let handle = self.handle(tp)?;
        reply_to(|reply| handle.command(command, reply)).await?
    }

    /// Has the world run `act` at the end of the broker's step, unless the broker crashes in it. Waits for the answer.
    pub(crate) fn ask<T: Send + 'static>(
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
    pub(crate) fn tell(&self, act: impl FnOnce(&mut World) + Send + 'static) {
        self.outbox.put(Out::Act(Box::new(act)));
    }

    /// Waits for a random time of `from` to `to` milliseconds.
    pub(crate) fn idle(&self, from: u64, to: u64) -> BoxFuture<'static, ()> {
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
        u128::from(random.bits()) << 64 | u128::from(random.bits())
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.workers.submit(JobKind::Read, work);
    }
}
