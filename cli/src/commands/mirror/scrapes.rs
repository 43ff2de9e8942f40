//! Serves the metrics of `mirror run` over HTTP.

use bytes::Bytes;
use flowstone_mirror::task::Metrics;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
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

pub(super) async fn serve(listener: TcpListener, metrics: Metrics) {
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
        let metrics = metrics.clone();
        open.push_back(tokio::spawn(async move {
            let service = service_fn(|request| std::future::ready(Ok::<_, Infallible>(answer(&request, &metrics))));
            let mut builder = http1::Builder::new();
            builder.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
            let connection = builder.serve_connection(TokioIo::new(socket), service);
            // The scraper sees a failure itself.
            drop(tokio::time::timeout(CONNECTION_AGE_MAX, connection).await);
        }));
    }
}

fn answer(request: &Request<Incoming>, metrics: &Metrics) -> Response<Full<Bytes>> {
    let (status, content_type, text) = match (request.uri().path(), metrics.text()) {
        ("/metrics", Ok(text)) => (StatusCode::OK, "application/openmetrics-text; version=1.0.0; charset=utf-8", text),
        ("/metrics", Err(error)) => (StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("{error}\n")),
        _ => (StatusCode::NOT_FOUND, "text/plain", "the metrics are at /metrics\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
