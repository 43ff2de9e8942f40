//! Tells the two protocols of the peer port apart by the first byte of each connection, after TLS.

use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::frames::{FIRST_BYTE, incoming};
use super::shared::NetworkState;
use crate::sockets::buffer_space::BufferSpace;
use crate::sockets::connections::{GuardedSocket, Incoming};

/// Serves the connections of `accepted` that begin like a link with frames, and passes all others to `to_grpc`. The
/// limit on connections bounds that channel. Once `drain` is true, closes the port, and returns when all links have
/// ended.
pub(super) async fn sort(
    shared: Arc<NetworkState>,
    mut accepted: Incoming,
    space: BufferSpace,
    to_grpc: mpsc::UnboundedSender<GuardedSocket>,
    drain: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let mut socket = tokio::select! {
            Some(Ok(socket)) = accepted.next() => socket,
            Some(_) = connections.join_next() => continue,
            () = drained(drain.clone()) => break,
        };
        let (shared, space, to_grpc, drain) = (Arc::clone(&shared), space.clone(), to_grpc.clone(), drain.clone());
        connections.spawn(async move {
            let first = tokio::select! {
                first = socket.peek() => first,
                () = drained(drain.clone()) => return,
            };
            match first {
                Ok(FIRST_BYTE) => incoming::serve(shared, socket, space, drained(drain)).await,
                // An error means that the gRPC server has stopped.
                Ok(_) => drop(to_grpc.send(socket)),
                // The socket has counted and logged a timeout or a failed TLS handshake.
                Err(_) => {}
            }
        });
    }
    drop(accepted);
    while connections.join_next().await.is_some() {}
}

pub(super) async fn drained(mut drain: watch::Receiver<bool>) {
    // An error means that the broker has shut down completely.
    drop(drain.wait_for(|drains| *drains).await);
}
