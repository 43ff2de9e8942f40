//! Refuses calls that reached the wrong listener of this broker: client calls on the peer port, and calls of brokers on
//! the client port.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_protocol::{Error, ErrorCode};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};

/// Path prefix of all gRPC methods that brokers call on each other.
const PEER_PATHS: &str = "/flowstone.peer.";

/// Kind of a broker's gRPC listener: for clients or for other brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The client listener, which serves all calls except those between brokers.
    Client,
    /// The peer listener, which serves only calls between brokers.
    Peer,
}

/// Wrapper of a gRPC service that refuses client calls on the peer listener, or calls between brokers on the client
/// listener. Passes all other calls to the wrapped service.
#[derive(Clone, Debug)]
pub struct OnlyOn<S> {
    port: Port,
    inner: S,
    /// Error for calls that arrive at the wrong listener. It names the listener to use instead.
    refusal: Arc<Error>,
}

impl<S> OnlyOn<S> {
    /// Wraps the gRPC service `inner` so that calls meant for the broker's other listener are refused. `port` says
    /// whether `inner` runs on the client listener or on the peer listener. `elsewhere` is the other listener's
    /// address, for the error message; it is empty if unknown.
    pub fn new(port: Port, elsewhere: &str, inner: S) -> Self {
        let at = if elsewhere.is_empty() { String::new() } else { format!(", {elsewhere}") };
        let message = match port {
            Port::Client => format!(
                "this is the client listener of a broker (listen.client), and other brokers have to connect to its peer \
                 listener (listen.peer{at}); correct cluster.seeds and advertise.peer"
            ),
            Port::Peer => format!(
                "this is the peer listener of a broker (listen.peer), for other brokers only; connect to its client \
                 listener (listen.client{at})"
            ),
        };
        Self { port, inner, refusal: Arc::new(Error::new(ErrorCode::Unsupported, message)) }
    }
}

impl<S> Service<http::Request<Body>> for OnlyOn<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let is_peers = request.uri().path().starts_with(PEER_PATHS);
        if is_peers == (self.port == Port::Peer) {
            Box::pin(self.inner.call(request))
        } else {
            Box::pin(ready(Ok(self.refusal.to_status().into_http())))
        }
    }
}
