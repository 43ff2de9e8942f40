//! The rows of the services' tables: for each call its path, and the function that answers it.

use std::future::ready;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_broker_archive::Archive;
use flowstone_broker_copies::Copies;
use flowstone_broker_history::Recorder;
use flowstone_broker_keys::Keys;
use flowstone_broker_mirror::Mirrors;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::Queues;
use flowstone_broker_schemas::Schemas;
use flowstone_broker_usage::TopicUsage;
use flowstone_protocol::{Error, ErrorCode};
use futures::future::BoxFuture;
use http::{Extensions, Request, Response};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::bodies::{Answer, Responses, Sizes, only, serve_one};

/// The state of the broker and of the features whose calls the services answer.
#[derive(Debug)]
pub struct Parts {
    pub node: Arc<Node>,
    pub history: Arc<Recorder>,
    pub archive: Arc<Archive>,
    pub mirrors: Arc<Mirrors>,
    pub keys: Arc<Keys>,
    pub copies: Arc<Copies>,
    pub queues: Arc<Queues>,
    pub schemas: Arc<Schemas>,
    pub usage: Arc<TopicUsage>,
}

/// One call of a service.
pub(crate) struct Call {
    /// HTTP path of the call.
    pub(crate) path: &'static str,
    pub(crate) serve: Serve,
}

/// Decodes a request, and returns the work that gives its encoded response.
pub(crate) type Begin = for<'a> fn(&'a Parts, &'a Caller, Bytes) -> Result<BoxFuture<'a, Result<Bytes, Error>>, Status>;

/// How a call is answered.
pub(crate) enum Serve {
    /// One request has one response. The metrics count the call under `api`.
    Unary { api: Option<Api>, begin: Begin },
    /// One request has a stream of responses.
    Watch(fn(&Parts, Caller, Bytes) -> Result<Responses, Status>),
    /// Requests and responses are streams, and the function gets the whole call.
    Streams(for<'a> fn(&'a Parts, Request<Body>, Sizes) -> BoxFuture<'a, Response<Body>>),
}

/// Returns the row of the unary call with the request `pb::$request`. The function gets the field `$part` of [`Parts`],
/// the caller and the request.
macro_rules! unary {
    ($api:expr, $part:ident, $request:ident, $function:path) => {{
        use flowstone_api::unary::{Unary, decode, encode};
        use flowstone_protocol::pb::$request as Request;
        let begin: $crate::calls::Begin = |parts, caller, message| {
            let request: Request = decode(message)?;
            Ok(Box::pin(async move {
                Ok(encode::<<Request as Unary>::Response>(&$function(&parts.$part, caller, request).await?))
            }))
        };
        $crate::calls::Call { path: <Request as Unary>::PATH, serve: $crate::calls::Serve::Unary { api: $api, begin } }
    }};
}

/// Returns the rows of unary calls that are counted under the same [`Api`], and get the same field of [`Parts`].
macro_rules! unary_calls {
    ($api:expr, $part:ident: $($request:ident => $function:path,)*) => {
        &[$($crate::calls::unary!(Some($api), $part, $request, $function)),*]
    };
}
pub(crate) use {unary, unary_calls};

impl Call {
    /// Answers `call`, which the server has authenticated.
    pub(crate) async fn answer(&self, parts: &Arc<Parts>, call: Request<Body>, sizes: Sizes) -> Response<Body> {
        let answer: Answer = match self.serve {
            Serve::Unary { api, begin } => {
                let parts = Arc::clone(parts);
                Box::new(move |extensions, request| {
                    Box::pin(async move {
                        let response = run_unary(&parts, &caller(&extensions), api, begin, request).await?;
                        response.map(only).map_err(|error| error.to_status())
                    })
                })
            }
            Serve::Watch(watch) => {
                let parts = Arc::clone(parts);
                Box::new(move |extensions, request| Box::pin(ready(watch(&parts, caller(&extensions), request))))
            }
            Serve::Streams(serve) => return serve(parts, call, sizes).await,
        };
        serve_one(call, sizes, answer).await
    }
}

/// Runs a unary call, with its audit and its metrics. The outer error is for a malformed request.
pub(crate) async fn run_unary(
    parts: &Parts,
    caller: &Caller,
    api: Option<Api>,
    begin: Begin,
    request: Bytes,
) -> Result<Result<Bytes, Error>, Status> {
    let request_bytes = request.len();
    let work = parts.node.access.audit.with_outcome(begin(parts, caller, request)?);
    Ok(match api {
        Some(api) => counted(&parts.node, api, request_bytes, work).await,
        None => work.await,
    })
}

/// Returns the client that sent a request, given the request's extensions.
pub(crate) fn caller(extensions: &Extensions) -> Caller {
    extensions.get::<Caller>().cloned().expect("the server authenticates every call before it is routed")
}

/// Awaits the result of a call, and counts the call, its size and its latency in the metrics.
async fn counted(
    node: &Node,
    api: Api,
    request_bytes: usize,
    work: impl Future<Output = Result<Bytes, Error>>,
) -> Result<Bytes, Error> {
    let received = Instant::now();
    node.metrics.received(api, request_bytes);
    let result = work.await;
    node.metrics.answered(api, received, result.as_ref().err());
    node.metrics.sent_bytes(api, result.as_ref().map_or(0, Bytes::len));
    result
}

/// Converts a failure to read the next message of a gRPC request stream into an error for the client. Returns `None` if
/// the client has closed the connection.
///
/// These arguments are used only in the error text:
/// - `carries`: the name of the stream's message type.
/// - `limit`: the configuration key that limits the size of a message.
/// - `bytes_max`: the value of that key.
pub(crate) fn unreadable(status: &Status, carries: &str, limit: &str, bytes_max: usize) -> Option<Error> {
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
