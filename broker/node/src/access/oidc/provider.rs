//! The broker as a client of the identity provider: finds its endpoints, and exchanges a login's code for an ID token.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flowstone_broker_config::{Config, is_off_loopback};
use flowstone_broker_net::sockets::outgoing::exchange;
use flowstone_broker_net::sockets::proxy::Proxy;
use flowstone_security::Secret;
use flowstone_security::code_flow::CodeFlow;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, StatusCode, Uri};
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};

use super::source::{read_blocking, read_roots};
use crate::names::repeated;

/// Timeout of one request to the provider. A person waits for it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which the provider's endpoints are kept, and time for which a failure to find them is kept.
const ENDPOINTS_KEPT: Duration = Duration::from_secs(3600);
const FAILURE_KEPT: Duration = Duration::from_secs(2);
/// Maximum number of codes that are exchanged at the same time. Anybody can send a code.
const EXCHANGES_MAX: usize = 16;

/// The identity provider at which people log in to the console.
#[derive(Debug)]
pub struct Provider {
    issuer: String,
    discovery: Uri,
    ca: PathBuf,
    pub client_id: String,
    secret_file: PathBuf,
    scopes: String,
    /// The last result of the discovery. Locked during one, so that concurrent logins share it.
    discovered: Mutex<Option<Discovered>>,
    exchanges: Semaphore,
}

#[derive(Debug)]
struct Discovered {
    endpoints: Result<Arc<Endpoints>, String>,
    until: Instant,
}

#[derive(Debug)]
struct Endpoints {
    authorization: Uri,
    token: Uri,
    /// Whether the token endpoint takes the client's secret in the header `Authorization`, and not only in the form.
    takes_basic: bool,
}

impl Provider {
    /// Returns `None` if `oidc.client_id` is not set. Does not contact the provider.
    ///
    /// # Errors
    /// `oidc.issuer` is not a usable URL, or the file with the secret is unusable.
    pub fn new(config: &Config) -> Result<Option<Self>, String> {
        let (oidc, http) = (&config.oidc, &config.http);
        if http.oidc_client_id.is_empty() {
            return Ok(None);
        }
        let discovery = safe_url(&format!("{}/.well-known/openid-configuration", oidc.issuer.trim_end_matches('/')));
        read_secret(&http.oidc_client_secret_file)?;
        Ok(Some(Self {
            issuer: oidc.issuer.clone(),
            discovery: discovery.ok_or("`oidc.client_id` is set, so `oidc.issuer` must be an https:// URL")?,
            ca: oidc.ca.clone(),
            client_id: http.oidc_client_id.clone(),
            secret_file: http.oidc_client_secret_file.clone(),
            scopes: http.oidc_scopes.clone(),
            discovered: Mutex::default(),
            exchanges: Semaphore::new(EXCHANGES_MAX),
        }))
    }

    /// Returns the provider's page at which the login `flow` begins. The provider sends the browser back to `back`.
    pub async fn login_url(&self, flow: &CodeFlow, back: &str) -> Result<String, String> {
        let page = &self.endpoints().await?.authorization;
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", back),
            ("scope", &self.scopes),
            ("state", flow.state().expose()),
            ("nonce", flow.nonce().expose()),
            ("code_challenge", &flow.challenge()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(format!("{page}{}{query}", if page.query().is_some() { '&' } else { '?' }))
    }

    /// Exchanges the `code` of the login `flow` for an ID token and perhaps an access token. Neither is verified yet.
    pub async fn tokens(&self, flow: &CodeFlow, back: &str, code: &str) -> Result<(Secret, Option<Secret>), String> {
        let _turn = self.exchanges.try_acquire().map_err(|_| "too many logins are in progress; try again")?;
        let endpoints = self.endpoints().await?;
        let (secret, verifier) = (read_blocking(&self.secret_file, read_secret).await?, flow.verifier());
        let mut request =
            Request::builder().method(Method::POST).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", back),
            ("code_verifier", verifier.expose()),
        ];
        match &secret {
            Some(secret) if endpoints.takes_basic => {
                let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                let basic = STANDARD.encode(format!("{}:{}", encoded(&self.client_id), encoded(secret.expose())));
                request = request.header(AUTHORIZATION, format!("Basic {basic}"));
            }
            Some(secret) => fields.extend([("client_id", self.client_id.as_str()), ("client_secret", secret.expose())]),
            None => fields.push(("client_id", &self.client_id)),
        }
        let (status, answer) = self.ask(&endpoints.token, request, form(&fields).into()).await?;
        match (status, answer["id_token"].as_str()) {
            (StatusCode::OK, Some(token)) => Ok((Secret::new(token), answer["access_token"].as_str().map(Secret::new))),
            (StatusCode::OK, None) => Err("the identity provider has sent no ID token".to_owned()),
            _ => Err(format!(
                "the identity provider has refused the code with {status}, `{}`; log in again, or check \
                 `oidc.client_id` and `oidc.client_secret_file`",
                repeated(answer["error"].as_str().unwrap_or_default())
            )),
        }
    }

    async fn endpoints(&self) -> Result<Arc<Endpoints>, String> {
        let mut discovered = self.discovered.lock().await;
        if let Some(known) = discovered.as_ref().filter(|known| Instant::now() < known.until) {
            return known.endpoints.clone();
        }
        let endpoints = self.discover().await.map(Arc::new);
        let endpoints = endpoints.map_err(|why| format!("cannot use {}: {why}", self.discovery));
        let until = Instant::now() + if endpoints.is_ok() { ENDPOINTS_KEPT } else { FAILURE_KEPT };
        discovered.insert(Discovered { endpoints, until }).endpoints.clone()
    }

    async fn discover(&self) -> Result<Endpoints, String> {
        let (status, document) = self.ask(&self.discovery, Request::builder(), Bytes::new()).await?;
        if status != StatusCode::OK {
            return Err(format!("the server answered {status}; check `oidc.issuer`"));
        }
        if document["issuer"] != self.issuer {
            return Err("its `issuer` differs from `oidc.issuer`".to_owned());
        }
        let url = |name: &str| {
            document[name].as_str().and_then(safe_url).ok_or_else(|| format!("its `{name}` is not an https:// URL"))
        };
        let methods = document["token_endpoint_auth_methods_supported"].as_array();
        Ok(Endpoints {
            authorization: url("authorization_endpoint")?,
            token: url("token_endpoint")?,
            takes_basic: methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic")),
        })
    }

    /// Sends a request to `url`. Returns the answer's status and its JSON, which is null if the body is something else.
    async fn ask(&self, url: &Uri, head: http::request::Builder, body: Bytes) -> Result<(StatusCode, Value), String> {
        let asking = async {
            let (roots, proxy) = match url.scheme_str() {
                Some("https") => (
                    Some(read_blocking(&self.ca, read_roots).await?),
                    Proxy::select(url, |name| std::env::var(name).ok())?,
                ),
                _ => (None, None),
            };
            let head = head.header(ACCEPT, "application/json");
            let (status, answer) = exchange(url, proxy.as_ref(), roots.as_ref(), head, body).await?;
            Ok((status, serde_json::from_slice(&answer.await?).unwrap_or_default()))
        };
        let late = |_| format!("the identity provider has not answered within {} s", REQUEST_TIMEOUT.as_secs());
        tokio::time::timeout(REQUEST_TIMEOUT, asking).await.map_err(late)?
    }
}

/// Parses a URL that is safe for secrets: it has TLS, or its host is this machine.
fn safe_url(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let is_local = !is_off_loopback(url.host()?.trim_matches(['[', ']']));
    (url.scheme_str()? == "https" || (url.scheme_str()? == "http" && is_local)).then_some(url)
}

fn read_secret(path: &Path) -> Result<Option<Secret>, String> {
    let secret = (!path.as_os_str().is_empty()).then(|| Secret::read(path)).transpose();
    secret.map_err(|why| format!("cannot use `oidc.client_secret_file` = {}: {why}", path.display()))
}

fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}
