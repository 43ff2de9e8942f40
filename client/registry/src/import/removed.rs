//! Finds the destination's versions that the source may have deleted permanently since an earlier import.
//!
//! A registry does not store where a version came from, and a source hides what its user may not read. So a version is
//! deleted only if this importer has seen it at the source, and the source still shows its subject. Others are reported.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::shell;
use flowstone_client::schemas::{SchemaVersion, Subject};

use super::report::{Item, Report};
use super::source::{Key, Version};

/// Returns the versions to delete, and adds the doubtful ones to the report, which has the failures to read the source.
///
/// `subjects` are all of the destination's, and `present` its versions of the `listed` ones. `id_max` is the highest id
/// that the source has given out, if it tells.
pub(super) fn find(
    listed: &[Version],
    (subjects, present): (&[Subject], &BTreeMap<Key, SchemaVersion>),
    imported: &BTreeSet<(Key, i32)>,
    id_max: Option<i32>,
    report: &mut Report,
) -> Vec<SchemaVersion> {
    let unread: BTreeSet<String> = report.failures.iter().filter_map(|it| it.subject.clone()).collect();
    let keys: BTreeSet<&Key> = listed.iter().map(|it| &it.key).collect();
    // The latest version of each subject at the source; 0 if all are deleted.
    let mut latest: BTreeMap<&str, i32> = BTreeMap::new();
    for Version { key: (subject, number), deleted, .. } in listed {
        let latest = latest.entry(subject.as_str()).or_default();
        *latest = (*latest).max(if *deleted { 0 } else { *number });
    }
    let is_open = |here: &SchemaVersion| !here.deleted && !unread.contains(&here.subject);
    let is_own = |here: &SchemaVersion| id_max.is_some_and(|id_max| here.id > id_max);

    let mut removed = Vec::new();
    for (key, here) in present.iter().filter(|(key, here)| is_open(here) && !keys.contains(key)) {
        let (subject, number) = key;
        let item = |text: String| Item { version: Some(*number), id: Some(here.id), ..Item::of(Some(subject), text) };
        let remedy = || delete(subject, &format!(" --version {number}"));
        if imported.contains(&(key.clone(), here.id)) {
            removed.push(here.clone());
        } else if is_own(here) {
            report.notes.push(item("the source has not given out this id, so it stays".to_owned()).to_string());
        } else if latest.get(subject.as_str()).is_some_and(|latest| number > latest) {
            let text = format!("the source does not have it, so the latest versions differ; {}", remedy());
            report.failures.push(item(text));
        } else {
            report.warnings.push(item(format!("the source does not have it; {}", remedy())).to_string());
        }
    }
    for here in subjects.iter().filter_map(|it| it.latest.as_ref()) {
        if is_open(here) && !is_own(here) && !latest.contains_key(here.subject.as_str()) {
            let remedy = delete(&here.subject, "");
            let text = format!("the source does not have this subject, or hides it from its user; {remedy}");
            report.warnings.push(Item::of(Some(&here.subject), text).to_string());
        }
    }
    removed
}

/// Returns the advice to delete a subject, with a command that a shell can take.
fn delete(subject: &str, flags: &str) -> String {
    let name = shell::quoted(subject);
    let arguments = if subject.starts_with('-') { format!("{flags} -- {name}") } else { format!(" {name}{flags}") };
    format!("if it was removed there, run `flowstone schema delete{arguments}` here, in the mode READWRITE")
}
