//! The gRPC server for clients, with its limits for HTTP/2 and for the sizes of messages.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_broker_config::Config;
use flowstone_broker_net::peer::wrong_port::{OnlyOn, Port};
use flowstone_broker_net::sockets::buffer_space::BufferSpace;
use flowstone_broker_net::sockets::connections::{Connections, GuardedSocket, Incoming};
use flowstone_broker_net::sockets::guarded_calls::{CALL_ERRORS_MAX, GuardedCalls, HTTP2};
use flowstone_broker_net::sockets::listener::Listener;
use flowstone_broker_net::sockets::receiving::Receiving;
use flowstone_broker_node::access::{Access, Caller, TOKEN_HEADER_BYTES, Usage};
use flowstone_broker_node::cluster::cluster_session::ClusterSession;
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::readiness::Readiness;
use flowstone_protocol::Error;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Server;

use crate::callers::{authenticate, check_headers, check_transport};
use crate::calls::Parts;
use crate::early::{EARLY_PATHS, EarlyAdmin, starting};
use crate::services::Services;
use crate::throttle::timed;

/// Maximum size of an HTTP/2 frame that clients may send. A request with the largest batch that a topic accepts by
/// default fits into one frame, and so need not be copied.
const FRAME_BYTES: u32 = (1 << 20) + (1 << 10);

/// Prevents client calls from reaching the gRPC services until the broker has joined its cluster. Until then, calls get
/// a retriable error that explains why.
#[derive(Debug)]
pub struct Gate {
    services: OnceLock<Services>,
    /// Admin service that runs until the broker has joined its cluster. It serves only the calls that let the
    /// metadata elect a leader again.
    early: OnceLock<EarlyAdmin>,
    session: Arc<ClusterSession>,
    readiness: Readiness,
    access: Arc<Access>,
}

impl Gate {
    pub fn new(readiness: Readiness, session: Arc<ClusterSession>, access: Arc<Access>) -> Arc<Self> {
        Arc::new(Self { services: OnceLock::new(), early: OnceLock::new(), session, readiness, access })
    }

    /// Starts passing client calls to the gRPC services. Calling it again has no effect.
    pub fn open(&self, parts: Parts) {
        self.services.get_or_init(|| Services::new(parts));
    }

    /// Starts accepting requests to recover the metadata log, while all other client calls are still refused.
    pub fn serve_recovery(&self, joined: &Arc<JoinedCluster>) {
        self.early
            .get_or_init(|| EarlyAdmin::new(Arc::clone(joined), self.readiness.clone(), Arc::clone(&self.access)));
    }

    /// Authenticates a call, and passes it to its service.
    ///
    /// # Errors
    /// Fails if the broker has not joined its cluster, if the controller no longer accepts the broker's heartbeats, or
    /// if the caller may not send calls.
    async fn pass(&self, request: http::Request<Body>, header_bytes: u32) -> Result<http::Response<Body>, Error> {
        let (mut call, body) = request.into_parts();
        let connection = check_transport(&call)?;
        check_headers(&call, header_bytes)?;
        if let Some(error) = self.session.refusal() {
            return Err(error);
        }
        match (self.services.get(), self.early.get()) {
            (Some(services), _) => {
                authenticate(&self.access, &connection, &mut call).await?;
                let limited = call.extensions.get::<Caller>().filter(|it| it.limit(Usage::Time).is_some()).cloned();
                let answer = services.answer(http::Request::from_parts(call, body));
                Ok(match limited {
                    Some(caller) => timed(caller, Box::pin(answer)).await,
                    None => answer.await,
                })
            }
            (None, Some(early)) if EARLY_PATHS.contains(&call.uri.path()) => {
                authenticate(&self.access, &connection, &mut call).await?;
                Ok(early.answer(http::Request::from_parts(call, body)).await)
            }
            (None, _) => Err(starting(&self.readiness)),
        }
    }
}

/// Runs the gRPC server for clients. Once the watch channel `drain` becomes true, the server accepts no new connections
/// or calls, and returns when all existing ones have ended. Once the watch channel `cut` becomes true, the server
/// closes the remaining connections.
#[inline(never)]
pub fn serve(
    gate: Arc<Gate>,
    config: Config,
    listener: Listener,
    connections: Arc<Connections>,
    space: BufferSpace,
    drain: watch::Receiver<bool>,
    cut: watch::Receiver<bool>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    serve_incoming(gate, config, Box::pin(Incoming::new(listener, connections, HTTP2, cut)), space, drain)
}

/// Like [`serve`], for the connections of `incoming`.
#[inline(never)]
pub fn serve_incoming(
    gate: Arc<Gate>,
    config: Config,
    incoming: BoxStream<'static, io::Result<GuardedSocket>>,
    space: BufferSpace,
    mut drain: watch::Receiver<bool>,
) -> BoxFuture<'static, Result<(), tonic::transport::Error>> {
    Box::pin(async move {
        let (limits, windows) = (&config.limits, config.windows());
        let receiving = Receiving::new(space, limits.message_timeout);
        let clients = OnlyOn::new(Port::Client, "", GatedCalls { gate, header_bytes: limits.header_bytes });
        let routes = GuardedCalls { inner: clients, receiving };
        Server::builder()
            .initial_stream_window_size(windows.call)
            .initial_connection_window_size(windows.connection)
            .max_concurrent_streams(limits.streams_per_connection)
            .max_frame_size(FRAME_BYTES)
            .http2_max_header_list_size(limits.header_bytes.saturating_add(TOKEN_HEADER_BYTES))
            .http2_keepalive_interval(Some(limits.keepalive_interval))
            .http2_keepalive_timeout(Some(limits.keepalive_timeout))
            .http2_max_pending_accept_reset_streams(Some(limits.pending_reset_streams))
            .http2_max_local_error_reset_streams(Some(CALL_ERRORS_MAX))
            .http2_adaptive_window(Some(false))
            .max_connection_age(limits.connection_age)
            .accept_http1(false)
            .serve_with_incoming_shutdown(routes, incoming, async move {
                // An error means that the broker has shut down completely.
                drop(drain.wait_for(|drains| *drains).await);
            })
            .await
    })
}

/// Service for one client connection. Passes each call through the [`Gate`], which refuses client calls until the
/// broker has joined its cluster.
#[derive(Clone, Debug)]
struct GatedCalls {
    gate: Arc<Gate>,
    /// The setting `limits.header_bytes`.
    header_bytes: u32,
}

impl Service<http::Request<Body>> for GatedCalls {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (gate, header_bytes) = (Arc::clone(&self.gate), self.header_bytes);
        Box::pin(async move {
            Ok(gate.pass(request, header_bytes).await.unwrap_or_else(|error| error.to_status().into_http()))
        })
    }
}
