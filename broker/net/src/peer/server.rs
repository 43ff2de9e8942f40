//! The gRPC server for calls from other brokers. It applies limits, and checks each caller's identity before answering.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_api::peer_server::{Peer, PeerServer};
use flowstone_protocol::Error;
use flowstone_protocol::peer as pb;
use futures::stream::{self, BoxStream};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::calls::PeerCalls;
use super::config::RESPONSE_BYTES_MAX;
use super::identity::{PeerIdentity, Trust, check_caller};
use super::packer::MESSAGE_BYTES_AIM;
use super::shared::NetworkState;
use super::stream_kind::StreamKind;
use super::wrong_port::{OnlyOn, Port};
use super::{pull, relay, sorting, streams};
use crate::sockets::buffer_space::BufferSpace;
use crate::sockets::connections::{ConnectionCalls, Connections, Incoming};
use crate::sockets::guarded_calls::{CALL_ERRORS_MAX, GuardedCalls, HTTP2};
use crate::sockets::receiving::Receiving;

/// Maximum size of an HTTP/2 frame between brokers. A whole gRPC message of a Raft stream fits into one frame, so the
/// record batches in the message arrive in one piece.
const FRAME_BYTES: u32 = MESSAGE_BYTES_AIM as u32 + (64 << 10);
/// HTTP/2 flow control window of a stream: the maximum number of bytes that another broker may send ahead of what this
/// broker has read.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Size up to which requests from other brokers are always accepted, even if the limit for clients is lower. A broker's
/// heartbeat can be large because it lists every replica that has lost data: 20 000 such replicas take about 4 MB.
const REQUEST_BYTES_MIN: usize = 16 << 20;
/// HTTP/2 window of a connection, which all its streams and calls share.
const CONNECTION_WINDOW_BYTES: u32 = 12 << 20;

/// gRPC method paths of the calls that a new broker makes to join the cluster.
const JOINING_PATHS: [&str; 2] = ["/flowstone.peer.v1.Peer/Hello", "/flowstone.peer.v1.Peer/Register"];

const _: () = assert!(FRAME_BYTES < 1 << 24 && FRAME_BYTES < STREAM_WINDOW_BYTES);

#[inline(never)]
pub(crate) fn serve(
    shared: Arc<NetworkState>,
    listener: TcpListener,
    calls: Arc<dyn PeerCalls>,
    client_address: String,
    drain: watch::Receiver<bool>,
    cut: watch::Receiver<bool>,
) -> futures::future::BoxFuture<'static, Result<(), tonic::transport::Error>> {
    Box::pin(async move {
        let limits = shared.config.limits.clone();
        let tls = shared.config.tls.as_ref().map(|tls| tls.acceptor.clone());
        let allowed = shared.config.connection_limits();
        let connections = Connections::for_peers(&limits, allowed, &shared.counters.connections, tls);
        let space = BufferSpace::new(limits.receiving_bytes);
        let receiving = Receiving::new(space.clone(), limits.message_timeout);
        let (keepalive_interval, keepalive_timeout) =
            (shared.config.keepalive_interval, shared.config.keepalive_timeout);
        let service = PeerService { shared: Arc::clone(&shared), calls };
        let generated = PeerServer::new(service)
            .max_decoding_message_size(limits.admin_request_bytes.max(REQUEST_BYTES_MIN))
            .max_encoding_message_size(RESPONSE_BYTES_MAX);
        let dispatch = Dispatch { shared: Arc::clone(&shared), drain: drain.clone(), generated };
        let routes = OnlyOn::new(Port::Peer, &client_address, Routes::new(dispatch).prepare());
        let routes = GuardedCalls { inner: routes, receiving };
        // The preface and hello of a link with frames are longer than HTTP/2's handshake, so its deadline fits both.
        let accepted = Incoming::new(listener, connections, HTTP2, cut);
        let (to_grpc, mut for_grpc) = mpsc::unbounded_channel();
        let sorting = sorting::sort(shared, accepted, space, to_grpc, drain.clone());
        let incoming = stream::poll_fn(move |cx| for_grpc.poll_recv(cx).map(|socket| socket.map(Ok::<_, Infallible>)));
        let grpc = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_streams(limits.streams_per_connection)
            .max_frame_size(FRAME_BYTES)
            .http2_max_header_list_size(limits.header_bytes)
            .http2_keepalive_interval(Some(keepalive_interval))
            .http2_keepalive_timeout(Some(keepalive_timeout))
            .http2_max_pending_accept_reset_streams(Some(limits.pending_reset_streams))
            .http2_max_local_error_reset_streams(Some(CALL_ERRORS_MAX))
            .http2_adaptive_window(Some(false))
            .accept_http1(false)
            .serve_with_incoming_shutdown(routes, incoming, sorting::drained(drain));
        let sorting = async {
            sorting.await;
            Ok(())
        };
        tokio::try_join!(grpc, sorting).map(drop)
    })
}

/// Routes calls from other brokers to the generated gRPC service. The streaming calls `Votes` and `Appends`, which
/// carry Raft messages, are handled here instead, because they have their own decoder.
#[derive(Clone)]
struct Dispatch {
    shared: Arc<NetworkState>,
    drain: watch::Receiver<bool>,
    generated: PeerServer<PeerService>,
}

impl NamedService for Dispatch {
    const NAME: &'static str = <PeerServer<PeerService> as NamedService>::NAME;
}

impl Service<http::Request<Body>> for Dispatch {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.generated, cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        if let Some(connection) = request.extensions().get::<ConnectionCalls>()
            && let Err(error) = self.shared.check_connection(connection, JOINING_PATHS.contains(&path))
        {
            self.shared.refused("a connection to the peer listener", None, &error);
            return Box::pin(ready(Ok(error.to_status().into_http())));
        }
        match [StreamKind::Votes, StreamKind::Appends].into_iter().find(|kind| kind.path() == path) {
            Some(kind) => {
                let response = streams::serve(Arc::clone(&self.shared), kind, self.drain.clone(), request);
                Box::pin(ready(Ok(response)))
            }
            None => self.generated.call(request),
        }
    }
}

/// Implements the service `flowstone.peer.v1.Peer`: checks the caller of each call, and passes the call to the broker.
struct PeerService {
    shared: Arc<NetworkState>,
    calls: Arc<dyn PeerCalls>,
}

impl PeerService {
    /// Verifies the calling broker's certificate and identity, then runs the handler `call`.
    ///
    /// - `trust` selects the identity checks, such as whether the calling broker must be registered.
    /// - `announced` is the address that the calling broker advertises in a `Hello` or `Register` request. It is empty
    ///   for other requests.
    async fn answer<T, A>(
        &self,
        connection: Option<&ConnectionCalls>,
        caller: Option<&pb::Caller>,
        announced: &str,
        trust: Trust,
        call: impl FnOnce(PeerIdentity) -> A,
    ) -> Result<Response<T>, Status>
    where
        A: Future<Output = Result<T, Error>>,
    {
        let checked = PeerIdentity::from_caller(caller).and_then(|named| {
            self.shared.check_certificate(connection, named.broker, announced)?;
            let from = check_caller(&self.shared.identity(), &self.shared.book, caller, trust)?;
            // The caller's process is not checked if a broker calls itself, or if unregistered brokers may make this
            // call. In the second case, the controller refuses the wrong process and gives the reason.
            let is_asked = trust == Trust::Registered && from.broker != self.shared.identity().broker;
            if is_asked { self.shared.check_incarnation(&from).map(|()| from) } else { Ok(from) }
        });
        match checked {
            Ok(from) => call(from).await.map(Response::new).map_err(|error| error.to_status()),
            Err(error) => {
                let broker = caller.map(|caller| caller.broker_id.into());
                self.shared.refused("a call from another broker", broker, &error);
                Err(error.to_status())
            }
        }
    }
}

macro_rules! check_and_call {
    ($self:ident, $request:ident, $trust:expr, $call:ident) => {
        check_and_call!($self, $request, $trust, $call, "")
    };
    ($self:ident, $request:ident, $trust:expr, $call:ident, $announced:expr) => {{
        let (_, extensions, request) = $request.into_parts();
        let caller = request.caller.clone();
        $self
            .answer(extensions.get(), caller.as_ref(), $announced, $trust, |from| $self.calls.$call(from, request))
            .await
    }};
}

#[tonic::async_trait]
impl Peer for PeerService {
    type VotesStream = stream::Empty<Result<pb::StreamAnswer, Status>>;
    type AppendsStream = stream::Empty<Result<pb::StreamAnswer, Status>>;
    type RelayStream = BoxStream<'static, Result<pb::RelayMessage, Status>>;

    /// Never called: [`Dispatch`] handles the Raft streams `Votes` and `Appends` before they reach the generated gRPC
    /// service. The same holds for the method `appends`.
    async fn votes(
        &self,
        _request: Request<Streaming<pb::StreamMessage>>,
    ) -> Result<Response<Self::VotesStream>, Status> {
        Err(Status::internal("`Votes` was routed to the wrong handler; report this bug"))
    }

    async fn appends(
        &self,
        _request: Request<Streaming<pb::StreamMessage>>,
    ) -> Result<Response<Self::AppendsStream>, Status> {
        Err(Status::internal("`Appends` was routed to the wrong handler; report this bug"))
    }

    async fn hello(&self, request: Request<pb::HelloRequest>) -> Result<Response<pb::HelloResponse>, Status> {
        let announced = request.get_ref().peer_address.clone();
        check_and_call!(self, request, Trust::Anyone, hello, &announced)
    }

    async fn register(&self, request: Request<pb::RegisterRequest>) -> Result<Response<pb::RegisterResponse>, Status> {
        let announced = request.get_ref().peer_address.clone();
        check_and_call!(self, request, Trust::SameCluster, register, &announced)
    }

    async fn broker_heartbeat(
        &self,
        request: Request<pb::BrokerHeartbeatRequest>,
    ) -> Result<Response<pb::BrokerHeartbeatResponse>, Status> {
        // Accepted from unregistered brokers too, because a broker that is no longer registered must be told so. The
        // handler checks which process of the broker sent the heartbeat.
        check_and_call!(self, request, Trust::SameCluster, broker_heartbeat)
    }

    async fn forward(&self, request: Request<pb::ForwardRequest>) -> Result<Response<pb::ForwardResponse>, Status> {
        check_and_call!(self, request, Trust::Registered, forward)
    }

    async fn relay(
        &self,
        request: Request<Streaming<pb::RelayMessage>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let (_, mut extensions, mut received) = request.into_parts();
        let held = extensions.remove().unwrap_or_default();
        let (caller, client) = relay::introduction(&self.shared, &mut received).await?;
        let open = |from| self.calls.relay(client).map(|pipe| relay::serve(&self.shared, from, received, held, pipe));
        self.answer(extensions.get(), caller.as_ref(), "", Trust::Registered, |from| ready(open(from))).await
    }

    async fn report(&self, request: Request<pb::ReportRequest>) -> Result<Response<pb::ReportResponse>, Status> {
        check_and_call!(self, request, Trust::Registered, report)
    }

    async fn instruct(&self, request: Request<pb::InstructRequest>) -> Result<Response<pb::InstructResponse>, Status> {
        check_and_call!(self, request, Trust::Registered, instruct)
    }

    async fn add_to_transaction(
        &self,
        request: Request<pb::AddToTransactionRequest>,
    ) -> Result<Response<pb::AddToTransactionResponse>, Status> {
        check_and_call!(self, request, Trust::Registered, add_to_transaction)
    }

    async fn write_markers(
        &self,
        request: Request<pb::WriteMarkersRequest>,
    ) -> Result<Response<pb::WriteMarkersResponse>, Status> {
        check_and_call!(self, request, Trust::Registered, write_markers)
    }

    async fn pull(&self, request: Request<pb::PullRequest>) -> Result<Response<pb::PullResponse>, Status> {
        let (connection, request) = (request.extensions().get(), request.get_ref());
        self.answer(connection, request.caller.as_ref(), "", Trust::Registered, |_| pull::serve(&self.shared, request))
            .await
    }
}
