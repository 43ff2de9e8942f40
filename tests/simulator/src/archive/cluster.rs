//! What backups and restores ask of the cluster: the broker's replicas, and calls over the simulated network.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::Leader;
use flowstone_archive::backup::{Cluster, Led};
use flowstone_archive::env::timeout;
use flowstone_archive::restore::{Controller, group_command};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Term, TopicId, TopicPartition};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::services::Services;
use crate::World;
use crate::broker::process::{Process, Waiting, reply_to};
use crate::coordination::{Answer, Command, METADATA};
use crate::errors::nobody_there;
use crate::names::{Kind, broker_id, broker_index};
use crate::network::Node;

/// Timeout of the call that brings a backup's offsets to a group coordinator.
const CALL_MAX: Duration = Duration::from_secs(1);

impl Process {
    pub(super) fn is_enabled(&self) -> bool {
        self.view.published().with(|table| table.archive().id().is_some())
    }
}

impl Cluster for Process {
    fn me(&self) -> BrokerId {
        broker_id(self.broker)
    }

    fn table(&self) -> Published<MetadataTable> {
        self.view.published().clone()
    }

    fn is_controller(&self) -> bool {
        self.handle(METADATA).is_ok_and(|handle| handle.status().is_ready())
    }

    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>> {
        Box::pin(async move { self.submit(METADATA, Command::metadata(command)).await.map(Answer::of_controller) })
    }

    fn confirm(&self, tp: TopicPartition) -> BoxFuture<'_, Result<Term, Error>> {
        Box::pin(async move {
            let handle = self.handle(tp)?;
            reply_to(|reply| handle.read_index(reply)).await?;
            Ok(handle.status().term)
        })
    }

    fn led(&self) -> Vec<Led> {
        let replicas = self.replicas.lock();
        let led = replicas.iter().filter(|(tp, _)| **tp != METADATA).filter_map(|(&tp, local)| {
            let handle = local.handle.as_ref()?;
            let status = Some(handle.status()).filter(|status| status.is_ready())?;
            let (replica, view) = (local.replica, local.view.of_machine());
            Some(Led {
                tp,
                replica,
                term: status.term,
                high_watermark: status.high_watermark,
                view,
                leader: handle.into(),
            })
        });
        led.collect()
    }

    fn pause(&self) -> &Pause {
        &self.pause
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wake_transactions(&self) {
        let broker = self.broker;
        self.tell(move |world| world.coordinates_after(broker, Duration::from_micros(100)));
    }

    fn check_store(&self) -> Result<(), Error> {
        let unknown = || Error::new(ErrorCode::StorageFailed, "this broker does not know the archive yet");
        self.is_enabled().then_some(()).ok_or_else(unknown)
    }

    fn confirm_store(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(std::future::ready(self.check_store()))
    }

    fn replica(&self, tp: TopicPartition) -> Option<Leader> {
        self.handle(tp).ok().map(Leader::from)
    }

    fn slowness(&self) -> Duration {
        Duration::ZERO
    }

    fn call(&self, to: BrokerId, request: Bytes, _limit: Duration) -> BoxFuture<'_, Result<Bytes, Error>> {
        self.ask(move |world, waiting| {
            world.call_broker(waiting, broker_index(to), async move |there: Services| {
                there.backups.answer(request).await
            });
        })
    }
}

impl Controller for Process {
    fn table(&self) -> MetadataTable {
        self.view.published().with(MetadataTable::clone)
    }

    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>> {
        Cluster::command(self, command)
    }

    fn enable(&self) -> BoxFuture<'_, Result<(), Error>> {
        let enable = ArchiveCommand::Enable { id: 1, validate_only: false };
        Box::pin(async move { Cluster::command(self, MetadataCommand::Archive(enable)).await.map(drop) })
    }

    fn restore_offsets(&self, tp: TopicPartition, request: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        let answer = self.ask(move |world, waiting| {
            let Some(to) = world.leader_of(world.group_of(tp)) else {
                return waiting.answer(world, Duration::from_millis(20), Err(nobody_there()));
            };
            world.call_broker(waiting, to, async move |there: Services| {
                there.process.submit(tp, Command::groups(group_command(request)?.1)).await.map(drop)
            });
        });
        Box::pin(async move { timeout(self, CALL_MAX, answer).await.unwrap_or_else(|| Err(nobody_there())) })
    }

    fn has_schemas(&self) -> BoxFuture<'_, Result<bool, Error>> {
        unreachable!("the simulated clusters have no schema registry")
    }

    fn restore_schemas(&self, _request: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        unreachable!("the simulated clusters have no schema registry")
    }

    fn topic_id(&self, name: &str, _random: TopicId) -> TopicId {
        self.plan.topic_id(Kind::named(name))
    }
}

impl World {
    /// Runs `work` on the broker `to`, and brings its result back. The network may lose or repeat the call.
    fn call_broker<T: Send + 'static>(
        &mut self,
        waiting: Waiting<Result<T, Error>>,
        to: usize,
        work: impl AsyncFnOnce(Services) -> Result<T, Error> + Clone + 'static,
    ) {
        let (from, waiting) = (waiting.broker, Arc::new(Mutex::new(Some(waiting))));
        let respond = move |world: &mut Self, result| {
            if let Some(at) = world.way(Node::Broker(to), from)
                && let Some(waiting) = waiting.lock().take()
            {
                let after = at - world.now;
                waiting.answer(world, after, result);
            }
        };
        let send = move |world: &mut Self| {
            // A late call lets the brokers take the same step of a backup far apart.
            let is_late = world.plan.archive.as_ref().is_some_and(|plan| plan.has_late_calls) && !world.is_healing;
            let one_in = if world.plan.combined.is_some() { 5 } else { 8 };
            let late =
                if is_late && world.random.one_in(one_in) { world.random.millis(0, 450) } else { Duration::ZERO };
            if late > Duration::ZERO {
                world.on_late_call(to);
            }
            for at in world.network.deliveries(Node::Broker(from), Node::Broker(to), world.now).all() {
                let (work, respond) = (work.clone(), respond.clone());
                world.later(at - world.now + late, move |world| {
                    if world.archiver(to).is_none() || world.archive.stalls.refusing == Some(to) {
                        return respond(world, Err(nobody_there()));
                    }
                    world.spawn(to, async move |there| {
                        let result = work(there.clone()).await;
                        there.process.tell(move |world| respond(world, result));
                    });
                });
            }
        };
        self.unless_stalled(|| format!("call {to}"), send);
    }
}
