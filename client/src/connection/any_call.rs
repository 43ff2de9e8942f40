//! Hides the types of a unary call, so that sending and retrying are compiled once and not once per call.

use std::any::Any;

use bytes::Bytes;
use flowstone_api::unary::{self, Unary};
use futures::future::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::StdError;

/// One attempt of a call.
pub(crate) type AnyAttempt = BoxFuture<'static, Result<AnyResponse, Status>>;

/// An encoded request, which can be sent any number of times.
pub(crate) struct AnyCall {
    pub(super) path: &'static str,
    pub(super) message: Bytes,
    pub(super) decode: fn(Bytes) -> Result<AnyResponse, Status>,
}

impl AnyCall {
    pub(crate) fn of<R: Unary>(request: &R) -> Self {
        let decode = |message| Ok(AnyResponse(Box::new(unary::decode::<R::Response>(message)?)));
        Self { path: R::PATH, message: unary::encode(request), decode }
    }

    /// Sends the request once. A malformed response fails the attempt, so that another broker can be tried.
    pub(crate) fn send<S>(&self, channel: S, response_bytes_max: usize) -> AnyAttempt
    where
        S: GrpcService<Body, ResponseBody = Body, Future: Send, Error: Into<StdError>> + Send + 'static,
    {
        let (path, message, decode) = (self.path, self.message.clone(), self.decode);
        Box::pin(async move { decode(unary::send(channel, path, message, response_bytes_max).await?) })
    }
}

/// The message with which a broker answered a call.
pub(crate) struct AnyResponse(Box<dyn Any + Send>);

impl AnyResponse {
    /// Returns the message. `R` must be the type of the request that [`AnyCall::of`] has hidden.
    pub(crate) fn answering<R: Unary>(self) -> R::Response {
        *self.0.downcast().expect("a call returns the response to its own request")
    }
}
