//! Client for calls to other brokers. Each call has a deadline, which grows with the cluster's [`Slowness`].
//!
//! The calls return boxed futures. Otherwise each crate that awaits one would compile a client for HTTP/2 and TLS.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_api::unary::{self, Unary};
use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, DirectoryId, Error, ErrorCode};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::time::timeout;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Status};

use super::channels::Lane;
use super::config::RESPONSE_BYTES_MAX;
use super::identity::PeerIdentity;
use super::pull::limits::CopyLimit;
use super::shared::NetworkState;
use super::slowness::Slowness;
use super::tls::{self, PeerTls};
use crate::sockets::dial;
use crate::sockets::stream::ByteStream;

/// HTTP/2 flow-control window for the response to one call. It can hold one chunk of log entries of a snapshot
/// transfer.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Time limit for finding out which broker listens at an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Client for calls to other brokers. It sends this broker's identity with each call, and is cheap to clone.
///
/// An error returned by the called broker is passed on unchanged. If that broker cannot be reached or does not answer
/// in time, the call fails with a retriable error. Every error message says what to do.
#[derive(Clone, Debug)]
pub struct PeerClient {
    pub(super) shared: Arc<NetworkState>,
}

macro_rules! call {
    ($(#[$doc:meta])* $name:ident, $request:ident, $response:ident, $lane:expr, $allowance:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// The error of the called broker, or a retriable error if that broker does not answer within `deadline`.
        #[inline(never)]
        pub fn $name(
            &self,
            to: BrokerId,
            mut request: pb::$request,
            deadline: Duration,
        ) -> BoxFuture<'_, Result<pb::$response, Error>> {
            request.caller = Some(self.shared.identity().to_caller(Some(to)));
            let deadline = self.slowness().$allowance(deadline);
            let answer = self.exchange(to, $lane, pb::$request::PATH, unary::encode(&request), deadline);
            Box::pin(async move { decoded(to, answer.await?) })
        }
    };
}

impl PeerClient {
    pub fn new(shared: Arc<NetworkState>) -> Self {
        Self { shared }
    }

    /// Returns the random id of this broker's process.
    pub fn incarnation(&self) -> u64 {
        self.shared.identity().incarnation
    }

    /// Returns the measurements by which timeouts are prolonged.
    pub fn slowness(&self) -> &Slowness {
        &self.shared.slowness
    }

    /// Returns the limit on the rate at which this broker copies from others.
    pub fn copy_limit(&self) -> &CopyLimit {
        &self.shared.receive_limits.rate
    }

    /// Asks the broker that listens at `address` for its identity and cluster.
    ///
    /// `deadline` begins once the connection is open. Resolving the name and the TCP and TLS handshakes have limits of
    /// their own. Otherwise a slow name server would make a running broker look absent.
    ///
    /// # Errors
    /// Nothing answers in time, or the answer is not from a broker with the same protocol version.
    #[inline(never)]
    pub fn hello<'a>(
        &'a self,
        address: &'a str,
        mut request: pb::HelloRequest,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<pb::HelloResponse, Error>> {
        Box::pin(async move {
            request.caller = Some(self.shared.identity().to_caller(None));
            let whom = format!("the broker at {address}");
            let (endpoint, connector) = route(&self.shared, address)?;
            let connected = endpoint.connect_with_connector(connector).await;
            let channel = connected.map_err(|error| error_of(&whom, &Status::from_error(Box::new(error))))?;
            let call = unary::send(channel, pb::HelloRequest::PATH, unary::encode(&request), RESPONSE_BYTES_MAX);
            match timeout(deadline, call).await {
                Ok(answer) => answer.and_then(unary::decode).map_err(|status| error_of(&whom, &status)),
                Err(_) => Err(Error::new(
                    ErrorCode::TimedOut,
                    format!("{whom} did not answer within {deadline:?}; is it running?"),
                )),
            }
        })
    }

    call!(
        /// Makes a call that every release answers at once, to measure how long that takes.
        round_trip,
        HelloRequest,
        HelloResponse,
        Lane::Probes,
        for_links
    );
    call!(
        /// Registers this broker with the controller.
        register,
        RegisterRequest,
        RegisterResponse,
        Lane::Calls,
        for_commits
    );
    call!(
        /// Sends this broker's heartbeat to the controller.
        broker_heartbeat,
        BrokerHeartbeatRequest,
        BrokerHeartbeatResponse,
        Lane::Probes,
        for_links
    );
    call!(
        /// Forwards a request that this broker cannot handle itself to a broker that can, such as the controller.
        forward,
        ForwardRequest,
        ForwardResponse,
        Lane::Calls,
        for_commits
    );
    call!(
        /// Requests the state of a broker's replicas.
        report,
        ReportRequest,
        ReportResponse,
        Lane::Calls,
        for_links
    );
    call!(
        /// Asks the leader of a partition to transfer its leadership to another replica.
        instruct,
        InstructRequest,
        InstructResponse,
        Lane::Calls,
        for_commits
    );
    call!(
        /// Asks a coordinator to add partitions to transactions. The call may be repeated, because adding a partition
        /// again changes nothing.
        add_to_transaction,
        AddToTransactionRequest,
        AddToTransactionResponse,
        Lane::Calls,
        for_commits
    );
    call!(
        /// Asks a broker to end transactions in partitions that it leads. The call may be repeated, because ending a
        /// transaction again changes nothing.
        write_markers,
        WriteMarkersRequest,
        WriteMarkersResponse,
        Lane::Calls,
        for_commits
    );
    call!(
        /// Fetches a checkpoint or a log range from broker `to`, as part of a snapshot transfer.
        pull,
        PullRequest,
        PullResponse,
        Lane::Ranges,
        for_links
    );

    /// Sends an encoded request to broker `to`, and returns the encoded response.
    async fn exchange(
        &self,
        to: BrokerId,
        lane: Lane,
        path: &'static str,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, Error> {
        let (address, channel) = self.to(to, lane)?;
        let answer = match timeout(deadline, unary::send(channel, path, request, RESPONSE_BYTES_MAX)).await {
            Ok(answer) => answer.map_err(|status| error_of(&format!("broker {to}"), &status)),
            Err(_) => {
                let why = format!(
                    "broker {to} did not answer within {deadline:.0?}: the request may have been carried out; check \
                     before you repeat it"
                );
                Err(Error::new(ErrorCode::TimedOut, why))
            }
        };
        self.heard(to, lane, &address, answer).await
    }

    /// Returns the address of broker `to` and a channel to it. `lane` selects the connection.
    pub(super) fn to(&self, to: BrokerId, lane: Lane) -> Result<(String, Channel), Error> {
        let address = match self.shared.book.get(to) {
            Some(entry) if !entry.address.is_empty() => entry.address,
            _ => {
                return Err(Error::new(
                    ErrorCode::NoLeader,
                    format!("the peer address of broker {to} is not known here yet; try again"),
                ));
            }
        };
        let mut open = self.shared.channels.open.lock();
        if let Some((made_for, channel)) = open.get(&(to, lane))
            && *made_for == address
        {
            return Ok((address, channel.clone()));
        }
        // The channel connects with the first call, and connects again after the connection broke.
        let (endpoint, connector) = route(&self.shared, &address)?;
        let channel = endpoint.connect_with_connector_lazy(connector);
        open.insert((to, lane), (address.clone(), channel.clone()));
        Ok((address, channel))
    }

    /// Checks whether a call meant for broker `to` reached the wrong broker. `answer` is the result of that call.
    ///
    /// A `PERMISSION_DENIED` error may indicate the wrong broker. On that error, this function drops the connection,
    /// and the next call opens a new one. If a different broker now listens at `address`, the function returns a
    /// retriable error. In all other cases it returns `answer` unchanged.
    pub(super) async fn heard<T>(
        &self,
        to: BrokerId,
        lane: Lane,
        address: &str,
        answer: Result<T, Error>,
    ) -> Result<T, Error> {
        if !answer.as_ref().is_err_and(|error| error.code == ErrorCode::PermissionDenied) {
            return answer;
        }
        self.shared.channels.open.lock().remove(&(to, lane));
        match self.other_broker(to, address).await {
            Some(other_broker) => {
                let text = format!(
                    "broker {to} {UNREACHED}: {other_broker}; start it if it is down, or correct its advertise.peer"
                );
                Err(Error::new(ErrorCode::NoLeader, text))
            }
            None => answer,
        }
    }

    /// Returns true if the broker whose data directory has the id `directory` certainly no longer listens at `address`.
    /// That is the case if the connection is refused, or if a broker with another directory id answers. Returns false
    /// after a timeout, which proves nothing.
    #[inline(never)]
    pub fn has_left<'a>(&'a self, address: &'a str, directory: DirectoryId) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            match dial::connect(address, PROBE_TIMEOUT).await {
                Ok(_) => self.probe(address).await.is_some_and(|there| there.directory != directory),
                Err(error) => error.kind() == std::io::ErrorKind::ConnectionRefused,
            }
        })
    }

    /// Returns the identity of the broker at `address`, if it answers within [`PROBE_TIMEOUT`]. The caller has just
    /// connected to `address`, so its name is resolved.
    async fn probe(&self, address: &str) -> Option<PeerIdentity> {
        let asking = self.hello(address, pb::HelloRequest::default(), PROBE_TIMEOUT);
        let answer = timeout(PROBE_TIMEOUT, asking).await.ok()?.ok()?;
        PeerIdentity::from_caller(answer.answerer.as_ref()).ok()
    }

    /// Checks whether a broker other than `to` now listens at `address`. If so, returns a message that names the new
    /// broker. Returns `None` if broker `to` still listens there, or if nothing answers.
    pub(crate) async fn other_broker(&self, to: BrokerId, address: &str) -> Option<String> {
        let there = self.probe(address).await?;
        // A broker without a cluster cannot tell whether the other one belongs to the same cluster.
        let own = self.shared.identity().cluster?;
        if there.cluster == Some(own) {
            return (there.broker != to)
                .then(|| format!("its address {address} now belongs to broker {}", there.broker));
        }
        let of = there.cluster.map_or_else(|| "no cluster yet".to_owned(), |cluster| format!("cluster {cluster}"));
        Some(format!("its address {address} now belongs to broker {} ({of})", there.broker))
    }
}

/// Returns the HTTP/2 settings and the connector for a gRPC channel to `address`.
fn route(shared: &NetworkState, address: &str) -> Result<(Endpoint, Connector), Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
        Error::new(
            ErrorCode::InvalidConfig,
            format!("`{address}` is not a valid broker address: {error}; use `host:port`"),
        )
    })?;
    let config = &shared.config;
    let endpoint = endpoint
        .http2_keep_alive_interval(config.keepalive_interval)
        .keep_alive_timeout(config.keepalive_timeout)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    Ok((endpoint, Connector { tls: config.tls.clone(), address: address.into(), within: config.connect_timeout }))
}

/// Opens the connections of a gRPC channel. Each new TLS connection uses the most recently loaded certificates.
#[derive(Clone)]
struct Connector {
    tls: Option<Arc<PeerTls>>,
    address: Arc<str>,
    within: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ByteStream>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let Self { tls, address, within } = self.clone();
        Box::pin(async move { tls::connect(tls.as_deref(), &address, within).await.map(TokioIo::new) })
    }
}

fn decoded<M: Message + Default>(from: BrokerId, response: Bytes) -> Result<M, Error> {
    unary::decode(response).map_err(|status| error_of(&format!("broker {from}"), &status))
}

/// Text in the error of every call that did not reach its broker. [`is_unanswered`] looks for it.
pub(super) const UNREACHED: &str = "cannot be reached";

/// Returns whether `error` means that a call timed out or could not reach its broker.
pub fn is_unanswered(error: &Error) -> bool {
    error.code == ErrorCode::TimedOut || (error.code == ErrorCode::NoLeader && error.message.contains(UNREACHED))
}

/// Converts the gRPC status of a failed call to an error. An error sent by the called broker is returned unchanged.
/// `whom` names that broker in messages.
pub(super) fn error_of(whom: &str, status: &Status) -> Error {
    if let Some(error) = Error::from_status(status) {
        return error;
    }
    match status.code() {
        Code::Unimplemented => Error::new(
            ErrorCode::Unsupported,
            format!("{whom} is not a Flowstone peer listener: {}; check its address", status.message()),
        ),
        Code::OutOfRange => Error::new(
            ErrorCode::MessageTooLarge,
            format!("the response of {whom} is too large: {}; request less data at a time", status.message()),
        ),
        _ => {
            let mut why = status.message().to_owned();
            let mut was_sent = true;
            let mut source = std::error::Error::source(status);
            while let Some(error) = source {
                why = format!("{why}: {error}");
                was_sent &= !error.is::<tonic::ConnectError>();
                source = error.source();
            }
            if was_sent {
                let text = format!(
                    "the connection to {whom} broke before the response arrived ({why}): the request may have been \
                     carried out; check before you repeat it"
                );
                return Error::new(ErrorCode::TimedOut, text);
            }
            Error::new(ErrorCode::NoLeader, format!("{whom} {UNREACHED} ({why}); try again"))
        }
    }
}
