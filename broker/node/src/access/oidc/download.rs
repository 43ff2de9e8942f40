//! Sends one request to the identity provider, directly or through a proxy.

use bytes::Bytes;
use flowstone_broker_net::sockets::outgoing::{connect, failed, send};
use flowstone_broker_net::sockets::proxy::Proxy;
use flowstone_security::tls::Roots;
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONNECTION, HOST};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, LengthLimitError, Limited};

pub(super) const MAX_BYTES: usize = 1024 * 1024;
pub(super) const TOO_LARGE: &str = "the document is larger than 1 MiB";

/// Returns the body of the answer to a GET request. Follows no redirect, so only the configured host is contacted.
pub(super) async fn download(url: &Uri, proxy: Option<&Proxy>, roots: &Roots) -> Result<Bytes, String> {
    let head = Request::builder().header(ACCEPT, "application/jwk-set+json, application/json");
    match exchange(url, proxy, Some(roots), head, Bytes::new()).await? {
        (StatusCode::OK, body) => body.await,
        (status, _) if status.is_redirection() => {
            Err(format!("the server answered {status}; set `oidc.jwks` to the URL that it redirects to"))
        }
        (status, _) => Err(format!("the server answered {status}")),
    }
}

/// Sends the request with `head` and `body` to `url`. Returns the answer's status, and a future that reads its body.
/// Without `roots`, the connection is direct and has no TLS.
pub(super) async fn exchange(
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
        let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
        body.map(|body| body.to_bytes())
            .map_err(|error| if error.is::<LengthLimitError>() { TOO_LARGE.to_owned() } else { failed(&url, &*error) })
    };
    Ok((status, Box::pin(reading)))
}
