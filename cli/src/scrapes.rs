//! Serves the metrics of `mirror run`, `pipe run` and `table run` over HTTP.

use crate::failure::{Failure, Outcome};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Most open connections. A further one closes the oldest.
const CONNECTIONS_MAX: usize = 16;
/// Time limit of a connection, which has one request.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Pause after a connection could not be accepted, as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The status, the content type and the text of an answer.
pub(crate) type Page = (StatusCode, &'static str, String);
type Pages = Arc<dyn Fn(&str) -> Option<Page> + Send + Sync>;

/// Serves the page that `pages` returns for each path, until the runtime ends. Returns the bound address.
pub(crate) async fn listen(
    address: SocketAddr,
    pages: impl Fn(&str) -> Option<Page> + Send + Sync + 'static,
) -> Outcome<SocketAddr> {
    let cannot =
        |error| Failure::failed(format!("cannot listen at {address}: {error}; give --metrics another address"));
    let listener = TcpListener::bind(address).await.map_err(cannot)?;
    let bound = listener.local_addr().map_err(cannot)?;
    tokio::spawn(serve(listener, Arc::new(pages)));
    Ok(bound)
}

/// Returns the page for metrics in OpenMetrics' text format.
pub(crate) fn metrics(text: Result<String, std::fmt::Error>) -> Page {
    match text {
        Ok(text) => (StatusCode::OK, "application/openmetrics-text; version=1.0.0; charset=utf-8", text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("{error}\n")),
    }
}

/// Returns the answer to `/readyz`.
pub(crate) fn readiness(readiness: Result<(), String>) -> Page {
    match readiness {
        Ok(()) => (StatusCode::OK, "text/plain", "ready\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{why}\n")),
    }
}

async fn serve(listener: TcpListener, pages: Pages) {
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() == CONNECTIONS_MAX {
            open.pop_front().inspect(|oldest| oldest.abort());
        }
        let pages = Arc::clone(&pages);
        open.push_back(tokio::spawn(async move {
            let service = service_fn(|request| std::future::ready(Ok::<_, Infallible>(answer(&request, &pages))));
            let mut builder = http1::Builder::new();
            builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
            let connection = builder.serve_connection(TokioIo::new(socket), service);
            // The scraper sees a failure itself.
            drop(tokio::time::timeout(CONNECTION_AGE_MAX, connection).await);
        }));
    }
}

fn answer(request: &Request<Incoming>, pages: &Pages) -> Response<Full<Bytes>> {
    let unknown = || (StatusCode::NOT_FOUND, "text/plain", "the metrics are at /metrics\n".to_owned());
    let (status, content_type, text) = pages(request.uri().path()).unwrap_or_else(unknown);
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
