//! Reads from another registry through Confluent's REST API. Only its URL is asked: redirects are not followed.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flowstone_basics::text::printable;
use flowstone_client::Secret;
use flowstone_outgoing::proxy::Proxy;
use flowstone_outgoing::requests;
use flowstone_security::small_file;
use flowstone_security::tls::Roots;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind};

/// Maximum size of an answer. A list of 100 000 subjects fits.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Number of characters of the registry's own message that an error repeats.
const QUOTED_MAX: usize = 300;
const TIMEOUT: Duration = Duration::from_secs(10);
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The URL of a registry, and the login there. Its `Display` is the URL.
#[derive(Clone)]
pub struct Remote {
    url: Uri,
    /// The CAs of the CA file. Without one, `https` uses those of the system.
    roots: Option<Roots>,
    /// The user with the password, or only a token.
    login: Option<(Option<String>, Secret)>,
    timeout: Duration,
}

impl Remote {
    /// Checks `url`, such as `https://registry.example:8081`. It may have a path. Nothing is sent yet.
    ///
    /// # Errors
    /// If it is no such URL, or contains a login. The message does not repeat it.
    pub fn new(url: &str) -> Result<Self, Error> {
        let invalid = |why: &str| Error::new(ErrorKind::InvalidSettings, format!("the registry's URL {why}"));
        if url.contains('@') {
            return Err(invalid("contains a login; give the user and the password in their own settings"));
        }
        let is_usable = |url: &Uri| {
            let host = url.host().unwrap_or_default();
            let has_valid_port = url.port().is_some() || url.authority().is_some_and(|it| it.as_str() == host);
            matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && has_valid_port
        };
        let parsed = url.trim().parse().ok().filter(|parsed| is_usable(parsed) && !url.contains(['?', '#', ',']));
        let url = parsed.ok_or_else(|| invalid("is not valid; write one URL, such as http://localhost:8081"))?;
        Ok(Self { url, roots: None, login: None, timeout: TIMEOUT })
    }

    /// Logs in with HTTP's scheme `Basic`. With `http`, requests fail unless the registry is on loopback.
    #[must_use]
    pub fn password(self, user: impl Into<String>, password: Secret) -> Self {
        Self { login: Some((Some(user.into()), password)), ..self }
    }

    /// Logs in with HTTP's scheme `Bearer`. With `http`, requests fail unless the registry is on loopback.
    #[must_use]
    pub fn token(self, token: Secret) -> Self {
        Self { login: Some((None, token)), ..self }
    }

    /// Trusts the CAs in this PEM file, instead of those of the system.
    ///
    /// # Errors
    /// If the file cannot be used, or the URL does not begin with `https`.
    pub fn ca_file(self, path: &Path) -> Result<Self, Error> {
        let unusable = |why: &dyn fmt::Display| {
            Error::new(ErrorKind::InvalidSettings, format!("cannot use the registry's CA {}: {why}", path.display()))
        };
        if !self.is_https() {
            return Err(unusable(&"the registry's URL does not begin with https://"));
        }
        let pem = small_file::read(path).map_err(|error| unusable(&error))?;
        Ok(Self { roots: Some(Roots::from_pem(&pem).map_err(|error| unusable(&error))?), ..self })
    }

    /// Sets the time for one request with its whole answer. The default is 10 seconds.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns whether requests carry a password or a token.
    pub fn has_login(&self) -> bool {
        self.login.is_some()
    }

    /// Returns a name, such as a subject, as one segment of a path.
    pub fn segment(name: &str) -> impl fmt::Display {
        utf8_percent_encode(name, ESCAPED)
    }

    /// Gets `path`, which begins with `/` and may have a query, and parses the JSON of the answer.
    ///
    /// # Errors
    /// `Unknown` for the status 404 of a registry, `Denied` for 401 and 403, and `Unreachable` for all else.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let body = self.body(path).await?;
        serde_json::from_slice(&body).map_err(|error| self.not_a_registry(path, error))
    }

    /// Returns the error for an answer to `path` that no registry would give.
    pub(crate) fn not_a_registry(&self, path: &str, why: impl fmt::Display) -> Error {
        let why = quoted(&why.to_string());
        Error::new(ErrorKind::Unreachable, format!("{self}{path} does not answer as a registry ({why}); check the URL"))
    }

    #[inline(never)]
    fn body<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            let (authorization, roots) = (self.authorization().await?, self.roots()?);
            let asked = tokio::time::timeout(self.timeout, self.ask(path, authorization, roots)).await;
            match asked.unwrap_or_else(|_| Err(format!("no answer within {:?}", self.timeout))) {
                Ok((status, body)) if status.is_success() => Ok(body),
                Ok((status, body)) => Err(self.refusal(path, status, &body)),
                Err(why) => {
                    Err(Error::new(ErrorKind::Unreachable, format!("the registry {self} cannot be reached: {why}")))
                }
            }
        })
    }

    async fn ask(
        &self,
        path: &str,
        authorization: Option<HeaderValue>,
        roots: Option<Roots>,
    ) -> Result<(StatusCode, Bytes), String> {
        let url = &self.url;
        let proxy = if self.is_https() { Proxy::select(url, |name| std::env::var(name).ok())? } else { None };
        let mut head = Request::get(format!("{}{path}", url.path().trim_end_matches('/')))
            .header(header::HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(header::ACCEPT, "application/vnd.schemaregistry.v1+json, application/json")
            .header(header::CONNECTION, "close");
        if let Some(authorization) = authorization {
            head = head.header(header::AUTHORIZATION, authorization);
        }
        let socket = requests::connect(url, proxy.as_ref(), roots.as_ref()).await?;
        let (response, _transfer) = requests::send(socket, url, head, Bytes::new()).await?;
        let status = response.status();
        match Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await {
            Ok(body) => Ok((status, body.to_bytes())),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(format!("its answer is larger than {} MiB", ANSWER_BYTES_MAX >> 20))
            }
            Err(error) => Err(requests::failed(url, &*error)),
        }
    }

    fn refusal(&self, path: &str, status: StatusCode, body: &[u8]) -> Error {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let said = body["message"].as_str().map(|message| format!(": {}", quoted(message))).unwrap_or_default();
        let (kind, detail) = match status {
            // The answer to a wrong login may repeat it.
            StatusCode::UNAUTHORIZED if self.login.is_none() => (ErrorKind::Denied, "; it needs a login".to_owned()),
            StatusCode::UNAUTHORIZED => (ErrorKind::Denied, "; check the login".to_owned()),
            StatusCode::FORBIDDEN => (ErrorKind::Denied, "; the login lacks a permission".to_owned()),
            // Any web server answers 404. That must not pass for "no such schema".
            StatusCode::NOT_FOUND if body["error_code"].is_null() => return self.not_a_registry(path, status),
            StatusCode::NOT_FOUND => (ErrorKind::Unknown, said),
            _ if status.is_redirection() => {
                (ErrorKind::Unreachable, "; redirects are not followed, so give the final URL".to_owned())
            }
            _ => (ErrorKind::Unreachable, said),
        };
        Error::new(kind, format!("the registry {self} answered {status} for {path}{detail}"))
    }

    /// Reads the password or token each time, so that a renewed file is used.
    async fn authorization(&self) -> Result<Option<HeaderValue>, Error> {
        let Some((user, secret)) = &self.login else { return Ok(None) };
        let unusable = |why: &dyn fmt::Display| {
            Error::new(ErrorKind::InvalidSettings, format!("cannot log in at the registry {self}: {why}"))
        };
        requests::check_private(&self.url).map_err(|why| unusable(&why))?;
        let secret = secret.reveal().await.map_err(|error| unusable(&error))?;
        let value = match user {
            Some(user) => format!("Basic {}", BASE64.encode(format!("{user}:{secret}"))),
            None => format!("Bearer {secret}"),
        };
        let mut value = HeaderValue::try_from(value).map_err(|_| unusable(&"the token has a control character"))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    fn roots(&self) -> Result<Option<Roots>, Error> {
        static SYSTEM: std::sync::OnceLock<Result<Roots, String>> = std::sync::OnceLock::new();
        if self.roots.is_some() || !self.is_https() {
            return Ok(self.roots.clone());
        }
        let system = SYSTEM.get_or_init(|| Roots::system().map_err(|error| error.to_string())).clone();
        system.map(Some).map_err(|why| Error::new(ErrorKind::InvalidSettings, why))
    }

    fn is_https(&self) -> bool {
        self.url.scheme_str() == Some("https")
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.to_string().trim_end_matches('/'))
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Remote({self})")
    }
}

/// Returns the beginning of another server's text, without control characters.
fn quoted(text: &str) -> String {
    printable(&text.chars().take(QUOTED_MAX).collect::<String>())
}
