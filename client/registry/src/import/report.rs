//! What an import has done, or would do.

use std::fmt;

use flowstone_basics::text::printable;
use serde::Serialize;

/// The result of an import. Its texts are for people.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// Number of the source's subjects that were read.
    pub subjects: usize,
    /// Number of their versions, deleted ones too.
    pub versions: usize,
    /// Number of the versions that the destination had already.
    pub unchanged: usize,
    /// The changes of versions and settings.
    pub changes: Vec<Item>,
    /// The versions whose id, GUID or number belongs to another schema at the destination.
    pub conflicts: Vec<Item>,
    /// The subjects and versions that cannot be read or stored for another reason, and the versions that follow the
    /// source's latest one at the destination.
    pub failures: Vec<Item>,
    /// The settings that cannot be read or stored.
    pub settings_failures: Vec<Item>,
    /// What may be wrong, although no schema is missing, such as a subject that only the destination has.
    pub warnings: Vec<String>,
    /// Whether the source is known to have subjects that its user may not see. One of the `warnings` says so.
    pub has_hidden: bool,
    /// What is left out on purpose, such as contexts.
    pub notes: Vec<String>,
    /// Those of the `notes` that name something of the source which is not imported.
    #[serde(skip)]
    pub left_out: Vec<String>,
}

/// A change or a problem, and what it concerns. Its `Display` has no control characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Item {
    /// The subject; `None` for the global settings.
    pub subject: Option<String>,
    /// The version; `None` for a whole subject.
    pub version: Option<i32>,
    /// The schema's id at the source, if it is known.
    pub id: Option<i32>,
    /// The change, or the reason of the problem.
    pub text: String,
}

impl Report {
    /// Returns the conflicts and all failures.
    pub fn problems(&self) -> impl Iterator<Item = &Item> {
        self.conflicts.iter().chain(&self.failures).chain(&self.settings_failures)
    }

    /// Returns whether the destination has, or would get, every version that the source lists.
    pub fn has_all_schemas(&self) -> bool {
        self.conflicts.is_empty() && self.failures.is_empty()
    }
}

impl Item {
    pub(super) fn of(subject: Option<&str>, text: String) -> Self {
        Self { subject: subject.map(str::to_owned), version: None, id: None, text }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject.as_deref().unwrap_or("global settings");
        let version = self.version.map(|version| format!(" version {version}")).unwrap_or_default();
        let id = self.id.map(|id| format!(" (id {id})")).unwrap_or_default();
        f.write_str(&printable(&format!("{subject}{version}{id}: {}", self.text)))
    }
}
