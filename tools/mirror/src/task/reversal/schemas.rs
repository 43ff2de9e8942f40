//! Finds the former source's schemas that the promoted cluster has missed, and those that would stop the copier's import.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_client::schemas::{ListSubjects, SchemaVersion};

use super::logs::promoted_client;
use crate::file::MirrorFile;
use crate::task::Registries;

/// The result of [`examine_schemas`]. The texts are for people.
#[derive(Debug, Default)]
pub struct SchemaFindings {
    /// The versions that only the former source has, or why that is unknown.
    pub warnings: Vec<String>,
    /// Why the copier could not import all schemas. Its mirror would never get a recovery point.
    pub obstacles: Vec<String>,
}

/// Compares the registries of a reversal, and changes nothing. `former` is the cluster at the file's `to`.
pub async fn examine_schemas(file: &MirrorFile, former: &Client, timeout: Duration) -> SchemaFindings {
    let warnings = match missed(file, former, timeout).await {
        Ok(missed) => missed.iter().map(describe).collect(),
        Err(why) => vec![format!("it is unknown whether the promoted cluster has missed schemas: {why}")],
    };
    let obstacles = match import_problems(file, former, timeout).await {
        Ok(problems) => problems,
        Err(why) => vec![why],
    };
    SchemaFindings { warnings, obstacles }
}

fn describe(SchemaVersion { subject, version, id, .. }: &SchemaVersion) -> String {
    format!(
        "the promoted cluster has missed or removed the schema {} version {version} (id {id})",
        subject.escape_debug()
    )
}

/// Returns the former source's versions in use that the promoted cluster does not have, not even as deleted ones.
async fn missed(file: &MirrorFile, former: &Client, timeout: Duration) -> Result<Vec<SchemaVersion>, String> {
    let mut own = versions(former).await.map_err(|error| error.to_string())?;
    own.retain(|version| !version.deleted);
    if own.is_empty() {
        return Ok(own);
    }

    let promoted = promoted_client(file, timeout).await?;
    let theirs = versions(&promoted).await.map_err(|error| error.to_string())?;
    let theirs: BTreeSet<(&str, i32)> = theirs.iter().map(|version| (version.subject.as_str(), version.id)).collect();
    own.retain(|version| !theirs.contains(&(version.subject.as_str(), version.id)));
    Ok(own)
}

async fn versions(client: &Client) -> flowstone_client::Result<Vec<SchemaVersion>> {
    let schemas = client.schemas();
    let mut versions = Vec::new();
    // Any other call would create the registry's topic.
    if !schemas.is_in_use().await? {
        return Ok(versions);
    }

    for subject in schemas.subjects(ListSubjects::default().deleted(true)).await? {
        if subject.versions + subject.deleted_versions <= 1 {
            versions.extend(subject.latest);
        } else {
            versions.extend(schemas.versions(&subject.name, true).await?);
        }
    }
    Ok(versions)
}

/// Plans the copier's first import, and returns what would keep it from being complete.
async fn import_problems(file: &MirrorFile, former: &Client, timeout: Duration) -> Result<Vec<String>, String> {
    let mut registries = Registries::new(file, timeout);
    let Some(importer) = registries.importer(former).await? else { return Ok(Vec::new()) };
    let report = importer.plan(false).await.map_err(|error| error.to_string())?.report;

    let mut problems: Vec<String> = report.conflicts.iter().chain(&report.failures).map(ToString::to_string).collect();
    if report.has_hidden {
        problems.push("`from` hides subjects from the copier's user".to_owned());
    }
    Ok(problems)
}
