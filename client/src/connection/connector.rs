//! Lets tonic open its connections with a function of this crate.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;

use crate::error::{Error, Result};

/// An open connection, below HTTP/2.
pub(super) trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

type Opening = BoxFuture<'static, Result<TokioIo<Box<dyn Transport>>>>;

/// Opens connections to one broker. A channel calls it again whenever its connection has broken.
pub(super) struct Connector(Box<dyn Fn() -> Opening + Send>);

impl Connector {
    /// Creates a connector that calls `open` with `shared` for each connection.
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
