//! Serves one streaming call of a service without the generated code, which would copy each request and give it the
//! size limit of the service's other calls.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use http::{HeaderValue, Request, Response, header};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic_prost::ProstCodec;

/// A server that passes the call with the path `path` to `serve`, and all other calls to the generated server `others`.
#[derive(Clone)]
pub(super) struct OwnStream<S> {
    pub(super) path: &'static str,
    pub(super) serve: Arc<dyn Fn(Request<Body>) -> Response<Body> + Send + Sync>,
    pub(super) others: S,
}

impl<S: NamedService> NamedService for OwnStream<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for OwnStream<S>
where
    S: Service<Request<Body>, Error = Infallible, Future = BoxFuture<Response<Body>, Infallible>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.others.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path() == self.path {
            Box::pin(ready(Ok((self.serve)(request))))
        } else {
            self.others.call(request)
        }
    }
}

/// Returns a response whose body is the stream `messages`.
pub(super) fn respond<M: Message + Send + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Body> {
    let encoder = ProstCodec::<M, ()>::default().encoder();
    let mut response =
        Response::new(Body::new(EncodeBody::new_server(encoder, messages, None, Default::default(), None)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
