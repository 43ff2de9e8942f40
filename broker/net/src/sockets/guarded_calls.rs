//! Middleware for all gRPC listeners: counts open calls for the idle timeout, and limits the memory of
//! incoming requests.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::codegen::{Bytes, Service};
use tonic::transport::server::Connected;

use super::connections::{CallGuard, ConnectionCalls, GuardedSocket, Handshake};
use super::receiving::Receiving;

/// Handshake that an HTTP/2 client must send first: the connection preface, then the header of a SETTINGS frame.
pub const HTTP2: Handshake =
    Handshake { bytes: 24 + 9, may_be_late: false, missing: "no HTTP/2 handshake within limits.handshake_timeout" };
/// Maximum number of HTTP/2 stream errors, such as frames for a finished call, before the connection is closed. There
/// is a limit because the broker has to respond to each error. The value is the HTTP/2 library's default.
pub const CALL_ERRORS_MAX: usize = 1024;

/// Middleware around a gRPC service. Counts open calls for the idle timeout, and limits the memory of
/// incoming requests.
#[derive(Clone, Debug)]
pub struct GuardedCalls<S> {
    pub inner: S,
    pub receiving: Receiving,
}

impl<S> Service<http::Request<Body>> for GuardedCalls<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = http::Response<CountedBody>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let guard = request.extensions().get::<ConnectionCalls>().map(ConnectionCalls::begin);
        let (parts, body) = request.into_parts();
        let (body, held) = self.receiving.meter(parts.uri.path(), body);
        let mut request = http::Request::from_parts(parts, body);
        request.extensions_mut().insert(held);
        let response = self.inner.call(request);
        Box::pin(async move { Ok(response.await?.map(|inner| CountedBody { inner, _guard: guard })) })
    }
}

/// Body of a gRPC response. Until it is dropped, the call counts as open and keeps the connection from being idle.
#[derive(Debug)]
pub struct CountedBody {
    inner: Body,
    // Marks the call as open until the body is dropped.
    _guard: Option<CallGuard>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Gives each request on this socket access to [`ConnectionCalls`], which tracks the connection's open calls.
impl Connected for GuardedSocket {
    type ConnectInfo = ConnectionCalls;

    fn connect_info(&self) -> ConnectionCalls {
        self.calls()
    }
}
