//! Reads all versions of the other registry.
//!
//! `/schemas` gives a thousand versions in one request. A subject that it lacks is read version by version, because some
//! registries do not have that route, or forbid it.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::text::printable;
use flowstone_client::schemas::{Format, Guid, LATEST, Reference, Source};
use futures::future::join_all;
use serde_json::Value;

use super::report::{Item, Report};
use crate::error::{Error, ErrorKind};
use crate::remote::Remote;

/// Number of requests that are sent to either registry at once.
pub(super) const AT_ONCE: usize = 8;
/// Number of entries that a page is asked to have. Confluent's registry allows no more.
const PAGE: usize = 1000;
/// Maximum number of entries of a list.
const ENTRIES_MAX: usize = 1_000_000;
/// Number of requests in a row that may fail before the whole registry counts as unusable.
const FAILURES_IN_A_ROW_MAX: usize = 3 * AT_ONCE;

/// A subject and the number of a version.
pub(super) type Key = (String, i32);

/// A version at the source.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) key: Key,
    pub(super) id: i32,
    pub(super) guid: Option<Guid>,
    pub(super) source: Source,
    pub(super) deleted: bool,
}

impl Version {
    pub(super) fn references(&self) -> impl Iterator<Item = Key> {
        self.source.references.iter().map(|it| (it.subject.clone(), it.version))
    }

    pub(super) fn first_reference_in(&self, keys: &BTreeSet<Key>) -> Option<Key> {
        self.references().find(|key| keys.contains(key))
    }

    pub(super) fn item(&self, text: String) -> Item {
        Item { version: Some(self.key.1), id: Some(self.id), ..Item::of(Some(&self.key.0), text) }
    }

    /// Converts the JSON of a version, or returns what is wrong with it.
    fn parse(key: Key, json: &Value) -> Result<Self, String> {
        let lacks = |field: &str| format!("the source's answer has no valid `{field}`");
        let format = json["schemaType"].as_str().unwrap_or("AVRO");
        let format = Format::named(format).ok_or_else(|| format!("the format {format} is not supported"))?;
        let mut source = Source::new(format, json["schema"].as_str().ok_or_else(|| lacks("schema"))?);
        for used in json["references"].as_array().into_iter().flatten() {
            let (name, (subject, version)) =
                used["name"].as_str().zip(key_of(used)).ok_or_else(|| lacks("references"))?;
            source.references.push(Reference::new(name, subject, version));
        }
        let text = |field: &str| if json[field].is_null() { String::new() } else { json[field].to_string() };
        (source.metadata, source.rule_set) = (text("metadata"), text("ruleSet"));
        let guid = json["guid"].as_str().map(|text| Guid::parse(text).ok_or_else(|| lacks("guid"))).transpose()?;
        Ok(Self { key, id: number(&json["id"]).ok_or_else(|| lacks("id"))?, guid, source, deleted: false })
    }
}

/// Returns the source's versions, sorted. Adds what cannot be read, or is left out, to the report.
pub(super) async fn read(from: &Remote, report: &mut Report) -> Result<Vec<Version>, Error> {
    let names = paged(from, "/subjects?deleted=true&").await?;
    let names: Option<Vec<&str>> = names.iter().map(Value::as_str).collect();
    let names = names.ok_or_else(|| from.not_a_registry("/subjects", "no list of names"))?;
    let contexts = from.get::<Value>("/contexts").await.unwrap_or_default();
    report.notes.extend(note_of_contexts(&contexts, &names));

    let (mut found, mut unsure) = listed(from).await.unwrap_or_default();
    let covered: BTreeSet<String> = found.keys().map(|(subject, _)| subject.clone()).collect();
    let others = names.iter().filter(|name| !is_in_context(name) && !covered.contains(**name));
    let others: BTreeSet<String> = others.map(|name| (*name).to_owned()).collect();
    let mut keys = Vec::new();
    for (subject, numbers) in numbers(from, &others, "?deleted=true", report).await? {
        keys.extend(numbers.into_iter().map(|number| (subject.clone(), number)));
        unsure.insert(subject);
    }
    let path =
        |(subject, number): &Key| format!("/subjects/{}/versions/{number}?deleted=true", Remote::segment(subject));
    let answers = get_all(from, keys.iter().map(path).collect()).await?;
    for (key, answer) in keys.into_iter().zip(answers) {
        match answer {
            Ok(json) => drop(found.insert(key, json)),
            Err(error) => report.failures.push(failure(&key, error.to_string())),
        }
    }

    let live = numbers(from, &unsure, "", report).await?;
    let latest: BTreeMap<String, i32> = found.keys().cloned().collect();
    let mut versions = Vec::new();
    for (key, json) in found {
        let deleted = match live.get(&key.0) {
            Some(live) => !live.contains(&key.1),
            // The report has the reason.
            None if unsure.contains(&key.0) => continue,
            None => false,
        };
        match Version::parse(key.clone(), &json) {
            Ok(version) => versions.push(Version { deleted, ..version }),
            Err(why) => report.failures.push(failure(&key, why)),
        }
    }
    for used in versions.iter_mut().flat_map(|it| &mut it.source.references).filter(|it| it.version == LATEST) {
        used.version = latest.get(&used.subject).copied().unwrap_or(LATEST);
    }
    Ok(versions)
}

/// Returns the highest id that the source has given out, if it tells that. `known` is one of its ids.
pub(super) async fn highest_id(from: &Remote, known: i32) -> Option<i32> {
    number(&from.get::<Value>(&format!("/schemas/ids/{known}?fetchMaxId=true")).await.ok()?["maxId"])
}

/// Returns whether the source is known to be the registry of the Flowstone cluster with the id `cluster`.
pub(super) async fn is_of_cluster(from: &Remote, cluster: &str) -> bool {
    let names_it = |json: Value| json["scope"]["clusters"]["kafka-cluster"].as_str() == Some(cluster);
    // Confluent's registry names the cluster too if it keeps its topic there. But it tells the commit of its build.
    from.get::<Value>("/v1/metadata/id").await.is_ok_and(names_it)
        && from.get::<Value>("/v1/metadata/version").await.is_ok_and(|json| json["commitId"] == "")
}

/// Gets all paths, and returns the answers in their order.
///
/// # Errors
/// If many requests in a row get no usable answer.
pub(super) async fn get_all(from: &Remote, paths: Vec<String>) -> Result<Vec<Result<Value, Error>>, Error> {
    let (mut answers, mut failures) = (Vec::new(), 0);
    for paths in paths.chunks(AT_ONCE) {
        let asked: Vec<_> = paths.iter().map(|path| from.get::<Value>(path)).collect();
        for answer in join_all(asked).await {
            match &answer {
                Err(error) if error.kind() == ErrorKind::Unreachable && failures == FAILURES_IN_A_ROW_MAX => {
                    return Err(error.clone());
                }
                Err(error) if error.kind() == ErrorKind::Unreachable => failures += 1,
                _ => failures = 0,
            }
            answers.push(answer);
        }
    }
    Ok(answers)
}

/// Returns the versions in `/schemas`, and the subjects that may have deleted ones.
///
/// Karapace reads `deleted` the other way round here. So only the difference between the two lists is used.
async fn listed(from: &Remote) -> Option<(BTreeMap<Key, Value>, BTreeSet<String>)> {
    let by_key = |list: Vec<Value>| -> Option<BTreeMap<Key, Value>> {
        list.into_iter().map(|json| Some((key_of(&json)?, json))).collect()
    };
    let mut found = by_key(paged(from, "/schemas?deleted=true&").await.ok()?)?;
    let mut others = by_key(paged(from, "/schemas?").await.ok()?)?;
    let once = found.keys().chain(others.keys()).filter(|key| found.contains_key(key) != others.contains_key(key));
    let unsure = once.map(|(subject, _)| subject.clone()).filter(|subject| !is_in_context(subject)).collect();
    found.append(&mut others);
    found.retain(|(subject, _), _| !is_in_context(subject));
    Some((found, unsure))
}

/// Returns the numbers of each subject's versions. Leaves out, and reports, the subjects that cannot be read.
async fn numbers(
    from: &Remote,
    subjects: &BTreeSet<String>,
    query: &str,
    report: &mut Report,
) -> Result<BTreeMap<String, BTreeSet<i32>>, Error> {
    let paths = subjects.iter().map(|subject| format!("/subjects/{}/versions{query}", Remote::segment(subject)));
    let paths: Vec<String> = paths.collect();
    let (answers, mut all) = (get_all(from, paths).await?, BTreeMap::new());
    for (subject, answer) in subjects.iter().zip(answers) {
        let numbers: Result<BTreeSet<i32>, String> = match answer {
            Ok(json) => json
                .as_array()
                .and_then(|list| list.iter().map(number).collect())
                .ok_or_else(|| "the source's answer is no list of versions".to_owned()),
            Err(error) if error.kind() == ErrorKind::Unknown => Ok(BTreeSet::new()),
            Err(error) => Err(error.to_string()),
        };
        match numbers {
            Ok(numbers) => drop(all.insert(subject.clone(), numbers)),
            Err(why) => report.failures.push(Item::of(Some(subject), why)),
        }
    }
    Ok(all)
}

/// Reads a whole list. `path` ends with `?` or `&`.
///
/// Each page repeats the last entry of the previous one. That shows where to go on, even if the list has changed or the
/// registry ignores `offset`.
async fn paged(from: &Remote, path: &str) -> Result<Vec<Value>, Error> {
    let mut all: Vec<Value> = Vec::new();
    loop {
        let path = format!("{path}offset={}&limit={PAGE}", all.len().saturating_sub(1));
        let Value::Array(page) = from.get::<Value>(&path).await? else {
            return Err(from.not_a_registry(&path, "no list"));
        };
        let seen = match all.last() {
            None => Some(0),
            Some(last) => page.iter().position(|entry| entry == last).map(|at| at + 1),
        };
        let Some(seen) = seen else {
            let what = format!("the registry {from} has changed while it was listed; try again");
            return Err(Error::new(ErrorKind::Unreachable, what));
        };
        let is_last = page.len() == seen || page.len() > PAGE;
        all.extend(page.into_iter().skip(seen));
        if is_last {
            return Ok(all);
        }
        if all.len() > ENTRIES_MAX {
            return Err(from.not_a_registry(&path, format_args!("more than {ENTRIES_MAX} entries")));
        }
    }
}

fn note_of_contexts(contexts: &Value, subjects: &[&str]) -> Option<String> {
    let listed = contexts.as_array().into_iter().flatten().filter_map(Value::as_str);
    let named = subjects.iter().filter(|name| is_in_context(name)).filter_map(|name| name.split(':').nth(1));
    let all: BTreeSet<&str> = listed.chain(named).filter(|name| *name != ".").collect();
    let names = printable(&Vec::from_iter(all).join(", "));
    (!names.is_empty()).then(|| format!("these contexts are left out, because the registry has only one: {names}"))
}

/// Returns whether the name has Confluent's form `:.CONTEXT:SUBJECT`.
fn is_in_context(subject: &str) -> bool {
    subject.starts_with(":.")
}

fn key_of(json: &Value) -> Option<Key> {
    let subject = json["subject"].as_str()?;
    Some((subject.strip_prefix(":.:").unwrap_or(subject).to_owned(), number(&json["version"])?))
}

fn number(json: &Value) -> Option<i32> {
    json.as_i64()?.try_into().ok()
}

fn failure((subject, version): &Key, why: String) -> Item {
    Item { version: Some(*version), ..Item::of(Some(subject), why) }
}
