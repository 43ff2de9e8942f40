//! HTTP endpoints for probes and metrics.

mod connections;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::config::LimitsConfig;
use crate::metrics::Metrics;
use crate::readiness::Readiness;

/// Maximum duration of one HTTP request from a probe or a metrics scraper.
const REQUEST_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
struct HttpState {
    readiness: Readiness,
    metrics: Arc<Metrics>,
}

/// Serves `/livez`, `/readyz` and `/metrics` until `stop` becomes true.
pub(crate) async fn serve(
    listener: TcpListener,
    limits: LimitsConfig,
    readiness: Readiness,
    metrics: Arc<Metrics>,
    stop: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let router = Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(show_metrics))
        .with_state(HttpState { readiness, metrics });
    connections::serve(listener, limits, router, stop).await
}

async fn readyz(State(served): State<HttpState>) -> impl IntoResponse {
    let mut reasons = served.readiness.held();
    let (recovering, lost) = served.readiness.unhealthy();
    reasons.extend(recovering);
    if reasons.is_empty() {
        // Replicas that only an operator can restore are listed, but the broker is still ready.
        let lost: String = lost.iter().map(|lost| format!("lost: {lost}\n")).collect();
        return (StatusCode::OK, format!("ready\n{lost}"));
    }
    reasons.extend(lost);
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready\n{}\n", reasons.join("\n")))
}

async fn show_metrics(State(served): State<HttpState>) -> impl IntoResponse {
    // Runs on a blocking thread, because encoding the metrics of thousands of partitions takes a while.
    let text = tokio::time::timeout(REQUEST_MAX, tokio::task::spawn_blocking(move || served.metrics.encode())).await;
    match text {
        Ok(Ok(Ok(text))) => {
            let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            (StatusCode::OK, [(header::CONTENT_TYPE, kind)], text)
        }
        _ => {
            let kind = "text/plain; charset=utf-8";
            (StatusCode::INTERNAL_SERVER_ERROR, [(header::CONTENT_TYPE, kind)], "cannot gather metrics\n".to_owned())
        }
    }
}
