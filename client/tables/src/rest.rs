//! A table in a catalog that speaks Iceberg's REST API.

mod connection;

use std::collections::BTreeMap;

use flowstone_registry::Remote;
use flowstone_tables::metadata::Metadata;
use flowstone_tables::update::{self, Update};
use flowstone_tables::{Catalog, Error, ErrorKind, Request, Result};
use http::StatusCode;
use serde_json::{Value, json};

pub use self::connection::CatalogAccess;
use self::connection::Connection;

/// Number of characters of the server's own message that an error repeats.
const QUOTED_MAX: usize = 300;

pub(crate) struct Rest {
    connection: Connection,
    namespace: Vec<String>,
    name: String,
    /// The paths of all namespaces, and of this one's tables.
    namespaces: String,
    tables: String,
}

impl Rest {
    /// Asks the server for its configuration. `namespace` has dots between its levels.
    pub(crate) async fn connect(url: &str, access: CatalogAccess, namespace: &str, name: &str) -> Result<Self> {
        let query = access.warehouse.as_ref().map(|it| format!("?warehouse={}", Remote::segment(it)));
        let connection = Connection::new(url, access)?;
        let (status, config) = connection.ask(&format!("config{}", query.unwrap_or_default()), None).await?;
        if matches!(status.as_u16(), 300..=400 | 404) || status.is_success() && !config.is_object() {
            return Err(ErrorKind::Settings.because(format!(
                "{url} does not answer as an Iceberg catalog ({status}{}); give its URL without /v1, and check `--warehouse`",
                quoted(&config)
            )));
        }
        let config = accepted("give its configuration", (status, config))?;
        let setting = |name: &str| config["overrides"][name].as_str().or(config["defaults"][name].as_str());
        let prefix = setting("prefix").map(|prefix| prefix.trim_matches('/')).filter(|prefix| !prefix.is_empty());
        let namespaces = prefix.map_or("namespaces".to_owned(), |prefix| format!("{prefix}/namespaces"));
        let namespace: Vec<String> = namespace.split('.').map(str::to_owned).collect();
        let levels = Vec::from_iter(namespace.iter().map(|level| Remote::segment(level).to_string()));
        let tables = format!("{namespaces}/{}/tables", levels.join(setting("namespace-separator").unwrap_or("%1F")));
        Ok(Self { connection, namespace, name: name.to_owned(), namespaces, tables })
    }

    fn path(&self) -> String {
        format!("{}/{}", self.tables, Remote::segment(&self.name))
    }

    /// Posts `body`. A conflict is no failure: another writer came first.
    async fn post(&self, what: &str, path: &str, body: Value) -> Result<()> {
        match self.connection.ask(path, Some(&body)).await? {
            (StatusCode::CONFLICT, _) => Ok(()),
            answer => accepted(what, answer).map(drop),
        }
    }
}

impl Catalog for Rest {
    fn load(&self) -> Request<'_, Option<Metadata>> {
        Box::pin(async move {
            let mut answer = match self.connection.ask(&self.path(), None).await? {
                // A proxy whose server is away may answer 404 too, but without Iceberg's error.
                (StatusCode::NOT_FOUND, answer) if answer["error"].is_object() => return Ok(None),
                answer => accepted("load the table", answer)?,
            };
            let no_table = || ErrorKind::Unavailable.because("the catalog's answer has no table; check its URL");
            let parsed = serde_json::from_value(answer.get_mut("metadata").ok_or_else(no_table)?.take());
            let mut metadata: Metadata = parsed.map_err(|why| Error::unreadable("the catalog's table", why))?;
            metadata.path = answer["metadata-location"].as_str().unwrap_or_default().to_owned();
            Ok(Some(metadata))
        })
    }

    fn create(&self, _: String, schema: Value, mut properties: BTreeMap<String, String>, _: i64) -> Request<'_, ()> {
        Box::pin(async move {
            // A login may be allowed to create tables, but not namespaces.
            let namespace = self.tables.strip_suffix("/tables").unwrap_or_default();
            if self.connection.ask(namespace, None).await?.0 == StatusCode::NOT_FOUND {
                let body = json!({ "namespace": self.namespace, "properties": {} });
                self.post("create the namespace", &self.namespaces, body).await?;
            }
            properties.insert("format-version".to_owned(), "2".to_owned());
            let body = json!({ "name": self.name, "schema": schema, "properties": properties, "stage-create": false });
            self.post("create the table", &self.tables, body).await
        })
    }

    fn propose<'a>(&'a self, base: &'a Metadata, updates: &'a [Update]) -> Request<'a, ()> {
        let identifier = json!({ "namespace": self.namespace, "name": self.name });
        let body = json!({ "identifier": identifier, "requirements": update::requirements(base), "updates": updates });
        Box::pin(async move { self.post("commit", &self.path(), body).await })
    }

    fn publish(&self) -> Request<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}

fn accepted(what: &str, (status, answer): (StatusCode, Value)) -> Result<Value> {
    let (kind, detail) = match status.as_u16() {
        200..=299 => return Ok(answer),
        // The answer to a wrong login may repeat it.
        401 | 419 => (ErrorKind::Denied, "; check `--catalog-token-file` or `--catalog-client-id`".to_owned()),
        403 => (ErrorKind::Denied, "; the login lacks a permission".to_owned()),
        // Servers answer some conflicts with 400, so no status shows that another attempt is useless.
        _ => (ErrorKind::Unavailable, quoted(&answer)),
    };
    Err(kind.because(format!("the catalog was asked to {what}, and answered {status}{detail}")))
}

fn quoted(answer: &Value) -> String {
    let shown = |text: &str| text.chars().filter(|char| !char.is_control()).take(QUOTED_MAX).collect::<String>();
    answer["error"]["message"].as_str().map(|message| format!(": {}", shown(message))).unwrap_or_default()
}
