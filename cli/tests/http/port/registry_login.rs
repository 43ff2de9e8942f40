//! Tests `http.registry_ca` and `http.registry_token_file` against a registry with HTTPS.

use std::convert::Infallible;

use bytes::Bytes;
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::tls::{self, ClientCertificates, Identity};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::broker::Broker;

/// Gives the schema `long` for the id `N`, but only to a request with the token `token-N`.
async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let wanted = format!("Bearer token-{}", request.uri().path().trim_start_matches("/schemas/ids/"));
    let is_allowed = request.headers().get("authorization").is_some_and(|login| login == wanted.as_str());
    let (status, body) = if is_allowed { (200, json!({"schema": "\"long\""})) } else { (401, json!({})) };
    Ok(Response::builder().status(status).body(body.to_string().into()).expect("valid"))
}

/// Starts a registry whose certificate is signed by `authority`, and returns its URL.
async fn start_registry(authority: &Authority) -> String {
    let issued = authority.broker(&["127.0.0.1"], Validity::days(1)).expect("a certificate");
    let own = Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).expect("a pair");
    let acceptor = TlsAcceptor::from(tls::server_config(&own, ClientCertificates::Ignored, &[]));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(socket).await else { continue };
            drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)).await);
        }
    });
    url
}

#[tokio::test]
async fn registry_is_trusted_by_its_ca_and_gets_the_current_token() {
    let authority = Authority::create("Registry's CA", Validity::days(1)).expect("a CA");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (ca, token) = (folder.path().join("ca"), folder.path().join("token"));
    std::fs::write(&ca, authority.certificate()).expect("written");
    std::fs::write(&token, "token-0").expect("written");
    let url = start_registry(&authority).await;
    let broker = Broker::start(&[
        &format!("http.registry={url}"),
        &format!("http.registry_ca={}", ca.display()),
        &format!("http.registry_token_file={}", token.display()),
    ])
    .await;
    let api = broker.api();
    for id in [1, 2] {
        std::fs::write(&token, format!("token-{id}")).expect("written");
        let (topic, value) = (format!("t{id}"), format!("\0\0\0\0{}\x06", char::from(id)));
        api.post("topics", json!({"name": topic, "partitions": 1})).await.ok();
        api.post(&format!("topics/{topic}/records"), json!({"records": [{"value": value}]})).await.ok();
        let found = api.get(&format!("topics/{topic}/records?filter=value%3D3")).await.ok();
        assert_eq!(found["progress"]["matches"], 1, "{found}");
    }
}
