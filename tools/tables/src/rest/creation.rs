//! Creates a table in a catalog, after finding out whether its files could be written.
//!
//! A catalog usually chooses the location itself. So the table is first staged: the catalog answers as if it had
//! created the table, and keeps nothing.

use flowstone_tables::{ErrorKind, NewTable, Result};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::entry::{Entry, ask_for_keys, namespace_url};
use super::storage::Storage;
use crate::place::{self, Place};

const GLUE: &str = "glue";
const S3_TABLES: &str = "s3tables";

/// Creates the table, and its namespace if necessary. Succeeds too if another writer comes first.
pub(super) async fn create(entry: &Entry, new: NewTable) -> Result<()> {
    check_names(entry)?;
    let namespace = load_namespace(entry).await?;
    let namespace_folder = namespace.as_ref().and_then(|loaded| loaded["properties"]["location"].as_str());
    let location = choose_location(entry, namespace_folder)?;
    if let Some(folder) = location.as_deref().or(namespace_folder).or_else(|| warehouse_folder(entry)) {
        Place::of(folder)?;
    }

    // AWS's catalogs stage nothing.
    let can_stage = !matches!(entry.server.aws_service(), Some(GLUE | S3_TABLES));
    if let Some(location) = location.as_deref().filter(|_| !can_stage && !entry.server.wants_keys()) {
        probe(entry, &Value::Null, location).await?;
    }

    let new_levels = if namespace.is_none() { create_namespace(entry).await? } else { Vec::new() };
    let body = request(entry, new, location);
    if can_stage {
        let staged = stage(entry, body.clone()).await;
        if staged.is_err() {
            remove_empty_namespaces(entry, &new_levels).await;
        }
        staged?;
        // A server that does not know staging may have created the table.
        if entry.load().await?.is_some() {
            return Ok(());
        }
    }
    create_table(entry, &body).await
}

/// Returns whether the table is to be in a table bucket, through its own catalog or through Glue's.
fn is_in_s3_tables(entry: &Entry) -> bool {
    let warehouse = entry.server.access().warehouse.as_deref().unwrap_or_default();
    match entry.server.aws_service() {
        Some(GLUE) => warehouse.contains("s3tablescatalog"),
        service => service == Some(S3_TABLES),
    }
}

/// AWS would refuse a table's name only after the namespace has been created.
fn check_names(entry: &Entry) -> Result<()> {
    let is_plain = |name: &str| {
        let has_plain_bytes = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        has_plain_bytes && !name.starts_with('_') && !name.ends_with('_')
    };
    let namespace = entry.namespace.join(".");
    match [(&entry.name, "--table"), (&namespace, "--namespace")].into_iter().find(|(name, _)| !is_plain(name)) {
        Some((name, flag)) if is_in_s3_tables(entry) => Err(ErrorKind::Settings.because(format!(
            "S3 Tables takes only names of lower-case letters and digits, with `_` between them; replace `{}` with {flag}",
            name.escape_debug()
        ))),
        _ => Ok(()),
    }
}

/// Returns `None` if the namespace does not exist, and null if the catalog does not describe it.
async fn load_namespace(entry: &Entry) -> Result<Option<Value>> {
    let answer = entry.server.get(&entry.namespace_url).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    match answer.accepted("load the namespace") {
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
        // A login may be allowed to create tables, and nothing else.
        loaded => Ok(Some(loaded.unwrap_or_default())),
    }
}

/// Returns the table's location, or `None` if the catalog is to choose it.
fn choose_location(entry: &Entry, namespace_folder: Option<&str>) -> Result<Option<String>> {
    let given = entry.server.access().location.as_deref();
    let folder = match (given, entry.server.aws_service()) {
        (Some(_), _) if is_in_s3_tables(entry) => {
            return Err(ErrorKind::Settings.because("S3 Tables chooses each table's location; leave out --location"));
        }
        (Some(folder), _) => folder,
        (None, Some(GLUE)) if !is_in_s3_tables(entry) => {
            let remedy =
                "Glue needs a location for a new table, and its database has none; add --location s3://BUCKET/PREFIX";
            namespace_folder.filter(|folder| !folder.is_empty()).ok_or_else(|| ErrorKind::Settings.because(remedy))?
        }
        (None, _) => return Ok(None),
    };
    Ok(Some(match Place::of(folder)? {
        Place::Bucket(url) => format!("{url}/{}", entry.name),
        Place::Directory(_) => format!("{}/{}", folder.trim_end_matches('/'), entry.name),
    }))
}

/// Returns the folder in which the catalog says that it keeps its tables.
fn warehouse_folder(entry: &Entry) -> Option<&str> {
    let settings = ["default-base-location", "warehouse"].into_iter();
    settings.filter_map(|name| entry.server.setting(name)).find(|folder| folder.contains("://"))
}

fn request(entry: &Entry, new: NewTable, location: Option<String>) -> Value {
    let mut properties = new.properties;
    properties.insert("format-version".to_owned(), "2".to_owned());
    let mut body = json!({
        "name": entry.name,
        "schema": new.schema,
        "partition-spec": new.partition_spec,
        "properties": properties,
        "stage-create": false,
    });
    if let Some(location) = location {
        body["location"] = location.into();
    }
    body
}

/// Creates the namespace, and its parents if the catalog needs them. Returns the depth of each that it has created.
async fn create_namespace(entry: &Entry) -> Result<Vec<usize>> {
    let create = |depth: usize| async move {
        let body = json!({ "namespace": &entry.namespace[..depth], "properties": {} });
        entry.server.post(&entry.server.namespaces, &body).await
    };
    let (depth, mut created) = (entry.namespace.len(), Vec::new());
    let mut answer = create(depth).await?;
    // Catalogs differ in their status for a missing parent.
    if depth > 1 && matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) && !answer.is_throttled() {
        for parent in 1..depth {
            // A parent may exist, or be another team's. The answer for the namespace itself decides.
            let answer = create(parent).await?;
            if answer.status.is_success() {
                created.push(parent);
            } else if answer.is_overloaded() {
                return Err(answer.error("create the namespace"));
            }
        }
        answer = create(depth).await?;
    }

    // Another writer has come first.
    if answer.status == StatusCode::CONFLICT {
        return Ok(Vec::new());
    }
    created.push(depth);
    match answer.accepted("create the namespace") {
        Err(error) if error.kind() == ErrorKind::Refused => Err(ErrorKind::Stopped.because(error)),
        accepted => accepted.map(|_| created),
    }
}

/// Takes back the new namespaces of a table that cannot be created. If that fails, only empty namespaces are left.
async fn remove_empty_namespaces(entry: &Entry, depths: &[usize]) {
    for depth in depths.iter().rev() {
        // A catalog must refuse to drop a namespace that has tables, but nothing shall depend on that.
        let url = namespace_url(&entry.server, &entry.namespace[..*depth]);
        let listed = entry.server.get(&format!("{url}/tables")).await;
        if !listed.is_ok_and(|answer| answer.json["identifiers"].as_array().is_some_and(Vec::is_empty)) {
            return;
        }
        if let Ok(call) = entry.server.call(Method::DELETE, &url, None) {
            let _ = entry.server.ask(&call).await;
        }
    }
}

/// Fails if the table that the catalog would create could not be written. Succeeds if the catalog does not say.
async fn stage(entry: &Entry, mut body: Value) -> Result<()> {
    body["stage-create"] = true.into();
    let mut call = entry.server.call(Method::POST, &entry.tables_url(), Some(&body))?;
    let wants_keys = entry.server.wants_keys();
    if wants_keys {
        ask_for_keys(&mut call);
    }

    let staged = entry.server.ask(&call).await?;
    if staged.status.is_success() {
        let Some(location) = staged.json["metadata"]["location"].as_str() else { return Ok(()) };
        // Staging may have created the table. Opening it then shows whether it can be written.
        let exists = entry.load().await?.is_some();
        return if exists { Ok(()) } else { probe(entry, &staged.json, location).await };
    }

    // Either the catalog does not stage this table, or it cannot hand out keys.
    let may_be_about_keys = wants_keys && staged.status.is_client_error() && staged.retry_after.is_none();
    if may_be_about_keys && entry.server.post(&entry.tables_url(), &body).await?.status.is_success() {
        let refusal = staged.error("hand out keys for the table's bucket");
        let remedy = "give keys with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or with --bucket-credentials";
        return Err(ErrorKind::Settings.because(format!("{refusal}; {remedy}")));
    }
    Ok(())
}

/// Fails unless a file can be written at `location`. `loaded` is what the catalog has said about the table.
async fn probe(entry: &Entry, loaded: &Value, location: &str) -> Result<()> {
    match Place::of(location)? {
        Place::Directory(path) => place::probe_directory(&path).await,
        // The file could not be deleted again.
        Place::Bucket(url) if place::is_table_bucket(&url) => Ok(()),
        Place::Bucket(url) => place::probe(&*Storage::open(&entry.server, loaded, &url)?.files).await,
    }
}

async fn create_table(entry: &Entry, body: &Value) -> Result<()> {
    let answer = entry.server.post(&entry.tables_url(), body).await?;
    if answer.status.is_success() {
        return Ok(());
    }
    let error = answer.error("create the table");
    if error.kind() != ErrorKind::Refused {
        return Err(error);
    }
    if entry.load().await?.is_some() {
        return Ok(());
    }

    // Another writer may be creating the table just now, or may have taken back the namespace.
    if matches!(answer.status, StatusCode::CONFLICT | StatusCode::NOT_FOUND) {
        return Err(error);
    }
    let lacks_location = body.get("location").is_none() && answer.words.to_lowercase().contains("location");
    let remedy = if lacks_location { "; add --location s3://BUCKET/PREFIX" } else { "" };
    Err(ErrorKind::Stopped.because(format!("{error}{remedy}")))
}
