//! Opens connections to HTTP servers, such as an identity provider or an object store: directly or through a proxy.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use flowstone_security::tls::{self, ALPN_HTTP1, Roots};
use futures::future::BoxFuture;
use http::header::{CONNECTION, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::dial;
use super::proxy::Proxy;

/// Time for the TCP handshake, without the lookup of the name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an answer that [`exchange`] reads.
pub const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// The error for a document above [`DOCUMENT_BYTES_MAX`].
pub const TOO_LARGE: &str = "the document is larger than 1 MiB";

/// A connection of any kind: TCP, TLS, or a tunnel through a proxy.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Checks that a login may be sent to `url`: with TLS, or to this machine.
///
/// # Errors
/// A text with the remedy.
pub fn check_private(url: &Uri) -> Result<(), String> {
    let host = url.host().unwrap_or_default();
    let is_loopback = |address: IpAddr| address.to_canonical().is_loopback();
    if is_https(url)
        || host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse().is_ok_and(is_loopback)
    {
        return Ok(());
    }
    Err(format!("http:// would send the login to {host} unencrypted; use https://, or a tunnel from localhost"))
}

/// Connects to the host of `url`. Without `roots`, the connection is direct and has no TLS.
#[inline(never)]
pub fn connect<'a>(
    url: &'a Uri,
    proxy: Option<&'a Proxy>,
    roots: Option<&'a Roots>,
) -> BoxFuture<'a, Result<Box<dyn Socket>, String>> {
    Box::pin(async move {
        let socket = match proxy.zip(roots) {
            None => connect_tcp(url).await?,
            Some((proxy, roots)) => tunnel(proxy, url, roots).await.map_err(|why| {
                format!("the proxy in `HTTPS_PROXY` failed: {why}; to connect directly, list the host in `NO_PROXY`")
            })?,
        };
        match roots {
            Some(roots) => start_tls(socket, url, roots).await,
            None => Ok(socket),
        }
    })
}

/// Asks `proxy` for a tunnel to the host of `url`. The proxy resolves the host's name.
async fn tunnel(proxy: &Proxy, url: &Uri, roots: &Roots) -> Result<Box<dyn Socket>, String> {
    let mut socket = connect_tcp(&proxy.url).await?;
    if is_https(&proxy.url) {
        socket = start_tls(socket, &proxy.url, roots).await?;
    }
    let mut request = Request::connect(address(url)).header(HOST, address(url));
    if let Some(authorization) = &proxy.authorization {
        request = request.header(PROXY_AUTHORIZATION, authorization);
    }
    let (response, _transfer) = send(socket, &proxy.url, request, Bytes::new()).await?;
    match response.status() {
        status if status.is_success() => {}
        status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
            return Err(format!("it answered {status}; check USER and PASSWORD in `http://USER:PASSWORD@HOST:PORT`"));
        }
        status => return Err(format!("it answered {status} for {}", address(url))),
    }
    let upgraded = hyper::upgrade::on(response).await.map_err(|error| failed(&proxy.url, &error))?;
    Ok(Box::new(TokioIo::new(upgraded)))
}

async fn connect_tcp(url: &Uri) -> Result<Box<dyn Socket>, String> {
    let socket = dial::connect(&address(url), CONNECT_TIMEOUT).await;
    Ok(Box::new(socket.map_err(|error| format!("cannot connect to {}: {error}", address(url)))?))
}

async fn start_tls(socket: Box<dyn Socket>, url: &Uri, roots: &Roots) -> Result<Box<dyn Socket>, String> {
    let connector = TlsConnector::from(tls::client_config(roots, None, &[ALPN_HTTP1]));
    let stream = connector.connect(tls::server_name(url.host().unwrap_or_default())?, socket).await;
    Ok(Box::new(stream.map_err(|error| {
        format!("TLS with {} failed: {}", address(url), tls::explain(&error).unwrap_or_else(|| error.to_string()))
    })?))
}

/// A response, and the task that transfers its body until it is dropped.
pub type Received = (Response<Incoming>, JoinSet<()>);

/// Sends one request to the server `url`.
#[inline(never)]
pub fn send(
    socket: Box<dyn Socket>,
    url: &Uri,
    request: http::request::Builder,
    body: Bytes,
) -> BoxFuture<'_, Result<Received, String>> {
    Box::pin(async move {
        let request = request.header(USER_AGENT, "flowstone").body(Full::new(body));
        let request = request.map_err(|error| failed(url, &error))?;
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(socket));
        let (mut sender, connection) = handshake.await.map_err(|error| failed(url, &error))?;
        let mut transfer = JoinSet::new();
        // The connection passes its errors on to the response.
        transfer.spawn(async move { drop(connection.with_upgrades().await) });
        Ok((sender.send_request(request).await.map_err(|error| failed(url, &error))?, transfer))
    })
}

/// Sends the request with `head` and `body` to `url`. Returns the answer's status, and a future that reads its body.
/// Without `roots`, the connection is direct and has no TLS.
pub async fn exchange(
    url: &Uri,
    proxy: Option<&Proxy>,
    roots: Option<&Roots>,
    head: http::request::Builder,
    body: Bytes,
) -> Result<(StatusCode, BoxFuture<'static, Result<Bytes, String>>), String> {
    let socket = connect(url, proxy, roots).await?;
    let head = head
        .uri(url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path())))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(CONNECTION, "close");
    let (response, transfer) = send(socket, url, head, body).await?;
    let (status, url) = (response.status(), url.clone());
    let reading = async move {
        let _transfer = transfer;
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        body.map(|body| body.to_bytes())
            .map_err(|error| if error.is::<LengthLimitError>() { TOO_LARGE.to_owned() } else { failed(&url, &*error) })
    };
    Ok((status, Box::pin(reading)))
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Returns `HOST:PORT` of `url`.
fn address(url: &Uri) -> String {
    format!("{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 }))
}

/// Returns the message for a failed request to `url`. It names only the host and the port.
pub fn failed(url: &Uri, error: &dyn std::error::Error) -> String {
    format!("the request to {} failed: {error}", address(url))
}
