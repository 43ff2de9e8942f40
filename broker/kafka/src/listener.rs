//! Accepts the connections of Kafka clients.

use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_broker_net::sockets::connections::{Connections, Handshake, Incoming};
use flowstone_coordination::metadata::table::MetadataTable;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection;
use super::server::Server;

/// The first bytes of a connection: a length prefix plus the shortest request header. Some clients connect when their
/// program starts, send nothing until they are used, and never connect again.
const HANDSHAKE: Handshake =
    Handshake { bytes: 14, may_be_late: true, missing: "no Kafka request within limits.handshake_timeout" };

/// Waits until the cluster is ready for Kafka clients. All brokers must run a release that supports Kafka clients. This
/// listener must also be registered in the metadata, so that clients can discover it.
async fn all_know(server: &Server) {
    let mut changes = server.node.table.changes();
    let level = || server.node.table.with(MetadataTable::feature_level).unsigned_abs();
    let is_registered = || {
        server.node.table.with(|table| {
            let broker = table.broker(server.node.id);
            broker.is_some_and(|broker| broker.kafka_listeners.iter().any(|known| known.name == *server.name))
        })
    };
    if !gates::KAFKA_CLIENTS.is_open_at(level()) {
        tracing::warn!(
            listener = &*server.name,
            "Kafka clients have to wait until all brokers of the cluster run a release that serves them"
        );
    }
    while (!gates::KAFKA_CLIENTS.is_open_at(level()) || !is_registered()) && changes.changed().await.is_ok() {}
}

/// Serves Kafka clients until `drain` becomes true, then waits for their connections to end. When `cut` becomes true,
/// the connections are closed immediately. Accepts no connection until all brokers run a release that supports Kafka
/// clients.
#[inline(never)]
pub fn serve(
    server: Arc<Server>,
    listener: TcpListener,
    connections: Arc<Connections>,
    mut drain: watch::Receiver<bool>,
    mut cut: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::select! {
            // An error means that the broker has shut down completely.
            _ = drain.wait_for(|drains| *drains) => return,
            () = all_know(&server) => {}
        }
        let mut incoming = Incoming::new(listener, connections, HANDSHAKE, cut.clone());
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                // An error means that the broker has shut down completely.
                _ = drain.wait_for(|drains| *drains) => break,
                Some(_) = open.join_next(), if !open.is_empty() => {}
                accepted = incoming.next() => {
                    let Some(Ok(socket)) = accepted else { continue };
                    open.spawn(connection::serve(Arc::clone(&server), socket.calls(), socket));
                }
            }
        }
        drop(incoming);
        tokio::select! {
            () = async { while open.join_next().await.is_some() {} } => {}
            _ = cut.wait_for(|cuts| *cuts) => {}
        }
        open.shutdown().await;
    })
}
