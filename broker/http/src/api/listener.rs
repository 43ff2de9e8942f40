//! Accepts the connections of the HTTP port, and speaks HTTP/1.1 or HTTP/2 on each.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use flowstone_broker_config::Config;
use flowstone_broker_net::sockets::connections::{Connections, GuardedSocket, Handshake, Incoming};
use flowstone_broker_node::access::TOKEN_HEADER_BYTES;
use futures::StreamExt;
use futures::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::port::Port;
use super::requests;
use super::response_body::{Unread, WatchedBody};

/// The first bytes of a connection: the shortest request line.
const HANDSHAKE: Handshake =
    Handshake { bytes: 16, may_be_late: false, missing: "no HTTP request within limits.handshake_timeout" };
/// Maximum number of bytes that wait in a socket to be sent, and that wait in HTTP/2 for each answer. Without the first
/// limit, the system would hold 4 MiB for a client that has stopped reading.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Serves `port` on `listener` until the broker drains, then waits for the requests in progress. When `cut` becomes
/// true, the connections are closed at once.
#[inline(never)]
pub fn serve(
    port: Arc<Port>,
    listener: TcpListener,
    connections: Arc<Connections>,
    mut cut: watch::Receiver<bool>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        // The timeout closes a connection whose client does not take the end of an answer, or has vanished.
        flowstone_platform::sockets::limit_unsent(&listener, UNSENT_BYTES_MAX, port.config.limits.message_timeout);
        let (protocols, mut drain) = (Arc::new(protocols(&port.config)), port.drain.clone());
        let mut incoming = Incoming::new(listener, connections, HANDSHAKE, cut.clone());
        let mut open = JoinSet::new();
        loop {
            tokio::select! {
                // An error means that the broker has shut down completely.
                _ = drain.wait_for(|drains| *drains) => break,
                Some(_) = open.join_next() => {}
                Some(accepted) = incoming.next() => {
                    open.spawn(serve_connection(Arc::clone(&port), Arc::clone(&protocols), accepted?));
                }
            }
        }
        drop(incoming);
        tokio::select! {
            () = async { while open.join_next().await.is_some() {} } => {}
            _ = cut.wait_for(|cuts| *cuts) => {}
        }
        open.shutdown().await;
        Ok(())
    })
}

fn protocols(config: &Config) -> Builder<TokioExecutor> {
    let (limits, windows) = (&config.limits, config.windows());
    let head_bytes = limits.header_bytes.saturating_add(TOKEN_HEADER_BYTES);
    let mut builder = Builder::new(TokioExecutor::new());
    // This timeout also runs between two requests, so it cannot be shorter than the idle timeout.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits.idle_timeout).max_buf_size(head_bytes as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(windows.call)
        .initial_connection_window_size(windows.connection)
        .max_concurrent_streams(limits.streams_per_connection)
        .max_header_list_size(head_bytes)
        .max_pending_accept_reset_streams(limits.pending_reset_streams)
        .max_send_buf_size(UNSENT_BYTES_MAX as usize)
        .keep_alive_interval(limits.keepalive_interval)
        .keep_alive_timeout(limits.keepalive_timeout);
    builder
}

/// Serves one connection until it ends, or its client stops reading. Takes no further request once the broker drains
/// or the connection is old.
async fn serve_connection(port: Arc<Port>, protocols: Arc<Builder<TokioExecutor>>, socket: GuardedSocket) {
    let (calls, unread) = (socket.calls(), Arc::new(Unread::default()));
    let service = service_fn(|request| {
        let (port, calls, unread, call) = (Arc::clone(&port), calls.clone(), Arc::clone(&unread), calls.begin());
        async move {
            let response = requests::answer(&port, &calls, request).await;
            Ok::<_, Infallible>(response.map(|body| WatchedBody::new(body, unread, call)))
        }
    });
    let (limits, mut drain) = (&port.config.limits, port.drain.clone());
    let serving = async {
        let mut connection = pin!(protocols.serve_connection(TokioIo::new(socket), service));
        tokio::select! {
            // The broker need not react if a connection ends with an error.
            _ = connection.as_mut() => return,
            _ = drain.wait_for(|drains| *drains) => {}
            () = tokio::time::sleep(limits.connection_age) => {}
        }
        connection.as_mut().graceful_shutdown();
        drop(connection.await);
    };
    tokio::select! {
        () = serving => {}
        () = unread.stalled(limits.message_timeout) => {
            tracing::debug!(peer = %calls.peer(), "a connection was closed, because its client does not read");
        }
    }
}
