//! The broker's HTTP listeners. This file and its neighbours serve probes and metrics; [`api`] is the port for the API
//! and the console.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

pub mod api;
mod connections;
mod credentials;
mod guard;
mod own_metrics;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use flowstone_broker_config::Config;
use flowstone_broker_net::sockets::admission::Admission;
use flowstone_broker_net::sockets::listener::is_off_loopback;
use flowstone_broker_net::tls::Service;
use flowstone_broker_node::access::{Access, Origin};
use flowstone_broker_node::metrics::Metrics;
use flowstone_broker_node::readiness::Readiness;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;

use self::connections::Endpoint;
use self::guard::Guard;

/// Maximum duration of one HTTP request from a probe or a metrics scraper.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// Value of the HTTP header `Content-Security-Policy`. It tells browsers that a page from this broker must not load
/// anything from other sites, and that other sites must not show the page in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                                       connect-src 'self'; frame-ancestors 'none'";

#[derive(Clone, Debug)]
struct HttpState {
    readiness: Readiness,
    metrics: Arc<Metrics>,
    guard: Arc<Guard>,
}

/// Serves `/livez`, `/readyz` and `/metrics` until `stop` becomes true. The first two need neither TLS nor a login.
#[inline(never)]
pub fn serve(
    listener: TcpListener,
    config: Config,
    admission: Admission,
    access: Arc<Access>,
    readiness: Readiness,
    metrics: Arc<Metrics>,
    stop: watch::Receiver<bool>,
) -> BoxFuture<'static, std::io::Result<()>> {
    Box::pin(async move {
        let (tls, is_off_loopback) = (admission.acceptor(Service::Admin), is_off_loopback(&listener));
        let guard = Arc::new(Guard::new(&config, access, tls.clone(), !is_off_loopback));
        let router = Router::new()
            .route("/livez", get(|| async { "ok\n" }))
            .route("/readyz", get(readyz))
            .route("/metrics", get(show_metrics))
            .layer(from_fn_with_state(Arc::clone(&guard), guard_against_websites))
            .with_state(HttpState { readiness, metrics, guard });
        let is_exposed = admission.is_exposed(is_off_loopback);
        let endpoint = Endpoint { router, tls, is_exposed, head_timeout: config.limits.handshake_timeout };
        connections::serve(listener, endpoint, stop).await
    })
}

/// Refuses HTTP requests that a browser sends on behalf of another website. Also adds security headers, such as
/// `Content-Security-Policy`, to every response.
async fn guard_against_websites(
    State(guard): State<Arc<Guard>>,
    Extension(origin): Extension<Origin>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match guard.check_site(&origin, request.headers()) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn readyz(
    State(served): State<HttpState>,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
) -> impl IntoResponse {
    let shows_reasons = served.guard.shows_reasons(&origin, &headers).await;
    let mut reasons = served.readiness.held();
    let (recovering, lost) = served.readiness.unhealthy();
    reasons.extend(recovering);
    let (status, first_line) = if reasons.is_empty() {
        // Replicas that only an operator can restore are listed, but the broker is still ready.
        reasons.extend(lost.iter().map(|lost| format!("lost: {lost}")));
        (StatusCode::OK, "ready")
    } else {
        reasons.extend(lost);
        (StatusCode::SERVICE_UNAVAILABLE, "not ready")
    };
    let shown: String = reasons.iter().filter(|_| shows_reasons).map(|reason| format!("{reason}\n")).collect();
    (status, format!("{first_line}\n{shown}"))
}

async fn show_metrics(
    State(served): State<HttpState>,
    Extension(origin): Extension<Origin>,
    headers: HeaderMap,
) -> Response {
    let owner = match served.guard.check_describe(&origin, &headers).await {
        Ok(owner) => owner,
        Err(refusal) => return refusal.into_response(),
    };
    let encode = move || {
        served.metrics.encode().map(|text| match &owner {
            Some(owner) => own_metrics::of_owner(&text, owner),
            None => text,
        })
    };
    // Runs on a blocking thread, because encoding the metrics of thousands of partitions takes a while.
    let text = tokio::time::timeout(REQUEST_MAX, tokio::task::spawn_blocking(encode)).await;
    match text {
        Ok(Ok(Ok(text))) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            (StatusCode::OK, [(header::CONTENT_TYPE, kind)], text).into_response()
        }
        _ => {
            let kind = "text/plain; charset=utf-8";
            (StatusCode::INTERNAL_SERVER_ERROR, [(header::CONTENT_TYPE, kind)], "cannot gather metrics\n")
                .into_response()
        }
    }
}
