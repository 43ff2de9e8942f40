//! Gets the tokens for OAUTHBEARER: from a file, or from a provider with OAuth's client credentials (RFC 6749, 4.4).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use flowstone_client::internal::passwords;
use flowstone_outgoing::proxy::Proxy;
use flowstone_outgoing::requests::exchange;
use flowstone_security::Secret;
use flowstone_security::tls::Roots;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode, Uri};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::answers::{ErrorKind, Result, SourceError};
use super::connection::blocking;
use super::refusals::quoted;

/// Time limit of the requests for one token.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time after a failure or a refused token for which the provider is not asked again. Many connections fail together.
const PAUSE: Duration = Duration::from_secs(2);
/// Time for which a token is used if nothing says when it expires.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(60);

/// A password or a token.
#[derive(Clone, Debug)]
pub(super) struct Credential {
    pub(super) secret: Arc<Secret>,
    /// When the token expires; `None` for a password, or if that is unknown.
    pub(super) ends: Option<Instant>,
}

/// Where tokens come from.
#[derive(Debug)]
pub(crate) enum Tokens {
    /// A file that another program keeps up to date.
    File(flowstone_client::Secret),
    /// The lock is held during a request, so that all connections share one token.
    Provider(Box<Provider>, Mutex<Kept>),
}

/// The table `from.oauth` of a copier's file.
#[derive(Debug)]
pub(crate) struct Provider {
    pub(crate) url: Uri,
    /// The trusted CAs; `None` for a provider on loopback without TLS.
    pub(crate) roots: Option<Roots>,
    pub(crate) client_id: String,
    pub(crate) client_secret: flowstone_client::Secret,
    /// Further fields of the request, such as `scope`.
    pub(crate) fields: Vec<(&'static str, String)>,
}

/// What the copier keeps of the provider's answers.
#[derive(Debug, Default)]
pub(crate) struct Kept {
    /// The answer, and the time from which the provider is asked again.
    last: Option<(Result<Credential>, Instant)>,
}

impl Tokens {
    pub(super) async fn current(&self) -> Result<Credential> {
        let (provider, kept) = match self {
            Self::File(file) => {
                let secret = read(file).await?.swap_remove(0);
                return Ok(Credential {
                    ends: time_left(&secret).and_then(|left| Instant::now().checked_add(left)),
                    secret,
                });
            }
            Self::Provider(provider, kept) => (provider, &mut *kept.lock().await),
        };
        if let Some((last, _)) = kept.last.as_ref().filter(|(_, until)| Instant::now() < *until) {
            return last.clone();
        }
        let fetched = provider.token().await;
        let now = Instant::now();
        let next = match (fetched, kept.last.take()) {
            (Ok(token), _) => {
                let lifetime = token.ends.map_or(LIFETIME_DEFAULT, |ends| ends.saturating_duration_since(now));
                (Ok(token), now + lifetime / 2)
            }
            // A provider that is down stops nothing while its last token is valid.
            (Err(_), Some((Ok(old), _))) if old.ends.is_some_and(|ends| now + PAUSE < ends) => (Ok(old), now + PAUSE),
            (Err(error), _) => (Err(error), now + PAUSE),
        };
        kept.last.insert(next).0.clone()
    }

    /// Has the token replaced soon, because the source has refused it.
    pub(super) async fn refused(&self) {
        if let Self::Provider(_, kept) = self
            && let Some((_, until)) = &mut kept.lock().await.last
        {
            *until = (*until).min(Instant::now() + PAUSE);
        }
    }
}

impl Provider {
    async fn token(&self) -> Result<Credential> {
        let secret = read(&self.client_secret).await?.swap_remove(0);
        let began = Instant::now();
        let asking = async {
            match self.ask(&secret, true).await? {
                // Some providers take the secret only in the form, or do not decode it in the header.
                (StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED, _) => self.ask(&secret, false).await,
                answer => Ok(answer),
            }
        };
        let late = |_| Err(format!("it has not answered within {} s", REQUEST_TIMEOUT.as_secs()));
        let failed = |kind, why| SourceError::new(kind, format!("cannot get a token from {}: {why}", self.url));
        let answer = timeout(REQUEST_TIMEOUT, asking).await.unwrap_or_else(late);
        let (status, answer) = answer.map_err(|why| failed(ErrorKind::Unreachable, why))?;
        match answer["access_token"].as_str().filter(|token| status == StatusCode::OK && !token.is_empty()) {
            Some(token) => {
                let secret = Arc::new(Secret::new(token));
                let seconds = &answer["expires_in"];
                let seconds = seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok());
                let lifetime = seconds.map(Duration::from_secs).or_else(|| time_left(&secret));
                Ok(Credential { secret, ends: lifetime.and_then(|lifetime| began.checked_add(lifetime)) })
            }
            None if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Err(failed(ErrorKind::Unreachable, format!("it answered {status}")))
            }
            None => {
                let error = quoted(answer["error"].as_str().unwrap_or("no token"));
                Err(failed(ErrorKind::Denied, format!("it answered {status} with `{error}`; check `from.oauth`")))
            }
        }
    }

    /// Sends one request, and follows no redirect. The answer's JSON is null if its body is something else.
    async fn ask(&self, secret: &Secret, in_header: bool) -> std::result::Result<(StatusCode, Value), String> {
        let mut head = Request::builder().method(Method::POST).header(ACCEPT, "application/json");
        head = head.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = vec![("grant_type", "client_credentials")];
        fields.extend(self.fields.iter().map(|(key, value)| (*key, value.as_str())));
        if in_header {
            let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            let basic = STANDARD.encode(format!("{}:{}", encoded(&self.client_id), encoded(secret.expose())));
            head = head.header(AUTHORIZATION, format!("Basic {basic}"));
        } else {
            fields.extend([("client_id", self.client_id.as_str()), ("client_secret", secret.expose())]);
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let proxy = match self.roots {
            Some(_) => Proxy::select(&self.url, |name| std::env::var(name).ok())?,
            None => None,
        };
        let (status, body) = exchange(&self.url, proxy.as_ref(), self.roots.as_ref(), head, form.into()).await?;
        Ok((status, serde_json::from_slice(&body.await?).unwrap_or_default()))
    }
}

/// Reads a secret's file, and returns the texts that it may stand for. There is at least one.
pub(super) async fn read(file: &flowstone_client::Secret) -> Result<Vec<Arc<Secret>>> {
    let file = file.clone();
    blocking(move || passwords(&file)).await?.map_err(|error| SourceError::new(ErrorKind::Denied, error.message()))
}

/// Returns the time until a JWT expires; `None` if it is no JWT, or if this machine's clock is past that time.
fn time_left(token: &Secret) -> Option<Duration> {
    let claims = URL_SAFE_NO_PAD.decode(token.expose().split('.').nth(1)?).ok()?;
    let ends = serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_f64()?;
    Duration::try_from_secs_f64(ends).ok()?.checked_sub(UNIX_EPOCH.elapsed().ok()?)
}
