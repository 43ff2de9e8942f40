//! Reads the identity provider's keys from the file or the HTTPS URL in `oidc.jwks`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use flowstone_security::jwt::KeySet;
use flowstone_security::tls::{self, ALPN_HTTP1, Roots};
use http::header::{ACCEPT, CONNECTION, HOST, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::config::OidcConfig;

const MAX_BYTES: usize = 1024 * 1024;
const TOO_LARGE: &str = "the document is larger than 1 MiB";

/// File or HTTPS URL from which the broker gets the public keys of the OIDC identity provider.
#[derive(Debug)]
pub(super) enum Source {
    File(PathBuf),
    Https {
        url: Uri,
        /// File with the CA certificates that are trusted when downloading from `url`. If the path is empty, the
        /// operating system's CAs are trusted.
        ca: PathBuf,
    },
}

impl Source {
    /// Validates the setting `oidc.jwks`, which says where the identity provider's public keys are. Returns that
    /// location and the initial keys. Keys in a file are read now. For a URL the returned key set is empty, because a
    /// broker must be able to start while the provider is down.
    pub(super) fn open(config: &OidcConfig) -> Result<(Self, KeySet), String> {
        let jwks = &config.jwks;
        if !jwks.contains("://") {
            let keys = read_keys(Path::new(jwks)).map_err(|why| format!("cannot use `oidc.jwks` = {jwks}: {why}"))?;
            return Ok((Self::File(jwks.into()), keys));
        }
        let is_usable = |url: &Uri| {
            url.scheme_str() == Some("https")
                && url.host().is_some_and(|host| tls::server_name(host).is_ok())
                // This refuses a password in the URL, and a port that is no number.
                && url.authority().is_some_and(|authority| match authority.as_str().strip_prefix(authority.host()) {
                    Some(port) => !authority.as_str().contains('@') && (port.is_empty() || url.port().is_some()),
                    None => false,
                })
        };
        let url = jwks.parse().ok().filter(is_usable);
        let url = url.ok_or("`oidc.jwks` must be the path of a file, or a URL like `https://HOST/PATH`")?;
        read_roots(&config.ca)?;
        Ok((Self::Https { url, ca: config.ca.clone() }, KeySet::default()))
    }

    /// Reads the identity provider's current public keys from a file, or downloads them. Gives up after `timeout`.
    pub(super) async fn load(&self, timeout: Duration) -> Result<KeySet, String> {
        let load = async {
            match self {
                Self::File(path) => read_blocking(path, read_keys).await,
                Self::Https { url, ca } => KeySet::parse(&download(url, &read_blocking(ca, read_roots).await?).await?),
            }
        };
        tokio::time::timeout(timeout, load).await.map_err(|_| format!("no answer within {} s", timeout.as_secs()))?
    }
}

async fn read_blocking<T: Send + 'static>(path: &Path, read: fn(&Path) -> Result<T, String>) -> Result<T, String> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || read(&path)).await.map_err(|error| error.to_string())?
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > MAX_BYTES { Err(TOO_LARGE.to_owned()) } else { Ok(bytes) }
}

fn read_keys(path: &Path) -> Result<KeySet, String> {
    KeySet::parse(&read_file(path)?)
}

fn read_roots(ca: &Path) -> Result<Roots, String> {
    if ca.as_os_str().is_empty() {
        return Roots::system().map_err(|why| format!("`oidc.ca` is not set, and {why}"));
    }
    let roots = read_file(ca).and_then(|pem| Roots::from_pem(&pem).map_err(|why| why.to_string()));
    roots.map_err(|why| format!("cannot use `oidc.ca` = {}: {why}", ca.display()))
}

/// Returns the body of the answer to a GET request. Follows no redirect, so only the configured host is contacted.
async fn download(url: &Uri, roots: &Roots) -> Result<Bytes, String> {
    let authority = url.authority().ok_or("the URL has no host")?;
    let name = tls::server_name(authority.host())?;
    let socket = TcpStream::connect((&*name.to_str(), authority.port_u16().unwrap_or(443))).await;
    let socket = socket.map_err(|error| format!("cannot connect to {authority}: {error}"))?;
    let connector = TlsConnector::from(tls::client_config(roots, None, &[ALPN_HTTP1]));
    let stream = connector.connect(name, socket).await.map_err(|error| {
        format!("TLS with {authority} failed: {}", tls::explain(&error).unwrap_or_else(|| error.to_string()))
    })?;
    let failed = |error: &dyn std::error::Error| format!("the request to {authority} failed: {error}");
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| failed(&error))?;
    let request = Request::get(url.query().map_or(url.path().to_owned(), |query| format!("{}?{query}", url.path())))
        .header(HOST, authority.as_str())
        .header(ACCEPT, "application/jwk-set+json, application/json")
        .header(USER_AGENT, "flowstone")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| failed(&error))?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(|error| failed(&error))?;
        match response.status() {
            StatusCode::OK => {}
            status if status.is_redirection() => {
                return Err(format!("the server answered {status}; set `oidc.jwks` to the URL that it redirects to"));
            }
            status => return Err(format!("the server answered {status}")),
        }
        let body = Limited::new(response.into_body(), MAX_BYTES).collect().await;
        body.map(|body| body.to_bytes())
            .map_err(|error| if error.is::<LengthLimitError>() { TOO_LARGE.to_owned() } else { failed(&*error) })
    };
    // The connection passes its errors on to the exchange.
    let transfer = async move {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        body = exchange => body,
        never = transfer => never,
    }
}
