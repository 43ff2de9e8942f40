//! Accepts the connections of Kafka clients.

use std::sync::Arc;

use flowstone_broker_net::sockets::connections::{Connections, Handshake, Incoming};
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

/// Waits until this listener is registered in the metadata, so that clients can discover it.
async fn until_registered(server: &Server) {
    let mut changes = server.node.table.changes();
    let is_registered = || {
        server.node.table.with(|table| {
            let broker = table.broker(server.node.id);
            broker.is_some_and(|broker| broker.kafka_listeners.iter().any(|known| known.name == *server.name))
        })
    };
    while !is_registered() && changes.changed().await.is_ok() {}
}

/// Serves Kafka clients until `drain` becomes true, then waits for their connections to end. When `cut` becomes true,
/// the connections are closed immediately.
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
            () = until_registered(&server) => {}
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
