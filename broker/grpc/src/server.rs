//! The gRPC server for clients, with its limits for HTTP/2 and for the sizes of messages.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use flowstone_broker_archive::Archive;
use flowstone_broker_config::{Config, LimitsConfig};
use flowstone_broker_history::Recorder;
use flowstone_broker_keys::Keys;
use flowstone_broker_mirror::Mirrors;
use flowstone_broker_net::peer::wrong_port::{OnlyOn, Port};
use flowstone_broker_net::sockets::buffer_space::BufferSpace;
use flowstone_broker_net::sockets::connections::{Connections, GuardedSocket, Incoming};
use flowstone_broker_net::sockets::guarded_calls::{CALL_ERRORS_MAX, GuardedCalls, HTTP2};
use flowstone_broker_net::sockets::listener::Listener;
use flowstone_broker_net::sockets::receiving::{PUBLIC_BYTES_MAX, Receiving};
use flowstone_broker_node::access::{Access, TOKEN_HEADER_BYTES};
use flowstone_broker_node::cluster::cluster_session::ClusterSession;
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::readiness::Readiness;
use flowstone_protocol::pb::admin_server::AdminServer;
use flowstone_protocol::pb::archive_server::ArchiveServer;
use flowstone_protocol::pb::auth_server::AuthServer;
use flowstone_protocol::pb::coordinators_server::CoordinatorsServer;
use flowstone_protocol::pb::groups_server::GroupsServer;
use flowstone_protocol::pb::log_server::LogServer;
use flowstone_protocol::pb::security_server::SecurityServer;
use flowstone_protocol::pb::transactions_server::TransactionsServer;
use flowstone_protocol::{Error, FILE_DESCRIPTOR_SET};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::archive::ArchiveService;
use super::auth::AuthService;
use super::callers::{authenticate, check_headers, check_transport};
use super::keys::KeysService;
use super::mirrors::MirrorsService;
use super::security::SecurityService;
use crate::{
    AdminService, CoordinatorsService, EarlyAdmin, GroupsService, LogCalls, LogService, RECOVER_PATH,
    TransactionsService, starting,
};

/// Maximum size of an HTTP/2 frame that clients may send. A request with the largest batch that a topic accepts by
/// default fits into one frame, and so need not be copied.
const FRAME_BYTES: u32 = (1 << 20) + (1 << 10);
/// Maximum size of a response of any call except `Produce` and `Fetch`. The metadata of very many partitions comes close to it.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Names of the services whose health `grpc.health.v1` reports. The empty name stands for the whole server.
const SERVICES: [&str; 11] = [
    "",
    "flowstone.v1.Log",
    "flowstone.v1.Admin",
    "flowstone.v1.Coordinators",
    "flowstone.v1.Transactions",
    "flowstone.v1.Groups",
    "flowstone.v1.Auth",
    "flowstone.v1.Security",
    "flowstone.v1.Archive",
    "flowstone.v1.Mirrors",
    "flowstone.v1.Keys",
];

/// The state of the features whose calls the services answer.
#[derive(Debug)]
pub struct Features {
    pub history: Arc<Recorder>,
    pub archive: Arc<Archive>,
    pub mirrors: Arc<Mirrors>,
    pub keys: Arc<Keys>,
}

/// Prevents client calls from reaching the gRPC services until the broker has joined its cluster. Until then, calls get
/// a retriable error that explains why.
#[derive(Debug)]
pub struct Gate {
    routes: OnceLock<Routes>,
    /// Admin service that runs until the broker has joined its cluster. It serves only `RecoverPartition`. A cluster
    /// needs that call to start if its metadata log has lost a majority of its replicas.
    early: OnceLock<AdminServer<EarlyAdmin>>,
    session: Arc<ClusterSession>,
    readiness: Readiness,
    access: Arc<Access>,
}

impl Gate {
    pub fn new(readiness: Readiness, session: Arc<ClusterSession>, access: Arc<Access>) -> Arc<Self> {
        Arc::new(Self { routes: OnceLock::new(), early: OnceLock::new(), session, readiness, access })
    }

    /// Starts passing client calls to the gRPC services. Calling it again has no effect.
    pub fn open(&self, node: &Arc<Node>, features: &Features) {
        self.routes.get_or_init(|| routes(node, features, &node.config.limits));
    }

    /// Starts accepting requests to recover the metadata log, while all other client calls are still refused.
    pub fn serve_recovery(&self, joined: &Arc<JoinedCluster>) {
        let early = EarlyAdmin::new(Arc::clone(joined), self.readiness.clone(), Arc::clone(&self.access));
        self.early.get_or_init(|| AdminServer::new(early));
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
        let mut routes = match (self.routes.get(), self.early.get()) {
            (Some(routes), _) => routes.clone(),
            (None, Some(early)) if call.uri.path() == RECOVER_PATH => Routes::new(early.clone()),
            (None, _) => return Err(starting(&self.readiness)),
        };
        authenticate(&self.access, &connection, &mut call).await?;
        let Ok(()) = poll_fn(|cx| Service::<http::Request<Body>>::poll_ready(&mut routes, cx)).await;
        let Ok(response) = routes.call(http::Request::from_parts(call, body)).await;
        Ok(response)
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

fn routes(node: &Arc<Node>, features: &Features, limits: &LimitsConfig) -> Routes {
    let Features { history, archive, mirrors, keys } = features;
    let log = LogServer::new(LogService::new(Arc::clone(node)))
        .max_decoding_message_size(limits.admin_request_bytes)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let log = LogCalls::new(Arc::clone(node), log);
    let admin = AdminServer::new(AdminService::new(Arc::clone(node), Arc::clone(history)))
        .max_decoding_message_size(limits.admin_request_bytes);
    let coordinators = CoordinatorsServer::new(CoordinatorsService::new(Arc::clone(node)))
        .max_decoding_message_size(limits.admin_request_bytes);
    let groups =
        GroupsServer::new(GroupsService::new(Arc::clone(node))).max_decoding_message_size(limits.admin_request_bytes);
    let transactions = TransactionsServer::new(TransactionsService::new(Arc::clone(node)))
        .max_decoding_message_size(limits.admin_request_bytes);
    let auth = AuthServer::new(AuthService { node: Arc::clone(node) }).max_decoding_message_size(PUBLIC_BYTES_MAX);
    let security = SecurityServer::new(SecurityService { node: Arc::clone(node) })
        .max_decoding_message_size(limits.admin_request_bytes);
    let archive = ArchiveServer::new(ArchiveService { node: Arc::clone(node), archive: Arc::clone(archive) })
        .max_decoding_message_size(limits.admin_request_bytes);
    let (health, health_service) = tonic_health::server::health_reporter();
    tokio::spawn(tell_health(health, node.drain.clone(), node.stops.clone()));
    let mut routes = Routes::new(log)
        .add_service(admin)
        .add_service(coordinators)
        .add_service(transactions)
        .add_service(groups)
        .add_service(auth)
        .add_service(security)
        .add_service(archive)
        .add_service(MirrorsService::server(node, mirrors))
        .add_service(KeysService::server(node, keys))
        .add_service(health_service.max_decoding_message_size(PUBLIC_BYTES_MAX));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(reflection) => {
            routes = routes.add_service(reflection.max_decoding_message_size(PUBLIC_BYTES_MAX));
        }
        // The descriptors are compiled in, so an error means that the build is broken. The broker can serve without
        // reflection.
        Err(error) => tracing::error!(%error, "server reflection is not available"),
    }
    routes.prepare()
}

/// Reports the health of the gRPC services to `grpc.health.v1`. The services count as not serving while `drain` is
/// true, for example because the broker has no heartbeat session with the controller. When `stops` becomes true,
/// because the broker stops, reports "not serving" a last time and returns.
async fn tell_health(mut health: HealthReporter, mut drain: watch::Receiver<bool>, mut stops: watch::Receiver<bool>) {
    loop {
        let is_over = *stops.borrow_and_update();
        let drains = *drain.borrow_and_update() || is_over;
        let status = if drains { ServingStatus::NotServing } else { ServingStatus::Serving };
        for service in SERVICES {
            health.set_service_status(service, status).await;
            if is_over {
                // Ends the streams of the call `Watch` after they have sent this last status. They never end by
                // themselves.
                health.clear_service_status(service).await;
            }
        }
        if is_over {
            return;
        }
        // An error means that the broker has shut down completely.
        let changed = tokio::select! {
            changed = drain.changed() => changed,
            changed = stops.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_check_response::ServingStatus as Reported;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;

    #[tokio::test]
    async fn new_session_makes_services_serve_again() {
        let (health, service) = tonic_health::server::health_reporter();
        let (mut client, drain) = (HealthClient::new(service), watch::Sender::new(false));
        let stops = watch::Sender::new(false);
        tokio::spawn(tell_health(health, drain.subscribe(), stops.subscribe()));
        for (drains, wanted) in [(false, Reported::Serving), (true, Reported::NotServing), (false, Reported::Serving)] {
            drain.send_replace(drains);
            for name in SERVICES {
                let request = HealthCheckRequest { service: name.to_owned() };
                let is_so = async {
                    // A service is unknown until its status has been reported for the first time.
                    while !client.check(request.clone()).await.is_ok_and(|told| told.into_inner().status() == wanted) {
                        tokio::task::yield_now().await;
                    }
                };
                let is_so = tokio::time::timeout(Duration::from_secs(120), is_so).await;
                assert!(is_so.is_ok(), "`{name}` is never told to be {wanted:?}");
            }
        }
    }

    #[tokio::test]
    async fn health_watch_ends_when_the_broker_stops() {
        let (health, service) = tonic_health::server::health_reporter();
        let (mut client, drain, stops) =
            (HealthClient::new(service), watch::Sender::new(false), watch::Sender::new(false));
        tokio::spawn(tell_health(health, drain.subscribe(), stops.subscribe()));
        let watching = async {
            let mut watch = client.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
            while watch.message().await.expect("a status").expect("a status").status() != Reported::Serving {}
            stops.send_replace(true);
            let mut last = Reported::Serving;
            while let Some(told) = watch.message().await.expect("no error") {
                last = told.status();
            }
            last
        };
        let last = tokio::time::timeout(Duration::from_secs(120), watching).await.expect("the stream ends");
        assert_eq!(last, Reported::NotServing);
    }
}
