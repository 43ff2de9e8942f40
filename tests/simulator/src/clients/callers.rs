//! Clients that are written as tasks. They reach the brokers' hosts over the simulated network.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_replication::Role;
use futures::channel::oneshot;
use futures::future::{self, LocalBoxFuture};
use parking_lot::Mutex;

use crate::World;
use crate::broker::host::Host;
use crate::errors::nobody_there;
use crate::network::Node;
use crate::tasks::Tasks;

/// Time for which a caller waits for an answer.
const PATIENCE: Duration = Duration::from_millis(1_500);

type Sender<T> = oneshot::Sender<Result<T, Error>>;
type Act = Box<dyn FnOnce(&mut World)>;

/// The tasks of all such clients.
#[derive(Default)]
pub(crate) struct Callers {
    tasks: Tasks,
    caller: Caller,
    /// Number of tasks for which the end of a run waits.
    pub(crate) unfinished: usize,
}

/// The way from a client's task to the world.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    acts: Rc<RefCell<Vec<Act>>>,
    now: Rc<Cell<Duration>>,
    /// Whether a request may take effect again later, as if an earlier connection had carried it too.
    repeats: bool,
}

/// The receiver of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) enum To {
    Broker(usize),
    /// A broker that takes itself for the leader of the partition.
    Leader(TopicPartition),
}

/// A call that has no answer yet. Only the first answer counts.
struct Unanswered<T>(Arc<Mutex<Option<Sender<T>>>>);

impl<T: 'static> Unanswered<T> {
    fn share(&self) -> Self {
        Self(Arc::clone(&self.0))
    }

    fn answer(self, world: &mut World, after: Duration, result: Result<T, Error>) {
        world.later(after, move |world| {
            let sender = self.0.lock().take();
            if sender.is_some_and(|sender| sender.send(result).is_ok()) {
                world.run_callers();
            }
        });
    }
}

impl Caller {
    /// Returns a caller whose requests may take effect twice.
    pub(crate) fn repeating(&self) -> Self {
        Self { repeats: true, ..self.clone() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.now.get()
    }

    /// Has the world run `act` at the same simulated time, even if the future is never polled.
    fn ask<T: 'static>(
        &self,
        act: impl FnOnce(&mut World, oneshot::Sender<T>) + 'static,
    ) -> LocalBoxFuture<'static, T> {
        let (sender, answer) = oneshot::channel();
        self.acts.borrow_mut().push(Box::new(move |world| act(world, sender)));
        Box::pin(async move {
            match answer.await {
                Ok(answer) => answer,
                Err(oneshot::Canceled) => future::pending().await,
            }
        })
    }

    /// Returns the result of `act`. No simulated time passes.
    pub(crate) fn with<T: 'static>(&self, act: impl FnOnce(&mut World) -> T + 'static) -> LocalBoxFuture<'static, T> {
        self.ask(|world, sender| drop(sender.send(act(world))))
    }

    /// Has the world run `act`, and does not wait for that.
    pub(crate) fn tell(&self, act: impl FnOnce(&mut World) + 'static) {
        self.acts.borrow_mut().push(Box::new(act));
    }

    /// Waits for a random time of `from` to `to` milliseconds.
    pub(crate) fn idle(&self, from: u64, to: u64) -> LocalBoxFuture<'static, ()> {
        self.ask(move |world, sender| {
            let time = world.random.millis(from, to);
            world.later(time, move |world| {
                if sender.send(()).is_ok() {
                    world.run_callers();
                }
            });
        })
    }

    /// Waits until `is_so` returns true.
    pub(crate) async fn until(&self, is_so: fn(&World) -> bool) {
        while !self.with(move |world| is_so(world)).await {
            self.idle(50, 50).await;
        }
    }

    /// Runs `work` on a broker, and brings its result back. Request and answer may be late or lost.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        to: To,
        work: impl AsyncFnOnce(Host) -> Result<T, Error> + Clone + 'static,
    ) -> LocalBoxFuture<'static, Result<T, Error>> {
        let repeats = self.repeats;
        self.ask(move |world, sender| {
            let call = Unanswered(Arc::new(Mutex::new(Some(sender))));
            let Some(broker) = world.receiver(to) else {
                return call.answer(world, Duration::from_millis(20), Err(nobody_there()));
            };
            call.share().answer(world, PATIENCE, Err(Error::new(ErrorCode::TimedOut, "no answer has arrived")));
            if repeats && !world.is_healing && world.random.one_in(15) {
                let (after, work) = (world.random.millis(0, 2_000), work.clone());
                world.later(after, move |world| _ = world.on_host(broker, async move |host| drop(work(host).await)));
            }
            let Some(after) = world.delay(Node::Clients, Node::Broker(broker)) else { return };
            world.later(after, move |world| {
                let refused = call.share();
                let is_taken = world.on_host(broker, async move |host| {
                    let result = work(host.clone()).await;
                    host.process.tell(move |world| {
                        if let Some(after) = world.delay(Node::Broker(broker), Node::Clients) {
                            call.answer(world, after, result);
                        }
                    });
                });
                if !is_taken {
                    refused.answer(world, Duration::from_millis(5), Err(nobody_there()));
                }
            });
        })
    }

    /// Repeats a call until it succeeds.
    pub(crate) async fn insist<T: Send + 'static>(
        &self,
        to: To,
        work: impl AsyncFnOnce(Host) -> Result<T, Error> + Clone + 'static,
    ) -> T {
        loop {
            match self.call(to, work.clone()).await {
                Ok(result) => return result,
                Err(error) => self.tell(move |world| world.note("retry", &[], || format!("{to:?}: {error}"))),
            }
            self.idle(20, 150).await;
        }
    }
}

impl World {
    /// Starts a client that works until the run ends.
    pub(crate) fn add_caller(&mut self, task: impl AsyncFnOnce(Caller) + 'static) {
        self.callers.tasks.spawn(task(self.callers.caller.clone()));
        self.later(Duration::ZERO, Self::run_callers);
    }

    /// Starts a client that must finish once the faults have ended.
    pub(crate) fn add_finite_caller(&mut self, task: impl AsyncFnOnce(Caller) + 'static) {
        self.callers.unfinished += 1;
        self.add_caller(async move |caller| {
            task(caller.clone()).await;
            caller.tell(|world| world.callers.unfinished -= 1);
        });
    }

    fn run_callers(&mut self) {
        self.callers.caller.now.set(self.now);
        while self.callers.tasks.run() {
            for act in self.callers.caller.acts.take() {
                act(self);
            }
        }
    }

    fn receiver(&mut self, to: To) -> Option<usize> {
        let tp = match to {
            To::Broker(broker) => return Some(broker),
            To::Leader(tp) if self.is_healing || !self.random.one_in(4) => return self.leader_of(self.group_of(tp)),
            To::Leader(tp) => tp,
        };
        let leads =
            |broker: &usize| self.brokers[*broker].handle(tp).is_some_and(|it| it.status().role == Role::Leader);
        let leaders: Vec<_> = (0..self.brokers.len()).filter(leads).collect();
        self.random.pick(&leaders).copied()
    }

    /// Returns the time that a message takes; `None` if it is lost.
    fn delay(&mut self, from: Node, to: Node) -> Option<Duration> {
        let usual = self.network.deliveries(from, to, self.now).once()? - self.now;
        Some(match self.random.below(200) {
            _ if self.is_healing => usual,
            0 => self.random.millis(1_000, 3_000),
            1..8 => usual + self.random.millis(0, 400),
            _ => usual,
        })
    }
}
