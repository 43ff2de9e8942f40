//! Reads a schema registry through Confluent's API.

use std::collections::BTreeSet;

use flowstone_client::schemas::{Format, LATEST, Reference, Source};
use flowstone_registry::{ErrorKind, Registry, Remote, SchemaId};
use flowstone_schemas::Form;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

use super::schemas::{GLOBAL, Version, add_settings};
use super::spelling::hidden;
use crate::calls::{Known, each, why};
use crate::facts::Facts;
use crate::options::View;

/// Number of subjects above which a registry is unknown.
const SUBJECTS_MAX: usize = 1_000_000;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    id: i32,
    guid: Option<String>,
    references: Option<Vec<Used>>,
    #[serde(default)]
    metadata: Json,
    #[serde(default)]
    rule_set: Json,
}

#[derive(Deserialize)]
struct Used {
    name: String,
    subject: String,
    version: i32,
}

pub(super) async fn versions(remote: &Remote, view: View<'_>) -> Known<Facts> {
    let (mut facts, subjects) = subjects(remote, view).await?;
    let registry = Registry::remote(remote.clone());
    let read = each(subjects.iter().map(|subject| versions_of(remote, &registry, subject))).await;
    for (subject, versions) in subjects.iter().zip(read) {
        for (number, version) in facts.known(&[subject], versions).unwrap_or_default() {
            version.add_to(&mut facts, subject, &number.to_string());
        }
    }
    Ok(facts)
}

async fn versions_of(remote: &Remote, registry: &Registry, subject: &str) -> Known<Vec<(i32, Version)>> {
    let path = |subject: &str| format!("/subjects/{}/versions", Remote::segment(subject));
    let live: Vec<i32> = or_empty(remote, &path(subject)).await?;
    let mut versions = Vec::new();
    for number in or_empty::<Vec<i32>>(remote, &format!("{}?deleted=true", path(subject))).await? {
        let stored: Stored = remote.get(&format!("{}/{number}?deleted=true", path(subject))).await.map_err(why)?;
        // Each registry prints a schema in its own way.
        let loaded = registry.load(SchemaId::Id(stored.id)).await.map_err(why)?;
        let format = Format::named(loaded.format_name()).ok_or("the format of a schema is unknown")?;
        let mut source = Source::new(format, loaded.schema.text(Form::Canonical));
        for Used { name, subject, mut version } in stored.references.unwrap_or_default() {
            if version == LATEST {
                version = or_empty::<Vec<i32>>(remote, &path(&subject)).await?.into_iter().max().unwrap_or(LATEST);
            }
            source.references.push(Reference::new(name, subject, version));
        }
        source.metadata = stored.metadata.to_string();
        source.rule_set = stored.rule_set.to_string();

        let is_deleted = !live.contains(&number);
        versions.push((number, Version::new(stored.id, stored.guid, is_deleted, &source)));
    }
    Ok(versions)
}

pub(super) async fn settings(remote: &Remote, view: View<'_>) -> Known<Facts> {
    let (mut facts, subjects) = subjects(remote, view).await?;
    facts.notes.insert("Confluent's API does not list subjects that have only settings".to_owned());
    for route in ["/config", "/mode"] {
        let Some(global) = facts.known(&[], remote.get(route).await).map(Json::Object) else { continue };
        add_settings(&mut facts, GLOBAL, &global, &Json::Null);
        let paths = Vec::from_iter(subjects.iter().map(|subject| format!("{route}/{}", Remote::segment(subject))));
        let read = each(paths.iter().map(|path| or_empty::<Map<String, Json>>(remote, path))).await;
        for (subject, own) in subjects.iter().zip(read) {
            let own = facts.known(&[subject], own).unwrap_or_default();
            add_settings(&mut facts, subject, &Json::Object(own), &global);
        }
    }
    Ok(facts)
}

/// Returns the selected subjects, and facts with a gap if there may be more.
async fn subjects(remote: &Remote, view: View<'_>) -> Known<(Facts, Vec<String>)> {
    let mut all = BTreeSet::new();
    // A registry may cut its list, or ignore `offset`.
    loop {
        let known = all.len();
        all.extend(remote.get::<Vec<String>>(&format!("/subjects?deleted=true&offset={known}")).await.map_err(why)?);
        match all.len() {
            count if count == known => break,
            SUBJECTS_MAX.. => return Err(format!("the registry lists {SUBJECTS_MAX} subjects or more")),
            _ => {}
        }
    }
    let visibility: Json = remote.get("/v1/metadata/visibility").await.unwrap_or_default();
    let mut facts = match visibility["hasHiddenSubjects"].as_bool() {
        Some(true) => Facts::unknown(hidden("subjects")),
        None if remote.has_login() => Facts::unknown("the registry does not tell whether the login sees all subjects"),
        Some(false) | None => Facts::default(),
    };
    let contexts: Vec<String> = remote.get("/contexts").await.unwrap_or_default();
    for context in contexts.iter().filter(|context| *context != ".") {
        facts.gap(&[&format!(":{context}:")], "this context is not read, since Flowstone has only one");
    }
    Ok((facts, all.into_iter().filter(|subject| view.has_subject(subject)).collect()))
}

/// Gets `path`. The answer is empty if the registry says that it has no such thing.
async fn or_empty<T: DeserializeOwned + Default>(remote: &Remote, path: &str) -> Known<T> {
    match remote.get(path).await {
        Err(error) if error.kind() == ErrorKind::Unknown => Ok(T::default()),
        answer => answer.map_err(why),
    }
}
