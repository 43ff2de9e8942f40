//! Sends the library's requests over pooled HTTP/1 connections, and ends those that make no progress.

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use flowstone_broker_config::ArchiveConfig;
use flowstone_broker_net::sockets::outgoing::{self, Socket};
use flowstone_broker_net::sockets::proxy::Proxy;
use flowstone_security::small_file;
use flowstone_security::tls::Roots;
use futures::future::BoxFuture;
use http::header::USER_AGENT;
use http::uri::Authority;
use http::{HeaderValue, Uri};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::Incoming;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::credentials::{Environment, Source};
use crate::refusal::Refusal;

/// Time without a byte sent or received after which a request fails. Its whole duration has no limit.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(30);
/// Time after which an unused connection is closed. It is shorter than servers' limits: a request fails if the server
/// closes its connection at that moment.
const IDLE_MAX: Duration = Duration::from_secs(4);
const IDLE_CONNECTIONS_MAX: usize = 64;
/// Size of the pieces in which a body is sent. Each piece counts as progress.
const PIECE_BYTES: usize = 256 << 10;
/// Limit of a connection's buffers.
const BUFFER_BYTES: usize = 256 << 10;
/// Maximum size of the body of a [`Refusal`].
const REFUSAL_BYTES_MAX: usize = 64 << 10;

/// The HTTP client that the library uses. Clones share their connections.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    client: Client<Dialer, Upload>,
    stall_max: Duration,
}

impl Transport {
    pub(crate) fn new(
        config: &ArchiveConfig,
        endpoint: Option<&str>,
        source: &Source,
        environment: Environment,
        stall_max: Duration,
    ) -> Result<Self, String> {
        let is_platform = *source == Source::Platform;
        let plain_endpoint =
            endpoint.and_then(|url| url.parse::<Uri>().ok()).filter(|url| url.scheme_str() == Some("http"));
        let roots = match config.ca.as_os_str().is_empty() {
            true if plain_endpoint.is_some() => Roots::system().ok(),
            true => Some(Roots::system().map_err(|error| format!("archive.ca is not set, and {error}"))?),
            false => {
                let invalid = |why: String| format!("archive.ca = `{}`: {why}", config.ca.display());
                let file = small_file::read(&config.ca).map_err(|error| invalid(format!("cannot read it: {error}")))?;
                let own = Roots::from_pem(&file).map_err(|error| invalid(error.to_string()))?;
                // The cloud's service for tokens has a public certificate.
                Some(Roots::system().ok().filter(|_| is_platform).map_or(own.clone(), |system| system.with(&own)))
            }
        };
        let plain_endpoint = plain_endpoint.and_then(|url| url.authority().cloned());
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .http1_max_buf_size(BUFFER_BYTES)
            .build(Dialer { roots, plain_endpoint, is_platform, environment });
        Ok(Self { client, stall_max })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let stall_max = self.stall_max;
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("flowstone"));
        let progress = Arc::new(Notify::new());
        let request = request.map(|body| Upload { body, rest: Bytes::new(), progress: Arc::clone(&progress) });
        let mut answer = pin!(self.client.request(request));
        let response = loop {
            tokio::select! {
                response = &mut answer => break response.map_err(failed)?,
                sent = timeout(stall_max, progress.notified()) => sent.map_err(|_| stalled(stall_max))?,
            }
        };
        let response = response.map(|body| download(body, stall_max));
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = Limited::new(body, REFUSAL_BYTES_MAX).collect().await.map(|body| body.to_bytes());
        Err(HttpError::new(HttpErrorKind::Request, Refusal::new(status, &head.headers, &body.unwrap_or_default())))
    }
}

/// Returns `body` with a timeout for each of its pieces.
fn download(body: Incoming, stall_max: Duration) -> HttpResponseBody {
    HttpResponseBody::new(StreamBody::new(futures::stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(stall_max, body.frame()).await.map_err(|_| stalled(stall_max))?;
        Ok(frame.transpose().map_err(failed)?.map(|frame| (frame, body)))
    })))
}

fn failed(error: impl Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Request, Unanswered(Box::new(error)))
}

fn stalled(time: Duration) -> HttpError {
    failed(io::Error::other(format!("the server has not answered for {time:?}")))
}

/// A request has got no whole answer, because its connection has failed or stalled.
#[derive(Debug)]
pub(crate) struct Unanswered(Box<dyn Error + Send + Sync>);

impl fmt::Display for Unanswered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Error for Unanswered {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}

/// The body of a request. It reports each piece that the connection takes.
struct Upload {
    body: HttpRequestBody,
    /// Unsent part of the last frame of `body`.
    rest: Bytes,
    progress: Arc<Notify>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else { return Poll::Ready(None) };
            self.rest = frame?.into_data().unwrap_or_default();
        }
        self.progress.notify_one();
        let bytes = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.size_hint().lower() + self.rest.len() as u64)
    }
}

/// Opens the connections of a [`Transport`].
#[derive(Clone)]
struct Dialer {
    /// `None` if the system has no CAs, and the endpoint needs none.
    roots: Option<Roots>,
    /// Host and port of `archive.endpoint`, if that begins with `http://`.
    plain_endpoint: Option<Authority>,
    /// Whether other hosts may be reached without TLS, as the clouds' metadata services are.
    is_platform: bool,
    environment: Environment,
}

impl Dialer {
    async fn dial(self, url: Uri) -> Result<Link, String> {
        let socket = if url.scheme_str() == Some("https") {
            let proxy = Proxy::select(&url, &*self.environment)?;
            let roots = self.roots.as_ref().ok_or("this system has no trusted CAs; set `archive.ca`")?;
            outgoing::connect(&url, proxy.as_ref(), Some(roots)).await?
        } else if self.is_platform || self.plain_endpoint.as_ref().is_some_and(|endpoint| is_at(&url, endpoint)) {
            outgoing::connect(&url, None, None).await?
        } else {
            return Err(format!("refused to connect to {url}, which is not `archive.endpoint`"));
        };
        Ok(Link(TokioIo::new(socket)))
    }
}

/// Returns whether `url`, which has no TLS, has the host and the port of `endpoint`.
fn is_at(url: &Uri, endpoint: &Authority) -> bool {
    url.host().is_some_and(|host| host.eq_ignore_ascii_case(endpoint.host()))
        && url.port_u16().unwrap_or(80) == endpoint.port_u16().unwrap_or(80)
}

impl tower::Service<Uri> for Dialer {
    type Response = Link;
    type Error = String;
    type Future = BoxFuture<'static, Result<Link, String>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().dial(url))
    }
}

/// A connection with the traits that the pool needs.
struct Link(TokioIo<Box<dyn Socket>>);

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Link {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Link {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
