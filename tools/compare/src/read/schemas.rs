//! Reads a cluster's own schema registry, and spells the versions and settings of any registry.

use flowstone_client::schemas::{GetVersion, ListSubjects, SchemaVersion, Schemas, Settings, Source, Subject};
use flowstone_schemas::wire::{SchemaId, parse_guid};
use serde_json::{Value as Json, json};
use siphasher::sip::SipHasher24;

use crate::calls::{Known, each, why};
use crate::facts::{Facts, Value};
use crate::options::View;

/// The item of the registry's global settings.
pub(super) const GLOBAL: &str = "(global)";

/// One version of a subject, without its long texts.
pub(super) struct Version {
    id: i32,
    guid: Option<String>,
    is_deleted: bool,
    /// The name of each part, with a short text that differs if the part does.
    parts: Vec<(&'static str, String)>,
    referenced_subjects: Vec<String>,
}

impl Version {
    /// The text of `source` must be canonical.
    pub(super) fn new(id: i32, guid: Option<String>, is_deleted: bool, source: &Source) -> Self {
        let referenced_subjects = source.references.iter().map(|reference| reference.subject.clone()).collect();
        Self { id, guid, is_deleted, parts: parts(source), referenced_subjects }
    }

    pub(super) fn add_to(self, facts: &mut Facts, subject: &str, number: &str) {
        let links = facts.subjects.entry(subject.to_owned()).or_default();
        links.ids.insert(SchemaId::Id(self.id));
        links.ids.extend(self.guid.as_deref().and_then(parse_guid).map(SchemaId::Guid));
        links.references.extend(self.referenced_subjects);

        facts.set(&[subject], Value::Present);
        facts.text(&[subject, number], format!("id {}{}", self.id, if self.is_deleted { ", deleted" } else { "" }));
        if let Some(guid) = self.guid {
            facts.set(&[subject, number, "guid"], Value::Optional(guid));
        }
        for (name, text) in self.parts {
            facts.text(&[subject, number, name], text);
        }
    }
}

fn parts(source: &Source) -> Vec<(&'static str, String)> {
    let checksum = |text: &str| format!("checksum {:016x}", SipHasher24::new().hash(text.as_bytes()));
    let references: Vec<String> =
        source.references.iter().map(|used| format!("{}={}:{}", used.name, used.subject, used.version)).collect();
    let mut parts = vec![
        ("schema", format!("{} with {}", source.format, checksum(&source.text))),
        ("references", references.join(", ")),
    ];

    for (name, text) in [("metadata", &source.metadata), ("rules", &source.rule_set)] {
        let content = match serde_json::from_str(text) {
            Ok(json) => canonical(&json).unwrap_or_default(),
            Err(_) => text.clone(),
        };
        if !content.is_empty() {
            parts.push((name, checksum(&content)));
        }
    }
    parts
}

/// Prints JSON with sorted keys and without empty fields, which registries add or drop. Returns `None` if it is empty.
fn canonical(json: &Json) -> Option<String> {
    let parts = match json {
        Json::Null => Vec::new(),
        Json::Array(items) => items.iter().map(|item| canonical(item).unwrap_or_default()).collect(),
        Json::Object(fields) => {
            let fields = fields.iter().filter_map(|(key, value)| Some(format!("{key:?}: {}", canonical(value)?)));
            std::collections::BTreeSet::from_iter(fields).into_iter().collect()
        }
        scalar => return Some(scalar.to_string()),
    };
    (!parts.is_empty()).then(|| format!("({})", parts.join(", ")))
}

/// Adds the settings of `item` that differ from the `inherited` ones. Both have the names of Confluent's API. Some
/// registries do not tell an inherited value from one that is set, so only the effect is compared.
pub(super) fn add_settings(facts: &mut Facts, item: &str, own: &Json, inherited: &Json) {
    let defaults = json!({
        "compatibilityLevel": "BACKWARD",
        "compatibilityPolicy": "STRICT",
        "mode": "READWRITE",
        "validateNewSchemas": true,
    });
    for (key, value) in own.as_object().into_iter().flatten() {
        let usual = [&inherited[key], &defaults[key]].into_iter().find(|usual| !usual.is_null());
        // A setting without a default is off until it is set.
        let is_usual = usual.map_or(*value == false, |usual| usual == value);
        if !is_usual && let Some(text) = canonical(value) {
            facts.text(&[item, key], value.as_str().unwrap_or(&text));
        }
    }
}

pub(super) async fn versions(schemas: &Schemas, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    let Some(mut subjects) = subjects(schemas, view).await? else { return Ok(Facts::default()) };
    subjects.retain(|subject| subject.latest.is_some());

    let lists = each(subjects.iter().map(|subject| schemas.versions(&subject.name, true))).await;
    let mut all = Vec::new();
    for (Subject { name, .. }, list) in subjects.iter().zip(lists) {
        for listed in facts.known(&[name], list).unwrap_or_default() {
            all.push((name.as_str(), listed.version));
        }
    }

    let read = each(all.iter().map(|(subject, number)| version(schemas, subject, *number))).await;
    for ((subject, number), version) in all.into_iter().zip(read) {
        if let Some(version) = facts.known(&[subject], version) {
            version.add_to(&mut facts, subject, &number.to_string());
        }
    }
    Ok(facts)
}

async fn version(schemas: &Schemas, subject: &str, number: i32) -> Known<Version> {
    let found = schemas.get_version(GetVersion::new(subject, number).deleted(true)).await.map_err(why)?;
    let SchemaVersion { id, guid, deleted, .. } = found.version;
    Ok(Version::new(id, Some(guid.to_string()), deleted, &found.source))
}

pub(super) async fn settings(schemas: &Schemas, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    let Some(subjects) = subjects(schemas, view).await? else { return Ok(Facts::default()) };
    let global = as_json(&schemas.settings(None).await.map_err(why)?.own);
    add_settings(&mut facts, GLOBAL, &global, &Json::Null);
    for subject in subjects {
        match &subject.settings {
            Some(own) => add_settings(&mut facts, &subject.name, &as_json(own), &global),
            None => facts.gap(&[&subject.name], "the login lacks `describe-configs` on the subject"),
        }
    }
    Ok(facts)
}

fn as_json(settings: &Settings) -> Json {
    json!({
        "compatibilityLevel": settings.compatibility.map(|level| level.as_str()),
        "compatibilityPolicy": settings.policy.map(|policy| policy.as_str()),
        "mode": settings.mode.map(|mode| mode.as_str()),
        "normalize": settings.normalize,
        "validateNewSchemas": settings.validate_new,
    })
}

/// Returns the selected subjects; `None` if the registry was never used. Asking it would create its topic.
async fn subjects(schemas: &Schemas, view: View<'_>) -> Known<Option<Vec<Subject>>> {
    if !schemas.is_in_use().await.map_err(why)? {
        return Ok(None);
    }
    let all = schemas.subjects(ListSubjects::default().deleted(true)).await.map_err(why)?;
    Ok(Some(all.into_iter().filter(|subject| view.has_subject(&subject.name)).collect()))
}
