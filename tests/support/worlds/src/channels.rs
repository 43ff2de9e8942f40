//! Opens the gRPC connections of the broker's tests.
//!
//! Each way to connect instantiates much of hyper and h2, and Rust compiles an `async fn` in the crate that awaits it.
//! The boxed futures keep that code in this crate, so that it is compiled once for all test programs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use flowstone_security::rustls::ClientConfig;
use flowstone_security::tls;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).expect("an address")
}

/// Connects to a gRPC listener without TLS.
#[inline(never)]
pub fn channel(address: SocketAddr) -> BoxFuture<'static, Channel> {
    Box::pin(async move { endpoint(address).connect().await.expect("the broker listens") })
}

/// Returns a channel without TLS that connects at its first call.
#[inline(never)]
pub fn lazy_channel(address: SocketAddr) -> Channel {
    endpoint(address).connect_lazy()
}

/// Connects to a gRPC listener with TLS.
#[inline(never)]
pub fn tls_channel(config: Arc<ClientConfig>, address: SocketAddr) -> BoxFuture<'static, Channel> {
    let connector = Connector(move || connect_tls(Arc::clone(&config), address));
    Box::pin(async move {
        Endpoint::from_static("http://localhost").connect_with_connector(connector).await.expect("connected")
    })
}

/// Connects to a broker's local socket.
#[inline(never)]
pub fn local_channel(path: PathBuf) -> BoxFuture<'static, Channel> {
    let connector = Connector(move || UnixStream::connect(path.clone()));
    Box::pin(async move {
        Endpoint::from_static("http://localhost").connect_with_connector(connector).await.expect("connected")
    })
}

/// Opens a TLS connection to any listener of a broker whose certificate names 127.0.0.1.
pub async fn connect_tls(config: Arc<ClientConfig>, address: SocketAddr) -> std::io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    TlsConnector::from(config).connect(tls::server_name("127.0.0.1").expect("a name"), socket).await
}

/// Adapter that lets tonic open its connections by calling the wrapped function.
struct Connector<F>(F);

impl<F, C, S> tonic::codegen::Service<http::Uri> for Connector<F>
where
    F: FnMut() -> C,
    C: Future<Output = std::io::Result<S>> + Send + 'static,
{
    type Response = TokioIo<S>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, std::io::Result<TokioIo<S>>>;

    fn poll_ready(&mut self, _cx: &mut std::task::Context<'_>) -> std::task::Poll<std::io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: http::Uri) -> Self::Future {
        let connecting = (self.0)();
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}
