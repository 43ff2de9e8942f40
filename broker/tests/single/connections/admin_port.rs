//! Tests of clients that keep connections to the admin HTTP server open.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::single::world::*;

/// Maximum number of connections that the admin HTTP server keeps open.
const CONNECTIONS_MAX: usize = 128;

/// Connects to the admin HTTP server and sends an incomplete request.
async fn unfinished(world: &World) -> TcpStream {
    let mut socket = TcpStream::connect(world.broker.admin_addr).await.expect("connected");
    socket.write_all(b"GET /metrics HTTP/1.1\r\nhost:").await.expect("sent");
    socket
}

async fn until_closed(socket: &mut TcpStream) {
    let mut buffer = [0; 1 << 10];
    while soon("an end", socket.read(&mut buffer)).await.is_ok_and(|bytes| bytes > 0) {}
}

#[tokio::test]
async fn probe_succeeds_while_unfinished_requests_fill_connection_limit() {
    let world = World::with(&[("limits.handshake_timeout", "1h")]).await;
    let mut hogs = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 20 {
        hogs.push(unfinished(&world).await);
    }
    for _ in 0..3 {
        assert_eq!(get(world.broker.admin_addr, "/livez").await, (200, "ok\n".to_owned()));
    }
    // The server has closed the oldest connections.
    for hog in &mut hogs[..20] {
        until_closed(hog).await;
    }
    world.stop().await;
}

#[tokio::test]
async fn request_that_is_not_sent_in_time_is_cut_off() {
    let world = World::with(&[("limits.handshake_timeout", "50ms")]).await;
    until_closed(&mut unfinished(&world).await).await;
    until_closed(&mut TcpStream::connect(world.broker.admin_addr).await.expect("connected")).await;
    world.stop().await;
}

#[tokio::test]
async fn unfinished_request_does_not_hold_up_a_stop() {
    let world = World::with(&[("limits.handshake_timeout", "1h")]).await;
    let mut hog = unfinished(&world).await;
    assert_eq!(get(world.broker.admin_addr, "/readyz").await.0, 200);
    world.stop().await;
    until_closed(&mut hog).await;
}
