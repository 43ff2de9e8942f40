//! Tells the tables of [`flowstone_usage`] which client uses which topic, and who is behind each connection.

use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{TopicId, pb};
use flowstone_usage::{Activity, BROKER, ListedConnection, Side, Tally, Use};

use crate::access::Caller;
use crate::clock::now;
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// The protocol of a connection.
#[derive(Clone, Copy, Debug)]
pub enum Port {
    Grpc,
    Kafka,
}

/// The sender of a request on a connection.
#[derive(Clone, Copy, Debug)]
pub struct Visit<'a> {
    pub port: Port,
    pub caller: &'a Caller,
    pub client_id: &'a str,
}

impl Node {
    /// Returns the tally of what `caller` writes to the partition's topic.
    pub fn tally_writes(&self, caller: &Caller, partition: &OpenPartition) -> Tally {
        self.tally(caller, (partition.tp.topic, &partition.topic), Activity::Writes, "", self.side_of(caller.rack()))
    }

    /// Returns the tally of what `caller` reads of the partition's topic.
    pub fn tally_reads(&self, caller: &Caller, partition: &OpenPartition) -> Tally {
        self.tally_reads_from(caller, partition, self.side_of(caller.rack()))
    }

    /// The same, for a protocol in which each fetch names the client's rack.
    pub(crate) fn tally_reads_from(&self, caller: &Caller, partition: &OpenPartition, side: Side) -> Tally {
        let activity = if caller.is_copier() { Activity::Copies } else { Activity::Reads };
        self.tally(caller, (partition.tp.topic, &partition.topic), activity, "", side)
    }

    /// Returns the tally of the jobs that `caller` gets from `topic` as a worker of `queue`.
    pub fn tally_work(&self, caller: &Caller, topic: &Topic, queue: &str) -> Tally {
        self.tally(caller, (topic.id, &topic.name), Activity::Works, queue, self.side_of(caller.rack()))
    }

    /// Counts batches that go to the followers directly, although their topic asks for parcels. Takes a shared lock, so
    /// a shard's thread must not call it. `reason` becomes the label of a metric.
    pub fn count_direct(&self, topic: TopicId, reason: &'static str, bytes: usize) {
        let key = Use { reason, ..Use::between_brokers(topic, Activity::Bypasses, Side::Unknown) };
        self.metrics.clients.tally(key, "").add(bytes);
    }

    /// Returns where a client is that names `rack`.
    pub fn side_of(&self, rack: &str) -> Side {
        Side::between(&self.config.node.rack, rack)
    }

    fn tally(
        &self,
        caller: &Caller,
        (topic, name): (TopicId, &str),
        activity: Activity,
        queue: &str,
        side: Side,
    ) -> Tally {
        let user = Some(caller.principal()).filter(|principal| !principal.is_empty()).unwrap_or(BROKER);
        self.metrics
            .clients
            .tally(Use { topic, activity, user, client_id: caller.client_id(), queue, side, reason: "" }, name)
    }

    /// Lists `connection` until it closes, with the sender of its latest request. `software` is the client's library
    /// and version, if the request names them.
    pub fn note_connection(&self, connection: &ConnectionCalls, visit: Visit<'_>, software: Option<&str>) {
        let Visit { port, caller, client_id } = visit;
        if let Some(listed) = self.listed(connection, port) {
            listed.note(caller.principal(), || caller.describe().method, client_id, software);
        }
    }

    /// Shows in the list of open connections that parcels hold up all requests of this Kafka producer.
    pub fn note_held_up(&self, connection: &ConnectionCalls) {
        if let Some(listed) = self.listed(connection, Port::Kafka) {
            listed.note_held_up(now().get());
        }
    }

    /// Returns the connection's entry in that list. The first call adds it.
    fn listed<'a>(&self, connection: &'a ConnectionCalls, port: Port) -> Option<&'a ListedConnection> {
        connection.attached(|age| {
            let protocol = match port {
                Port::Kafka => "kafka",
                Port::Grpc if connection.relayed().is_some() => "http",
                Port::Grpc => "grpc",
            };
            self.metrics.open_connections.add(pb::ClientConnection {
                broker_id: self.id.get(),
                protocol: protocol.to_owned(),
                address: connection.origin().address.map(|address| address.to_string()).unwrap_or_default(),
                is_tls: connection.is_tls(),
                opened_at_ms: now().before(age).get(),
                ..Default::default()
            })
        })
    }
}
