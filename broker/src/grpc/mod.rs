//! The gRPC services. Each group of calls has its own file; this file passes calls on to them.

mod admin;
mod auth;
mod callers;
mod coordinators;
mod early;
mod fetch;
mod fetch_body;
mod groups;
mod metadata;
mod offsets;
mod produce;
mod security;
pub(crate) mod server;
mod stream_guard;
mod transactions;

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use flowstone_protocol::pb::log_server::{Log, LogServer};
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicId, TopicPartition, pb};
use futures::stream;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::access::Caller;
use crate::metrics::Api;
use crate::net::receiving::CallReservations;
use crate::node::Node;
use crate::producer_ids::fresh_producer;

pub(crate) use admin::AdminService;
pub(crate) use coordinators::CoordinatorsService;
pub(crate) use early::{EarlyAdmin, RECOVER_PATH, starting};
pub(crate) use groups::GroupsService;
pub(crate) use transactions::TransactionsService;

/// Implements the gRPC service `flowstone.v1.Log`.
#[derive(Clone, Debug)]
pub(crate) struct LogService {
    node: Arc<Node>,
}

impl LogService {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl Log for LogService {
    type ProduceStream = produce::ProduceSession;
    type FetchStream = stream::Empty<Result<pb::FetchResponse, Status>>;
    type WatchMetadataStream = metadata::MetadataWatch;

    async fn produce(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let held = request.extensions().get::<CallReservations>().cloned().unwrap_or_default();
        let caller = caller(request.extensions());
        Ok(Response::new(produce::ProduceSession::new(Arc::clone(&self.node), caller, request.into_inner(), held)))
    }

    /// Never called: [`LogCalls`] handles `Fetch` itself, before the generated service gets the call.
    async fn fetch(
        &self,
        _request: Request<Streaming<pb::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        Err(Status::internal("`Fetch` was routed to the wrong handler; report this bug"))
    }

    async fn metadata(&self, request: Request<pb::MetadataRequest>) -> Result<Response<pb::MetadataResponse>, Status> {
        let caller = caller(request.extensions());
        let request = request.get_ref();
        let metadata = metadata::metadata(&self.node, &caller, request);
        counted(&self.node, Api::Metadata, request.encoded_len(), metadata).await
    }

    async fn watch_metadata(
        &self,
        request: Request<pb::WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        let caller = caller(request.extensions());
        Ok(Response::new(metadata::watch(Arc::clone(&self.node), caller, request.get_ref().include_internal)))
    }

    async fn list_offsets(
        &self,
        request: Request<pb::ListOffsetsRequest>,
    ) -> Result<Response<pb::ListOffsetsResponse>, Status> {
        let caller = caller(request.extensions());
        let request = request.into_inner();
        let bytes = request.encoded_len();
        counted(&self.node, Api::ListOffsets, bytes, offsets::list_offsets(&self.node, &caller, request)).await
    }

    async fn init_producer(
        &self,
        _request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        Ok(Response::new(pb::InitProducerResponse { producer_id: fresh_producer().get(), producer_epoch: 0 }))
    }
}

/// Server for `flowstone.v1.Log`. It passes calls to the generated service, except for `Fetch`: [`fetch_body`] sends
/// its batches without copying them.
#[derive(Clone, Debug)]
pub(crate) struct LogCalls {
    node: Arc<Node>,
    /// Handles `Produce`. Its request messages may be larger than those of other calls.
    produce: LogServer<LogService>,
    /// Handles all calls except `Produce` and `Fetch`.
    others: LogServer<LogService>,
}

impl LogCalls {
    pub(crate) fn new(node: Arc<Node>, produce: LogServer<LogService>, others: LogServer<LogService>) -> Self {
        Self { node, produce, others }
    }
}

impl NamedService for LogCalls {
    const NAME: &'static str = <LogServer<LogService> as NamedService>::NAME;
}

impl Service<http::Request<Body>> for LogCalls {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.others, cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match request.uri().path() {
            fetch_body::PATH => Box::pin(ready(Ok(fetch_body::serve(Arc::clone(&self.node), request)))),
            produce::PATH => self.produce.call(request),
            _ => self.others.call(request),
        }
    }
}

/// Returns the client that sent a request, given the request's extensions.
fn caller(extensions: &http::Extensions) -> Caller {
    extensions.get::<Caller>().cloned().expect("the server authenticates every call before it is routed")
}

/// Awaits the result of a call, and counts the call, its size and its latency in the metrics.
async fn counted<T: Message>(
    node: &Node,
    api: Api,
    request_bytes: usize,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<Response<T>, Status> {
    let received = Instant::now();
    node.metrics.received(api, request_bytes);
    let result = call.await;
    node.metrics.answered(api, received, result.as_ref().err());
    node.metrics.sent_bytes(api, result.as_ref().map_or(0, T::encoded_len));
    result.map(Response::new).map_err(|error| error.to_status())
}

fn parse_tp(topic_id: &[u8], partition: i32) -> Result<TopicPartition, Error> {
    match TopicId::from_slice(topic_id) {
        Some(topic) => Ok(TopicPartition { topic, partition: PartitionId::new(partition) }),
        None => Err(Error::new(
            ErrorCode::InvalidRequest,
            format!("`topic_id` has {} bytes but needs 16; use the id that `Metadata` returns", topic_id.len()),
        )),
    }
}

/// Returns the error for a stream whose next message could not be read. Returns `None` if the client has closed the
/// connection.
///
/// The other arguments are used in the error text. `carries` names the type of the stream's messages. `limit` is the
/// configuration key for the maximum size of a message, and `bytes_max` the value of this key.
fn unreadable(status: &Status, carries: &str, limit: &str, bytes_max: usize) -> Option<Error> {
    match status.code() {
        Code::OutOfRange => Some(Error::new(
            ErrorCode::MessageTooLarge,
            format!(
                "a message is larger than {limit} ({bytes_max}): {}; send smaller ones, or raise the limit",
                status.message()
            ),
        )),
        // The message could not be decoded.
        Code::Internal => Some(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "a message on this stream is not a {carries}: {}; check that the client calls the right method",
                status.message()
            ),
        )),
        Code::DeadlineExceeded => Some(Error::new(ErrorCode::TimedOut, status.message())),
        Code::Unimplemented => Some(Error::new(ErrorCode::Unsupported, status.message())),
        _ => None,
    }
}
