//! Broker addresses advertised to Kafka clients.

use bytestring::ByteString;
use flowstone_broker_config::split_address;
use flowstone_coordination::metadata::table::BrokerEntry;
use flowstone_kafka::messages::{LeaderIdAndEpoch, NodeEndpoint};
use flowstone_protocol::{BrokerId, TopicPartition};

use crate::call::Call;

/// A broker, and the address at which a client reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) broker: i32,
    pub(crate) host: ByteString,
    pub(crate) port: i32,
    pub(crate) rack: Option<ByteString>,
}

/// Returns the address that `broker` advertises for the listener on which the request arrived; `None` if the broker is
/// unknown or has no listener of that name.
pub(crate) fn endpoint(call: &Call, broker: BrokerId) -> Option<Endpoint> {
    call.node.table.with(|table| table.broker(broker).and_then(|broker| endpoint_of(broker, &call.listener)))
}

/// Returns the leader of a partition for a refusal that names it (KIP-951), and adds its address to `endpoints`.
pub(crate) fn current_leader(
    call: &Call,
    tp: TopicPartition,
    endpoints: &mut Vec<NodeEndpoint>,
) -> Option<LeaderIdAndEpoch> {
    let led = call.node.leader(tp);
    let leader = led.by?;
    if endpoints.iter().all(|known| known.node_id != leader.get()) {
        let Endpoint { broker, host, port, rack } = endpoint(call, leader)?;
        endpoints.push(NodeEndpoint { node_id: broker, host, port, rack });
    }
    Some(LeaderIdAndEpoch { leader_id: leader.get(), leader_epoch: led.epoch.get() })
}

/// Returns the address of the Kafka listener named `listener` on `broker`.
pub(super) fn endpoint_of(broker: &BrokerEntry, listener: &str) -> Option<Endpoint> {
    let listener = broker.kafka_listeners.iter().find(|known| known.name == listener)?;
    let (host, port) = split_address(&listener.address).ok()?;
    Some(Endpoint {
        broker: broker.id.get(),
        host: host.into(),
        port: port.into(),
        rack: (!broker.rack.is_empty()).then(|| broker.rack.as_str().into()),
    })
}
