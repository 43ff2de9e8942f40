//! Connections between workers and servers. They keep the order of messages, and break when the network loses one.

use std::time::Duration;

use flowstone_queues::{Departure, WorkerId, WorkerKind};

use super::inbox::{Input, Request};
use crate::World;
use crate::network::Node;

/// A connection that is not broken. Its id is that of its stream or session.
pub(super) struct Connection {
    /// Place of its worker among all workers.
    pub(super) worker: usize,
    pub(super) broker: usize,
    /// The broker's process.
    life: u64,
    /// When the last message arrives at the broker, and at the worker.
    request_at: Duration,
    notice_at: Duration,
}

impl World {
    pub(super) fn connect(&mut self, worker: usize, broker: usize, kind: WorkerKind) -> WorkerId {
        let (id, life) = (WorkerId(self.new_number()), self.brokers[broker].life);
        let connection = Connection { worker, broker, life, request_at: self.now, notice_at: self.now };
        self.queueing.connections.insert(id, connection);
        self.queueing.judge.joined(id, kind);
        let bytes_max = [40, 1 << 20][self.random.index(2)];
        self.send_request(id, Request::Join { kind, bytes_max });
        id
    }

    /// Returns whether a connection works, as far as its worker can tell.
    pub(super) fn is_connected(&self, id: WorkerId) -> bool {
        self.queueing.connections.get(&id).is_some_and(|it| {
            let broker = &self.brokers[it.broker];
            broker.life == it.life && broker.running.is_some()
        })
    }

    pub(super) fn send_request(&mut self, id: WorkerId, request: Request) {
        let Some(it) = self.queueing.connections.get_mut(&id) else { return };
        let Some(at) = self.network.deliveries(Node::Clients, Node::Broker(it.broker), self.now).once() else {
            return self.disconnect(id, Departure::Lost);
        };
        it.request_at = it.request_at.max(at);
        let (broker, life, at) = (it.broker, it.life, it.request_at);
        self.request_arrives(at, (broker, life), id, request);
    }

    fn request_arrives(&mut self, at: Duration, (broker, life): (usize, u64), id: WorkerId, request: Request) {
        self.later(at - self.now, move |world| {
            world.note("worker's request", &[id.0, broker as u64], || format!("{id:?} to {broker}: {request:?}"));
            if world.brokers[broker].life == life && world.tell_server(broker, Input::Request(id, request)) {
                world.after(broker);
            } else {
                world.queueing.connections.remove(&id);
            }
        });
    }

    /// Sends something to the worker of a connection. `receive` gets the worker's place.
    pub(super) fn send_notice(&mut self, id: WorkerId, receive: impl FnOnce(&mut Self, usize) + 'static) {
        let Some(it) = self.queueing.connections.get_mut(&id) else { return };
        let Some(at) = self.network.deliveries(Node::Broker(it.broker), Node::Clients, self.now).once() else {
            return self.disconnect(id, Departure::Lost);
        };
        it.notice_at = it.notice_at.max(at);
        let after = it.notice_at - self.now;
        self.later(after, move |world| {
            if let Some(worker) = world.queueing.connections.get(&id).map(|it| it.worker) {
                receive(world, worker);
            }
        });
    }

    /// Ends a connection. Requests on their way still arrive, but no notice does.
    pub(super) fn disconnect(&mut self, id: WorkerId, departure: Departure) {
        let Some(it) = self.queueing.connections.remove(&id) else { return };
        let at =
            it.request_at.max(self.now) + self.random.millis(0, if departure == Departure::Lost { 200 } else { 2 });
        self.request_arrives(at, (it.broker, it.life), id, Request::Leave(departure));
    }
}
