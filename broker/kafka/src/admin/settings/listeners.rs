//! A broker's listeners for Kafka's protocol, as Kafka's settings write them: `NAME://HOST:PORT`, joined by commas.

use flowstone_broker_config::KafkaAddress;
use flowstone_broker_node::access::Mode;
use flowstone_broker_node::node::Node;

/// Returns the value of `listeners`.
pub(super) fn listening(node: &Node) -> String {
    joined(node, node.config.kafka.listen.iter().map(|it| (&*it.name, &*it.address)))
}

/// Returns the value of `advertised.listeners`: the addresses that clients get, whether they are set or derived.
pub(super) fn advertised(node: &Node) -> String {
    let registered = node.table.with(|table| table.broker(node.id).map(|broker| broker.kafka_listeners.clone()));
    joined(node, registered.iter().flatten().map(|it| (&*it.name, &*it.address)))
}

/// Returns the value of `listener.security.protocol.map`.
pub(super) fn protocols(node: &Node) -> String {
    let pair = |it: &KafkaAddress| format!("{}:{}", name(node, &it.name), protocol(node));
    node.config.kafka.listen.iter().map(pair).collect::<Vec<_>>().join(",")
}

fn joined<'a>(node: &Node, listeners: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    listeners.map(|(own, address)| format!("{}://{address}", name(node, own))).collect::<Vec<_>>().join(",")
}

/// Kafka writes names in capitals, and calls a listener without a name after its protocol.
fn name(node: &Node, own: &str) -> String {
    if own == KafkaAddress::DEFAULT_NAME { protocol(node).to_owned() } else { own.to_ascii_uppercase() }
}

/// Returns the `security.protocol` that clients should use. A listener may accept others too.
fn protocol(node: &Node) -> &'static str {
    match (node.access.rules().mode() == Mode::Enforce, node.config.tls.is_on()) {
        (false, false) => "PLAINTEXT",
        (false, true) => "SSL",
        (true, false) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    }
}
