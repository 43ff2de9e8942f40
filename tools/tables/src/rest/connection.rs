//! Requests to a catalog server, with its login. Redirects are not followed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_outgoing::proxy::Proxy;
use flowstone_outgoing::requests;
use flowstone_security::small_file;
use flowstone_security::tls::Roots;
use flowstone_tables::{Buckets, Error, ErrorKind, Result, Unsigned};
use http::request::Builder;
use http::{HeaderMap, Method, Request, Uri, header};
use http_body_util::{BodyExt, Limited};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::access::{CatalogAccess, Signing};
use super::answer::Answer;

/// Time for one request with its whole answer.
const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 128 << 20;
/// A token is renewed after half of its lifetime, or of this time.
const TOKEN_SECONDS_MAX: u64 = 3600;
/// The errors of OAuth 2. Nothing else of a refused login is shown, because the answer may repeat the secret.
const OAUTH_ERRORS: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// A request, still without a login.
pub(super) struct Call {
    method: Method,
    url: Uri,
    body: Bytes,
    pub(super) headers: HeaderMap,
}

impl Call {
    pub(super) fn new(method: Method, url: &str, body: Option<&Value>) -> Result<Self> {
        let body = body.map(Value::to_string).unwrap_or_default().into();
        Ok(Self { method, url: parse(url)?, body, headers: HeaderMap::new() })
    }

    fn head(&self) -> Builder {
        let head = Request::builder().method(&self.method).header(header::CONTENT_TYPE, "application/json");
        self.headers.iter().fold(head, |head, (name, value)| head.header(name, value))
    }
}

pub(super) struct Connection {
    pub(super) access: CatalogAccess,
    pub(super) buckets: Arc<dyn Buckets>,
    token_url: String,
    roots: Option<Roots>,
    /// The fetched token, and when to renew it. Locked during the fetch, so that requests share one.
    token: Mutex<Option<(String, Instant)>>,
    /// The end of the wait that the server has asked for, and its answer. Till then, no table sends a request.
    pause: parking_lot::Mutex<Option<(Instant, Error)>>,
}

impl Connection {
    /// `url` has no final `/`.
    pub(super) fn new(url: &str, access: CatalogAccess, buckets: Arc<dyn Buckets>) -> Result<Self> {
        let token_url = access.token_url.clone().unwrap_or_else(|| format!("{url}/v1/oauth/tokens"));
        let urls = [parse(url)?, parse(&token_url)?];
        let roots = access.ca.as_ref().map(|path| {
            let pem =
                small_file::read(path).map_err(|why| untrusted(format!("cannot read {}: {why}", path.display())))?;
            Roots::from_pem(&pem).map_err(untrusted)
        });
        let roots = roots.transpose()?;

        let mut connection =
            Self { access, buckets, token_url, roots, token: Mutex::default(), pause: Default::default() };
        urls.iter().try_for_each(|url| connection.prepare_for(url))?;
        Ok(connection)
    }

    /// Reads the system's CAs, if requests to `url` need them.
    pub(super) fn prepare_for(&mut self, url: &Uri) -> Result<()> {
        if is_https(url) && self.roots.is_none() {
            self.roots = Some(Roots::system().map_err(untrusted)?);
        }
        Ok(())
    }

    /// Sends `call` with the user's login.
    pub(super) async fn ask(&self, call: &Call) -> Result<Answer> {
        if let Some(signing) = &self.access.signing {
            return self.ask_signed(call, signing).await;
        }
        let Some(token) = self.token().await? else {
            return self.send(&call.url, call.head(), call.body.clone(), &[]).await;
        };
        let answer = self.ask_with_token(call, &token).await?;
        if !answer.rejects_login() || self.access.client.is_none() {
            return Ok(answer);
        }

        // The token may have expired early. Another request may have fetched the next one already.
        self.token.lock().await.take_if(|(known, _)| *known == token);
        self.ask_with_token(call, &self.token().await?.unwrap_or_default()).await
    }

    pub(super) async fn ask_with_token(&self, call: &Call, token: &str) -> Result<Answer> {
        check_private(&call.url)?;
        let head = call.head().header(header::AUTHORIZATION, format!("Bearer {token}"));
        self.send(&call.url, head, call.body.clone(), &[token.to_owned()]).await
    }

    async fn ask_signed(&self, call: &Call, Signing { service, region }: &Signing) -> Result<Answer> {
        check_private(&call.url)?;
        let url = call.url.to_string();
        let request = Unsigned { service, region, method: call.method.as_str(), url: &url, body: &call.body };
        let mut head = call.head();
        let mut secrets = Vec::new();
        for (name, value) in self.buckets.sign(request).await? {
            head = head.header(&name, &value);
            // AWS's answer to a wrong signature has all signed headers.
            if name == "x-amz-security-token" {
                secrets.push(value);
            }
        }
        self.send(&call.url, head, call.body.clone(), &secrets).await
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
        let url = parse(&self.token_url)?;
        check_private(&url)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("grant_type", "client_credentials"), ("client_id", id), ("client_secret", secret)])
            .append_pair("scope", self.access.scope.as_deref().unwrap_or("catalog"))
            .finish();
        let encoded: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
        let head = Request::post("/").header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let answer = self.send(&url, head, form.into(), &[secret.to_owned(), encoded]).await?;

        let Some(token) = answer.json["access_token"].as_str() else { return Err(self.without_token(&answer)) };
        let seconds = answer.json["expires_in"].as_u64().unwrap_or(u64::MAX).min(TOKEN_SECONDS_MAX);
        Ok((token.to_owned(), Instant::now() + Duration::from_secs(seconds) / 2))
    }

    fn without_token(&self, answer: &Answer) -> Error {
        let kind = match answer.status.as_u16() {
            400..=404 if !answer.is_throttled() => ErrorKind::Denied,
            501 => ErrorKind::Refused,
            _ => ErrorKind::Unavailable,
        };
        let code = OAUTH_ERRORS.iter().find(|code| answer.json["error"] == **code);
        let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
        let check = "check the client's id and secret, `--catalog-scope` and `--catalog-token-url`";
        kind.because(format!("{} answered {} without a token{code}; {check}", self.token_url, answer.status))
            .with_retry_after(answer.retry_after)
    }

    async fn send(&self, url: &Uri, head: Builder, body: Bytes, secrets: &[String]) -> Result<Answer> {
        self.check_pause()?;
        let answer = tokio::time::timeout(TIMEOUT, self.exchange(url, head, body, secrets)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {TIMEOUT:?}"))).map_err(|why| {
            let hint = if why.contains("certificate") { "; check the URL's host and `--catalog-ca`" } else { "" };
            ErrorKind::Unavailable.because(format!("the catalog cannot be reached: {why}{hint}"))
        })?;

        if let Some(wait) = answer.retry_after.filter(|_| answer.is_overloaded()) {
            let message =
                format!("the catalog has answered {}{}; it asks to wait for {wait:?}", answer.status, answer.words);
            *self.pause.lock() = Some((Instant::now() + wait, ErrorKind::Unavailable.because(message)));
        }
        Ok(answer)
    }

    fn check_pause(&self) -> Result<()> {
        let now = Instant::now();
        match &*self.pause.lock() {
            Some((end, error)) if now < *end => Err(error.clone().with_retry_after(Some(*end - now))),
            _ => Ok(()),
        }
    }

    async fn exchange(&self, url: &Uri, head: Builder, body: Bytes, secrets: &[String]) -> Result<Answer, String> {
        let roots = self.roots.as_ref().filter(|_| is_https(url));
        let proxy = if is_https(url) { Proxy::select(url, |name| std::env::var(name).ok())? } else { None };
        let head = head
            .uri(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(header::HOST, host(url))
            .header(header::ACCEPT, "application/json")
            .header(header::CONNECTION, "close");
        let socket = requests::connect(url, proxy.as_ref(), roots).await?;
        let (response, _transfer) = requests::send(socket, url, head, body).await?;

        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| requests::failed(url, &*error))?.to_bytes();
        Ok(Answer::new(head.status, &head.headers, &body, secrets))
    }
}

fn check_private(url: &Uri) -> Result<()> {
    requests::check_private(url)
        .map_err(|why| ErrorKind::Settings.because(format!("cannot log in at the catalog: {why}")))
}

fn untrusted(why: impl std::fmt::Display) -> Error {
    ErrorKind::Settings.because(format!("{why}; check `--catalog-ca`"))
}

/// Returns the header `Host` as a signature has it: in lower case, and without the scheme's own port.
fn host(url: &Uri) -> String {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    let usual_port = if is_https(url) { ":443" } else { ":80" };
    authority.strip_suffix(usual_port).unwrap_or(authority).to_ascii_lowercase()
}

pub(super) fn parse(url: &str) -> Result<Uri> {
    let is_usable = |url: &Uri| {
        let host = url.host().unwrap_or_default();
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let is_plain = url.authority().is_some_and(|authority| authority.as_str() == format!("{host}{port}"));
        matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && is_plain
    };
    let message = "a URL of the catalog is not valid; write it without a login, as in http://localhost:8181";
    url.parse().ok().filter(is_usable).ok_or_else(|| ErrorKind::Settings.because(message))
}

pub(super) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}
