//! The receiver of a webhook: its address, the signature of a request, and what an answer means.

use std::fmt;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flowstone_client::Secret;
use flowstone_client::internal::passwords;
use flowstone_notation::moment::now_ms;
use flowstone_outgoing::proxy::Proxy;
use flowstone_outgoing::requests;
use flowstone_security::tls::Roots;
use flowstone_tool_file::{Table, paths};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Most requests that are under way, and so most connections.
const REQUESTS_MAX: usize = 16;
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// An answer's body is read only to use the connection again, within these bounds.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

type Connection = SendRequest<Full<Bytes>>;

/// It prints without the URL's path and query, which often are a secret.
#[derive(Clone)]
pub(crate) struct Endpoint {
    url: Uri,
    roots: Option<Roots>,
    proxy: Option<Proxy>,
    secret: Option<Secret>,
    token: Option<Secret>,
}

/// Sends requests to an endpoint, and keeps the connections open.
pub(super) struct Poster {
    endpoint: Endpoint,
    idle: Mutex<Vec<Connection>>,
    turns: Semaphore,
}

pub(super) enum Answer {
    Taken,
    /// The receiver will never take this record.
    Bad(String),
    Again {
        why: String,
        after: Option<Duration>,
    },
}

impl Endpoint {
    pub(super) fn read(to: &Table<'_>) -> Option<Self> {
        let secret = to.text("secret_file", |path| {
            let secret = paths::secret(to.folder(), path)?;
            signing_key(passwords(&secret).map_err(|error| error.to_string())?[0].expose()).map(|_| secret)
        });
        let token = to.text("token_file", |path| paths::secret(to.folder(), path));
        let ca = to.text("ca", |path| {
            let content = flowstone_security::small_file::read(&paths::existing(to.folder(), path)?);
            Roots::from_pem(&content.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
        });
        let url = to.text("webhook", url)?;
        if token.is_some()
            && let Err(why) = requests::check_private(&url)
        {
            return to.wrong("webhook", why);
        }
        let (mut roots, mut proxy) = (None, None);
        if url.scheme_str() == Some("https") {
            roots = Some(match to.has("ca") {
                true => ca?,
                false => Roots::system().map_or_else(|why| to.wrong("webhook", why.to_string()), Some)?,
            });
            proxy = Proxy::select(&url, |name| std::env::var(name).ok())
                .map_or_else(|why| to.wrong("webhook", why), Some)?;
        } else if to.has("ca") {
            return to.wrong("ca", "http:// has no TLS; write https:// in `webhook`, or remove the key".to_owned());
        }
        Some(Self { url, roots, proxy, secret, token })
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.secret.is_some() || self.token.is_some()
    }

    /// Connects, and sends nothing.
    pub(super) async fn probe(&self) -> Result<(), String> {
        timeout(ANSWER_MAX, self.connect()).await.map_err(|_| self.silence())?.map(drop)
    }

    async fn connect(&self) -> Result<Connection, String> {
        let socket = requests::connect(&self.url, self.proxy.as_ref(), self.roots.as_ref()).await?;
        let handshake = http1::handshake(TokioIo::new(socket)).await;
        let (connection, transfer) = handshake.map_err(|error| requests::failed(&self.url, &error))?;
        // It ends when `connection` is dropped, and passes its errors on to the requests.
        tokio::spawn(transfer);
        Ok(connection)
    }

    /// Reads the secrets anew, so that their files can be replaced while the pipe runs.
    async fn request(&self, id: &str, body: &Bytes) -> Result<Request<Full<Bytes>>, String> {
        let seconds = now_ms() / 1000;
        let mut request = Request::post(
            self.url.query().map_or(self.url.path().to_owned(), |query| format!("{}?{query}", self.url.path())),
        )
        .header(HOST, self.url.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, "flowstone")
        .header(CONTENT_TYPE, "application/json")
        .header("idempotency-key", id)
        .header("webhook-id", id)
        .header("webhook-timestamp", seconds);
        if let Some(secret) = &self.secret {
            let key = signing_key(&secret.reveal().await.map_err(|error| error.to_string())?)?;
            request = request.header("webhook-signature", signature(&key, id, seconds, body));
        }
        if let Some(token) = &self.token {
            let token = token.reveal().await.map_err(|error| error.to_string())?;
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.trim()));
        }
        request.body(Full::new(body.clone())).map_err(|_| "`token_file` must have one line of text".to_owned())
    }

    fn silence(&self) -> String {
        format!("{self} gave no answer in {ANSWER_MAX:?}")
    }
}

impl Poster {
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        Self { endpoint: endpoint.clone(), idle: Mutex::default(), turns: Semaphore::new(REQUESTS_MAX) }
    }

    pub(super) async fn post(&self, id: &str, body: &Bytes) -> Answer {
        let _turn = self.turns.acquire().await.expect("the semaphore is never closed");
        let (response, connection) = match timeout(ANSWER_MAX, self.send(id, body)).await {
            Ok(Ok(sent)) => sent,
            Ok(Err(why)) => return Answer::Again { why, after: None },
            Err(_) => return Answer::Again { why: self.endpoint.silence(), after: None },
        };
        let (head, body) = response.into_parts();
        if let Ok(Ok(_)) = timeout(BODY_TIME_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await {
            self.idle.lock().push(connection);
        }
        let why = || format!("{} answered {}", self.endpoint, head.status);
        match head.status {
            status if status.is_success() => Answer::Taken,
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
                Answer::Bad(why())
            }
            status if status.is_redirection() => Answer::Again {
                why: format!("{}; a pipe follows no redirect, so change `webhook`", why()),
                after: None,
            },
            _ => Answer::Again { why: why(), after: retry_after(&head.headers, SystemTime::now()) },
        }
    }

    async fn send(
        &self,
        id: &str,
        body: &Bytes,
    ) -> Result<(http::Response<hyper::body::Incoming>, Connection), String> {
        let mut reused = self.idle.lock().pop();
        loop {
            let is_reused = reused.is_some();
            let mut connection = match reused.take() {
                Some(connection) => connection,
                None => self.endpoint.connect().await?,
            };
            let request = self.endpoint.request(id, body).await?;
            let sent = match connection.ready().await {
                Ok(()) => connection.send_request(request).await,
                Err(error) => Err(error),
            };
            match sent {
                Ok(response) => return Ok((response, connection)),
                // A server may close an idle connection at any time. That is no failure to wait after.
                Err(_) if is_reused => {}
                Err(error) => return Err(requests::failed(&self.endpoint.url, &error)),
            }
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let authority = self.url.authority().map_or("", |authority| authority.as_str());
        write!(f, "{}://{authority}", self.url.scheme_str().unwrap_or_default())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn url(text: &str) -> Result<Uri, String> {
    let url = text.trim().parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    let url = url.ok_or("write a URL such as \"https://hooks.example.com/orders\"")?;
    match url.authority().map(|authority| (authority.as_str(), authority.host(), authority.port_u16())) {
        Some((all, ..)) if all.contains('@') => Err("a URL takes no login; use `token_file` or `secret_file`".into()),
        Some((all, host, port)) if !host.is_empty() && (port.is_some() || all == host) => Ok(url),
        _ => Err("the URL needs a host, and may have a port from 1 to 65535".to_owned()),
    }
}

/// Decodes a secret in the form of Standard Webhooks.
fn signing_key(secret: &str) -> Result<hmac::Key, String> {
    let secret = secret.trim();
    match BASE64.decode(secret.strip_prefix("whsec_").unwrap_or(secret)) {
        Ok(key) if key.len() >= 16 => Ok(hmac::Key::new(hmac::HMAC_SHA256, &key)),
        _ => Err("a secret is at least 16 bytes in base64, such as the output of `openssl rand -base64 32`".to_owned()),
    }
}

fn signature(key: &hmac::Key, id: &str, seconds: i64, body: &[u8]) -> String {
    let mut signed = hmac::Context::with_key(key);
    signed.update(format!("{id}.{seconds}.").as_bytes());
    signed.update(body);
    format!("v1,{}", BASE64.encode(signed.sign()))
}

fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    Some(text.parse().ok().map(Duration::from_secs).or_else(until)?.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_has_a_bound() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:37 GMT").unwrap();
        for (text, seconds) in
            [("7", Some(7)), ("Sun, 06 Nov 1994 08:50:37 GMT", Some(60)), ("99999999", Some(3600)), ("soon", None)]
        {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
