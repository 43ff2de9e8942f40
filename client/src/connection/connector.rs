//! Adapter through which the gRPC library tonic opens connections with this crate's own connect function.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;

use crate::error::{Error, Result};

/// The byte stream over which an HTTP/2 connection runs, such as a TLS stream or a Unix socket.
pub(crate) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

type Opening = BoxFuture<'static, Result<TokioIo<Box<dyn Transport>>>>;

/// Opens connections to one broker on behalf of a tonic gRPC channel. The channel asks for a new connection whenever
/// its current one has broken.
pub(super) struct Connector(Box<dyn Fn() -> Opening + Send>);

impl Connector {
    /// Creates a connector that opens each connection by calling the function `open`. Each call gets a clone of
    /// `shared` as its argument.
    pub(super) fn new<S, T, F>(shared: Arc<S>, open: impl Fn(Arc<S>) -> F + Send + 'static) -> Self
    where
        S: Send + Sync + 'static,
        T: Transport + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Self(Box::new(move || {
            let opening = open(shared.clone());
            Box::pin(async move { Ok(TokioIo::new(Box::new(opening.await?) as Box<dyn Transport>)) })
        }))
    }
}

impl Service<http::Uri> for Connector {
    type Response = TokioIo<Box<dyn Transport>>;
    type Error = Error;
    type Future = Opening;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Opening {
        (self.0)()
    }
}
