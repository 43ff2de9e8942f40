//! Building blocks for scenario tests of the archive. A scenario holds requests back, to get its steps in one order.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use flowstone_coordination::config::archive::LOCAL_BYTES;
use flowstone_protocol::Error;

use super::operator::{drill, owned};
use super::services::Services;
use crate::World;
use crate::names::Kind;

type Act = Box<dyn FnOnce(&mut World)>;
type Rule = Box<dyn FnMut(&str) -> bool>;

/// The requests that a scenario holds back.
#[derive(Default)]
pub(super) struct Stalls {
    rule: Option<Rule>,
    waiting: Vec<(String, Act)>,
    /// A broker that refuses the calls of other brokers.
    pub(super) refusing: Option<usize>,
}

impl Stalls {
    pub(super) fn has_rule(&self) -> bool {
        self.rule.is_some()
    }
}

/// Work that a scenario has started on a broker.
#[derive(Debug)]
pub struct Begun<T>(Rc<RefCell<Option<Result<T, Error>>>>);

impl World {
    /// Runs `act`, unless a scenario holds back the request that `describe` names.
    pub(super) fn unless_stalled(&mut self, describe: impl FnOnce() -> String, act: impl FnOnce(&mut Self) + 'static) {
        if let Stalls { rule: Some(rule), waiting, .. } = &mut self.archive.stalls {
            let request = describe();
            if rule(&request) {
                return waiting.push((request, Box::new(act)));
            }
        }
        act(self);
    }

    /// Holds back the requests for which `rule` returns true, and lets all others go on, also those held so far. A
    /// request to the store is described as `BROKER put KEY`, with `get`, `list` or `delete` likewise, and a call to a
    /// broker as `call BROKER`. Of a `get`, only the answer is held back.
    pub fn stall_if(&mut self, rule: impl FnMut(&str) -> bool + 'static) {
        self.archive.stalls.rule = Some(Box::new(rule));
        for (request, act) in std::mem::take(&mut self.archive.stalls.waiting) {
            self.unless_stalled(|| request, act);
        }
    }

    /// Waits until `count` requests are held back.
    pub fn wait_for_stalled(&mut self, count: usize) {
        self.wait_until("requests are held back", |world| world.archive.stalls.waiting.len() >= count);
    }

    /// Returns the size of the records that a partition's leader has above its catalog.
    pub fn pending_bytes(&self, group: usize) -> u64 {
        let leader = self.leader_of(group).and_then(|leader| self.brokers[leader].handle(self.groups[group].tp));
        leader.and_then(|leader| leader.status().archive).map_or(0, |archive| archive.pending_bytes)
    }

    /// Makes one broker, or none, refuse the archive's calls.
    pub fn refuse_calls(&mut self, broker: Option<usize>) {
        self.archive.stalls.refusing = broker;
    }

    /// Stops the tasks of a broker after they have been polled `polls` more times, or lets them go on. The broker's
    /// replicas keep running.
    pub fn starve_tasks(&mut self, broker: usize, polls: Option<u64>) {
        if let Some(archiver) = self.archiver(broker) {
            archiver.tasks.polls_left = polls;
            self.after(broker);
        }
    }

    /// Starts a backup on the controller. Its result is why it is partial; empty if it is complete.
    pub fn begin_backup(&mut self) -> Begun<String> {
        self.begin(async |it| Ok(it.backups.create(&|_| {}).await?.partial))
    }

    /// Starts a sweep on the controller.
    pub fn begin_sweep(&mut self) -> Begun<()> {
        self.begin(async |it| it.backups.sweep().await)
    }

    /// Makes the main topic delete its segments as soon as they are archived.
    pub fn keep_nothing_local(&mut self) {
        self.alter(Kind::Records, owned(&[(LOCAL_BYTES, "1")]));
    }

    /// Starts to hold the oldest backup for some seconds.
    pub fn begin_drill(&mut self) -> Begun<()> {
        let cluster = self.plan.cluster();
        self.begin(async move |it| drill(&it, cluster).await)
    }

    fn begin<T: 'static>(&mut self, work: impl AsyncFnOnce(Services) -> Result<T, Error> + 'static) -> Begun<T> {
        let controller = self.wait_for_leader(self.metadata());
        self.begin_on(controller, work)
    }

    pub(super) fn begin_on<T: 'static>(
        &mut self,
        broker: usize,
        work: impl AsyncFnOnce(Services) -> Result<T, Error> + 'static,
    ) -> Begun<T> {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        self.spawn(broker, async move |it| drop(slot.replace(Some(work(it).await))));
        Begun(result)
    }

    /// Waits for the result of work. Returns `None` if its broker ends, the run fails, or a minute passes.
    pub fn wait_for<T>(&mut self, begun: Begun<T>) -> Option<Result<T, Error>> {
        // The task drops its reference when it ends, or when its broker does.
        self.run_until(self.now + Duration::from_secs(60), |_| Rc::strong_count(&begun.0) == 1);
        begun.0.take()
    }
}
