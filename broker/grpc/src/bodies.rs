//! Turns the body of a call into messages, and messages into the body of its response.

use std::future::{Ready, ready};

use bytes::Bytes;
use flowstone_api::unary::Encoded;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use http::{Extensions, HeaderValue, Request, Response, header};
use prost::Message;
use tonic::body::Body;
use tonic::codec::{Codec, EncodeBody};
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

/// Maximum sizes of the messages of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) request_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
}

/// The encoded responses of a call.
pub(crate) type Responses = BoxStream<'static, Result<Bytes, Status>>;

/// Answers an encoded request, given the extensions of its call.
pub(crate) type Answer = Box<dyn FnOnce(Extensions, Bytes) -> BoxFuture<'static, Result<Responses, Status>> + Send>;

/// Serves a call that has one request. All such calls share this code.
pub(crate) async fn serve_one(call: Request<Body>, sizes: Sizes, answer: Answer) -> Response<Body> {
    limited(Encoded, sizes).server_streaming(OneRequest(Once(Some(answer))), call).await
}

/// Returns the responses of a call that has only `message`.
pub(crate) fn only(message: Bytes) -> Responses {
    stream::iter([Ok(message)]).boxed()
}

/// Serves a call that has a stream of requests.
pub(crate) async fn serve_many<R: Message + Default + 'static, M: Message + 'static, S>(
    call: Request<Body>,
    sizes: Sizes,
    answer: impl FnOnce(Extensions, Streaming<R>) -> Result<S, Status> + Send,
) -> Response<Body>
where
    S: Stream<Item = Result<M, Status>> + Send + 'static,
{
    limited(ProstCodec::<M, R>::default(), sizes).streaming(Once(Some(answer)), call).await
}

/// Returns a response whose body is the stream `messages`. It is for calls that read their requests themselves.
pub(crate) fn respond<M: Message + Send + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Body> {
    let encoder = ProstCodec::<M, ()>::default().encoder();
    let mut response =
        Response::new(Body::new(EncodeBody::new_server(encoder, messages, None, Default::default(), None)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn limited<C: Codec>(codec: C, sizes: Sizes) -> Grpc<C> {
    Grpc::new(codec).apply_max_message_size_config(Some(sizes.request_bytes_max), Some(sizes.response_bytes_max))
}

/// A function as one of tonic's services.
struct Once<F>(Option<F>);

impl<F> Once<F> {
    fn take(&mut self) -> F {
        self.0.take().expect("tonic calls the service of a call once")
    }
}

/// Hides the lifetimes in an [`Answer`]. With them the compiler cannot prove that [`serve_one`] is `Send`.
struct OneRequest(Once<Answer>);

impl ServerStreamingService<Bytes> for OneRequest {
    type Response = Bytes;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<tonic::Response<Responses>, Status>>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (_, extensions, message) = request.into_parts();
        self.0.take()(extensions, message).map(|responses| responses.map(tonic::Response::new)).boxed()
    }
}

impl<R, M, S, F> StreamingService<R> for Once<F>
where
    S: Stream<Item = Result<M, Status>>,
    F: FnOnce(Extensions, Streaming<R>) -> Result<S, Status>,
{
    type Response = M;
    type ResponseStream = S;
    type Future = Ready<Result<tonic::Response<S>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<R>>) -> Self::Future {
        let (_, extensions, requests) = request.into_parts();
        ready(self.take()(extensions, requests).map(tonic::Response::new))
    }
}
