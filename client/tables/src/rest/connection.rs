//! Requests to a catalog server, with its login. Only the given URLs are asked: redirects are not followed.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Secret;
use flowstone_outgoing::proxy::Proxy;
use flowstone_outgoing::requests;
use flowstone_security::tls::Roots;
use flowstone_tables::{ErrorKind, Result};
use http::request::Builder;
use http::{Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Time for one request with its whole answer.
const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 128 << 20;
/// A token is renewed after half of its lifetime, or of this time.
const TOKEN_SECONDS_MAX: u64 = 3600;

/// How to reach a catalog server, apart from its URL.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CatalogAccess {
    /// The warehouse, if the server has several.
    pub warehouse: Option<String>,
    /// PEM file with the CAs to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// A bearer token. Its file is read for each request.
    pub token: Option<Secret>,
    /// The client's id and secret, with which tokens are fetched by OAuth 2.
    pub client: Option<(String, Secret)>,
    /// Where tokens are fetched; by default at the catalog.
    pub token_url: Option<String>,
    /// The scope that tokens are asked for.
    pub scope: Option<String>,
}

pub(super) struct Connection {
    /// Without a final `/`.
    url: String,
    access: CatalogAccess,
    roots: Option<Roots>,
    /// The fetched token, and when to renew it. Locked during the fetch, so that requests share one.
    token: Mutex<Option<(String, Instant)>>,
}

impl Connection {
    pub(super) fn new(url: &str, access: CatalogAccess) -> Result<Self> {
        let urls = [parse(url)?, parse(access.token_url.as_deref().unwrap_or(url))?];
        let unusable = |why: String| ErrorKind::Settings.because(format!("{why}; check `--catalog-ca`"));
        let roots = match &access.ca {
            Some(path) => {
                let pem = std::fs::read(path).map_err(|why| unusable(format!("cannot read {}: {why}", path.display())));
                Some(Roots::from_pem(&pem?).map_err(|why| unusable(why.to_string()))?)
            }
            None if urls.iter().any(is_https) => Some(Roots::system().map_err(|why| unusable(why.to_string()))?),
            None => None,
        };
        Ok(Self { url: url.trim_end_matches('/').to_owned(), access, roots, token: Mutex::default() })
    }

    /// Posts `body` to `path`, or gets it. Returns the status, and the answer's JSON or null.
    pub(super) async fn ask(&self, path: &str, body: Option<&Value>) -> Result<(StatusCode, Value)> {
        let (url, mut may_renew) = (parse(&format!("{}/v1/{path}", self.url))?, true);
        loop {
            let method = if body.is_some() { Method::POST } else { Method::GET };
            let mut head = Request::builder().method(method).header(header::CONTENT_TYPE, "application/json");
            if let Some(token) = self.token().await? {
                head = head.header(header::AUTHORIZATION, format!("Bearer {token}"));
            }
            let (status, answer) = self.send(&url, head, body.map(Value::to_string).unwrap_or_default()).await?;
            // Some servers answer an expired token with 403.
            let is_expired = matches!(status.as_u16(), 401 | 403 | 419);
            if !(is_expired && std::mem::take(&mut may_renew) && self.token.lock().await.take().is_some()) {
                return Ok((status, answer));
            }
        }
    }

    async fn token(&self) -> Result<Option<String>> {
        let unreadable = |why| ErrorKind::Denied.because(format!("cannot log in at the catalog: {why}"));
        if let Some(token) = &self.access.token {
            return token.reveal().await.map(Some).map_err(unreadable);
        }
        let Some((id, secret)) = &self.access.client else { return Ok(None) };
        let mut known = self.token.lock().await;
        if known.as_ref().is_none_or(|(_, renew_at)| *renew_at <= Instant::now()) {
            *known = Some(self.fetch_token(id, &secret.reveal().await.map_err(unreadable)?).await?);
        }
        Ok(known.as_ref().map(|(token, _)| token.clone()))
    }

    async fn fetch_token(&self, id: &str, secret: &str) -> Result<(String, Instant)> {
        let url = self.access.token_url.clone().unwrap_or_else(|| format!("{}/v1/oauth/tokens", self.url));
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("grant_type", "client_credentials"), ("client_id", id), ("client_secret", secret)])
            .append_pair("scope", self.access.scope.as_deref().unwrap_or("catalog"))
            .finish();
        let head = Request::post("/").header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let (status, answer) = self.send(&parse(&url)?, head, form).await?;
        // The answer to a wrong login may repeat it, so it is not shown.
        let Some(token) = answer["access_token"].as_str() else {
            let kind = if matches!(status.as_u16(), 400..=404) { ErrorKind::Denied } else { ErrorKind::Unavailable };
            let check = "check the client's id and secret, `--catalog-scope` and `--catalog-token-url`";
            return Err(kind.because(format!("{url} answered {status} without a token; {check}")));
        };
        let seconds = answer["expires_in"].as_u64().unwrap_or(u64::MAX).min(TOKEN_SECONDS_MAX);
        Ok((token.to_owned(), Instant::now() + Duration::from_secs(seconds) / 2))
    }

    async fn send(&self, url: &Uri, head: Builder, body: String) -> Result<(StatusCode, Value)> {
        let exchange = async {
            let roots = self.roots.as_ref().filter(|_| is_https(url));
            let proxy = if is_https(url) { Proxy::select(url, |name| std::env::var(name).ok())? } else { None };
            let head = head
                .uri(url.path_and_query().map_or("/", |path| path.as_str()))
                .header(header::HOST, url.authority().map_or("", |authority| authority.as_str()))
                .header(header::ACCEPT, "application/json")
                .header(header::CONNECTION, "close");
            let socket = requests::connect(url, proxy.as_ref(), roots).await?;
            let (response, _transfer) = requests::send(socket, url, head, Bytes::from(body)).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| requests::failed(url, &*error))?.to_bytes();
            Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
        };
        let answer = tokio::time::timeout(TIMEOUT, exchange).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {TIMEOUT:?}")));
        answer.map_err(|why| {
            let hint = if why.contains("certificate") { "; check the URL's host and `--catalog-ca`" } else { "" };
            ErrorKind::Unavailable.because(format!("the catalog cannot be reached: {why}{hint}"))
        })
    }
}

fn parse(url: &str) -> Result<Uri> {
    let is_usable = |url: &Uri| {
        let (host, port) = (url.host().unwrap_or_default(), url.port().map(|it| format!(":{it}")).unwrap_or_default());
        let is_plain = url.authority().is_some_and(|it| it.as_str() == format!("{host}{port}"));
        matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && is_plain
    };
    let message = "a URL of the catalog is not valid; write it without a login, as in http://localhost:8181";
    url.parse().ok().filter(is_usable).ok_or_else(|| ErrorKind::Settings.because(message))
}

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}
