//! Reads a cluster's own schema registry, and spells the versions and settings of any registry.

use flowstone_client::schemas::{GetVersion, ListSubjects, SchemaVersion, Schemas, Settings, Source, Subject};
use serde_json::{Value as Json, json};
use siphasher::sip::SipHasher24;

use crate::calls::{Known, each, why};
use crate::facts::{Facts, Value};
use crate::options::View;

/// The item of the registry's global settings.
pub(super) const GLOBAL: &str = "(global)";

/// One version of a subject, without its long texts.
pub(super) struct Version {
    pub(super) id: i32,
    pub(super) guid: Option<String>,
    pub(super) is_deleted: bool,
    pub(super) parts: Vec<(&'static str, String)>,
}

impl Version {
    pub(super) fn add_to(self, facts: &mut Facts, subject: &str, number: &str) {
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

/// Returns the named parts of a schema whose text is canonical.
pub(super) fn parts(source: &Source) -> Vec<(&'static str, String)> {
    let checksum = |text: &str| format!("checksum {:016x}", SipHasher24::new().hash(text.as_bytes()));
    let mut parts = vec![("schema", format!("{} with {}", source.format, checksum(&source.text)))];
    let references = source.references.iter().map(|it| format!("{}={}:{}", it.name, it.subject, it.version));
    parts.push(("references", Vec::from_iter(references).join(", ")));
    for (name, text) in [("metadata", &source.metadata), ("rules", &source.rule_set)] {
        let content = serde_json::from_str(text).map_or_else(|_| Some(text.clone()), |json| canonical(&json));
        parts.extend(content.filter(|it| !it.is_empty()).map(|content| (name, checksum(&content))));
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
    let defaults = json!({"compatibilityLevel": "BACKWARD", "mode": "READWRITE", "compatibilityPolicy": "STRICT", "validateNewSchemas": true});
    for (key, value) in own.as_object().into_iter().flatten() {
        let usual = [&inherited[key], &defaults[key]].into_iter().find(|usual| !usual.is_null());
        if let Some(text) = canonical(value).filter(|_| usual.map_or(*value != false, |usual| usual != value)) {
            facts.text(&[item, key], value.as_str().unwrap_or(&text));
        }
    }
}

pub(super) async fn versions(schemas: &Schemas, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    let Some(mut subjects) = subjects(schemas, view).await? else { return Ok(Facts::default()) };
    subjects.retain(|subject| subject.latest.is_some());
    let (lists, mut all) = (each(subjects.iter().map(|it| schemas.versions(&it.name, true))).await, Vec::new());
    for (Subject { name, .. }, list) in subjects.iter().zip(lists) {
        all.extend(facts.known(&[name], list).into_iter().flatten().map(|it| (name.as_str(), it.version)));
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
    Ok(Version { id, guid: Some(guid.to_string()), is_deleted: deleted, parts: parts(&found.source) })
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
        "compatibilityLevel": settings.compatibility.map(|it| it.as_str()),
        "compatibilityPolicy": settings.policy.map(|it| it.as_str()),
        "mode": settings.mode.map(|it| it.as_str()),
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
