//! A catalog server with the configuration that it has given. All tables of a process share one.

use std::sync::Arc;

use flowstone_registry::Remote;
use flowstone_tables::{Buckets, ErrorKind, Result};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use parking_lot::Mutex;
use serde_json::Value;

use super::access::CatalogAccess;
use super::answer::Answer;
use super::connection::{Call, Connection, is_https, parse};

/// A table's path, as the server's list of `endpoints` spells it.
const TABLE_ENDPOINT: &str = "/v1/{prefix}/namespaces/{namespace}/tables/{table}";
/// Beginnings of the names of headers that a configuration cannot set, because the request and its login do.
const OWN_HEADERS: [&str; 9] = [
    "accept",
    "authorization",
    "connection",
    "content-",
    "host",
    "transfer-encoding",
    "user-agent",
    "x-amz-",
    "x-iceberg-access-delegation",
];

pub(crate) struct Server {
    connection: Connection,
    /// The request for the configuration, at the user's URL.
    config_call: Call,
    config: Value,
    /// The URL of all namespaces.
    pub(super) namespaces: String,
    headers: HeaderMap,
    /// The token in the configuration. It takes the place of the user's login.
    token: Mutex<Option<String>>,
}

impl Server {
    /// Asks the server for its configuration.
    pub(crate) async fn connect(url: &str, access: CatalogAccess, buckets: Arc<dyn Buckets>) -> Result<Self> {
        let url = url.trim_end_matches('/');
        let query = access.warehouse.as_ref().map(|name| format!("?warehouse={}", Remote::segment(name)));
        let config_call = Call::new(Method::GET, &format!("{url}/v1/config{}", query.unwrap_or_default()), None)?;
        let mut connection = Connection::new(url, access, buckets)?;
        let config = configuration(url, connection.ask(&config_call).await?)?;

        let url = next_url(url, &config)?;
        connection.prepare_for(&parse(url)?)?;
        let namespaces = match setting(&config, "prefix").unwrap_or_default().trim_matches('/') {
            "" => format!("{url}/v1/namespaces"),
            prefix => format!("{url}/v1/{prefix}/namespaces"),
        };
        let token = Mutex::new(token_in(&config, &connection.access));
        Ok(Self { connection, config_call, namespaces, headers: headers_in(&config), token, config })
    }

    pub(super) fn access(&self) -> &CatalogAccess {
        &self.connection.access
    }

    pub(super) fn buckets(&self) -> &dyn Buckets {
        &*self.connection.buckets
    }

    /// Returns whether a bucket's keys are to come from the catalog.
    pub(super) fn wants_keys(&self) -> bool {
        self.access().prefers_vended_keys || !self.buckets().has_keys()
    }

    /// Returns the name of the service of AWS that requests are signed for.
    pub(super) fn aws_service(&self) -> Option<&str> {
        self.access().signing.as_ref().map(|signing| signing.service.as_str())
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        setting(&self.config, name)
    }

    /// Returns the server's properties, those that take precedence first.
    pub(super) fn layers(&self) -> [&Value; 2] {
        [&self.config["overrides"], &self.config["defaults"]]
    }

    /// Fails if the server lists what it can do, and that includes loading a table but no commit.
    pub(crate) fn check_writable(&self) -> Result<()> {
        let endpoints = self.config["endpoints"].as_array().map_or(&[][..], Vec::as_slice);
        let has = |method: &str| endpoints.iter().any(|endpoint| *endpoint == format!("{method} {TABLE_ENDPOINT}"));
        if has("GET") && !has("POST") {
            return Err(ErrorKind::Settings
                .because("the catalog can only be read: its `endpoints` have none for commits; use another one"));
        }
        Ok(())
    }

    /// Returns a request with the headers that the configuration asks for.
    pub(super) fn call(&self, method: Method, url: &str, body: Option<&Value>) -> Result<Call> {
        let mut call = Call::new(method, url, body)?;
        call.headers = self.headers.clone();
        Ok(call)
    }

    pub(super) async fn get(&self, url: &str) -> Result<Answer> {
        self.ask(&self.call(Method::GET, url, None)?).await
    }

    pub(super) async fn post(&self, url: &str, body: &Value) -> Result<Answer> {
        self.ask(&self.call(Method::POST, url, Some(body))?).await
    }

    /// Sends `call` with the configuration's token, or else with the user's login.
    pub(super) async fn ask(&self, call: &Call) -> Result<Answer> {
        let token = self.token.lock().clone();
        let Some(token) = token else { return self.connection.ask(call).await };
        let answer = self.connection.ask_with_token(call, &token).await?;
        if !answer.rejects_login() {
            return Ok(answer);
        }

        // The token has no known lifetime, and only the configuration has the next one.
        let config = self.connection.ask(&self.config_call).await?.accepted("give its configuration")?;
        let token = token_in(&config, self.access());
        self.token.lock().clone_from(&token);
        match token {
            Some(token) => self.connection.ask_with_token(call, &token).await,
            None => self.connection.ask(call).await,
        }
    }

    /// Sends `call` with a table's token. Sends it as any other if there is none, or the token is not accepted.
    pub(super) async fn ask_for_table(&self, call: &Call, token: Option<&str>) -> Result<Answer> {
        if let Some(token) = token.filter(|_| self.aws_service().is_none()) {
            let answer = self.connection.ask_with_token(call, token).await?;
            if !answer.rejects_login() {
                return Ok(answer);
            }
        }
        self.ask(call).await
    }
}

fn configuration(url: &str, answer: Answer) -> Result<Value> {
    let Answer { status, words, json, .. } = &answer;
    let is_wrong_address = matches!(status.as_u16(), 300..=400 | 404 | 405) && !answer.is_throttled();
    if is_wrong_address || status.is_success() && !json.is_object() {
        return Err(ErrorKind::Settings.because(format!(
            "{url} does not answer as an Iceberg catalog ({status}{words}); give its URL without /v1, and check `--warehouse`"
        )));
    }
    answer.accepted("give its configuration")
}

fn setting<'a>(config: &'a Value, name: &str) -> Option<&'a str> {
    config["overrides"][name].as_str().or(config["defaults"][name].as_str())
}

/// Returns the URL for all further requests.
fn next_url<'a>(given: &'a str, config: &'a Value) -> Result<&'a str> {
    let Some(url) = config["overrides"]["uri"].as_str() else { return Ok(given) };
    let invalid = |_| ErrorKind::Settings.because("the `uri` in the catalog's overrides is no valid URL; correct it");
    let next = parse(url).map_err(invalid)?;
    // A server behind a proxy may not know that clients use TLS. The login must not travel without it.
    let loses_tls = is_https(&parse(given)?) && !is_https(&next);
    Ok(if loses_tls { given } else { url.trim_end_matches('/') })
}

fn token_in(config: &Value, access: &CatalogAccess) -> Option<String> {
    let has_login = access.token.is_some() || access.client.is_some();
    let token = if has_login { config["overrides"]["token"].as_str() } else { setting(config, "token") };
    token.filter(|_| access.signing.is_none()).map(str::to_owned)
}

/// Returns a header for each property `header.NAME`.
fn headers_in(config: &Value) -> HeaderMap {
    let header = |(key, value): (&String, &Value)| {
        let name: HeaderName = key.strip_prefix("header.")?.parse().ok()?;
        let value: HeaderValue = value.as_str()?.parse().ok()?;
        let is_own = OWN_HEADERS.iter().any(|start| name.as_str().starts_with(start));
        (!is_own).then_some((name, value))
    };
    let mut headers = HeaderMap::new();
    for layer in ["defaults", "overrides"] {
        for (name, value) in config[layer].as_object().into_iter().flatten().filter_map(header) {
            headers.insert(name, value);
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overridden_uri_is_followed_unless_it_loses_tls() {
        for (given, overridden, expected) in [
            ("http://a", "http://b/api/", "http://b/api"),
            ("http://a", "https://b", "https://b"),
            ("https://a", "https://b", "https://b"),
            ("https://a", "http://b", "https://a"),
        ] {
            assert_eq!(next_url(given, &json!({ "overrides": { "uri": overridden } })), Ok(expected));
        }
        assert_eq!(next_url("http://a", &json!({ "defaults": { "uri": "http://b" } })), Ok("http://a"));
        assert!(next_url("http://a", &json!({ "overrides": { "uri": "b" } })).is_err());
    }

    #[test]
    fn configuration_adds_headers_but_replaces_none_of_the_request() {
        let headers = headers_in(&json!({
            "defaults": { "header.Realm": "a", "header.Content-Type": "text/plain", "header.a b": "c" },
            "overrides": { "header.realm": "b", "header.Authorization": "c" },
        }));
        assert_eq!(headers.len(), 1);
        assert_eq!(headers["realm"], "b");
    }
}
