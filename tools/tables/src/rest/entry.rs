//! One table's entry in a catalog: its address, its loads and its commits.

use std::sync::Arc;

use flowstone_registry::Remote;
use flowstone_tables::metadata::Metadata;
use flowstone_tables::update::{self, Update};
use flowstone_tables::{Error, ErrorKind, Result};
use http::{HeaderValue, Method};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::connection::Call;
use super::server::Server;

pub(super) struct Entry {
    pub(super) server: Arc<Server>,
    pub(super) namespace: Vec<String>,
    pub(super) name: String,
    pub(super) namespace_url: String,
    /// The table's own token, from the newest load. Loads use the catalog's login, so each one renews it.
    token: Mutex<Option<String>>,
}

impl Entry {
    /// `namespace` has dots between its levels.
    pub(super) fn new(server: Arc<Server>, namespace: &str, name: &str) -> Self {
        let namespace: Vec<String> = namespace.split('.').map(str::to_owned).collect();
        let namespace_url = namespace_url(&server, &namespace);
        Self { server, namespace, name: name.to_owned(), namespace_url, token: Mutex::default() }
    }

    pub(super) fn tables_url(&self) -> String {
        format!("{}/tables", self.namespace_url)
    }

    fn url(&self) -> String {
        format!("{}/{}", self.tables_url(), Remote::segment(&self.name))
    }

    pub(super) async fn load(&self) -> Result<Option<Metadata>> {
        let answer = self.server.get(&self.url()).await?;
        if answer.is_missing() {
            return Ok(None);
        }
        let mut loaded = answer.accepted("load the table")?;
        self.keep_token(&loaded);

        let no_table = || ErrorKind::Unavailable.because("the catalog's answer has no table; check its URL");
        let parsed = serde_json::from_value(loaded.get_mut("metadata").ok_or_else(no_table)?.take());
        let mut metadata: Metadata = parsed.map_err(|why| Error::unreadable("the catalog's table", why))?;
        metadata.path = loaded["metadata-location"].as_str().unwrap_or_default().to_owned();
        Ok(Some(metadata))
    }

    /// Returns the answer to a load, with keys for the table's bucket if they are to come from the catalog. No other
    /// load asks for keys, because the catalog may have to fetch new ones for each.
    pub(super) async fn load_for_storage(&self) -> Result<Value> {
        let mut call = self.server.call(Method::GET, &self.url(), None)?;
        let mut what = "load the table";
        if self.server.wants_keys() {
            ask_for_keys(&mut call);
            what = "hand out keys for the table's bucket";
        }
        let loaded = self.server.ask(&call).await?.accepted(what)?;
        self.keep_token(&loaded);
        Ok(loaded)
    }

    pub(super) async fn propose(&self, base: &Metadata, updates: &[Update]) -> Result<()> {
        let identifier = json!({ "namespace": self.namespace, "name": self.name });
        let body = json!({ "identifier": identifier, "requirements": update::requirements(base), "updates": updates });
        let call = self.server.call(Method::POST, &self.url(), Some(&body))?;
        let token = self.token.lock().clone();
        self.server.ask_for_table(&call, token.as_deref()).await?.accepted("commit").map(drop)
    }

    fn keep_token(&self, loaded: &Value) {
        if let Some(token) = loaded["config"]["token"].as_str() {
            *self.token.lock() = Some(token.to_owned());
        }
    }
}

/// Returns the address of the namespace with these `levels`.
pub(super) fn namespace_url(server: &Server, levels: &[String]) -> String {
    let levels = Vec::from_iter(levels.iter().map(|level| Remote::segment(level).to_string()));
    let separator = server.setting("namespace-separator").unwrap_or("%1F");
    format!("{}/{}", server.namespaces, levels.join(separator))
}

/// Has the answer to `call` include keys for the table's bucket.
pub(super) fn ask_for_keys(call: &mut Call) {
    call.headers.insert("x-iceberg-access-delegation", HeaderValue::from_static("vended-credentials"));
}
