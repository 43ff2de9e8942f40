//! What was read of one cluster, and what could not be read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use flowstone_inventory::Kind;
use flowstone_registry::SchemaId;

/// The name of a thing, from the whole to the part, such as group, topic and partition.
pub(crate) type Item = Vec<String>;

/// The facts of every kind.
pub(crate) struct State(pub(crate) BTreeMap<Kind, Facts>);

impl State {
    pub(crate) fn set(&mut self, kind: Kind, facts: Facts) {
        self.0.insert(kind, facts);
    }

    pub(crate) fn of_mut(&mut self, kind: Kind) -> &mut Facts {
        self.0.entry(kind).or_default()
    }
}

impl std::ops::Index<Kind> for State {
    type Output = Facts;

    fn index(&self, kind: Kind) -> &Facts {
        &self.0[&kind]
    }
}

/// One cluster's state of one kind. An item that has no value, and lies in no gap, does not exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) values: BTreeMap<Item, Value>,
    /// The items at and below which something may be missing, each with the reason. The empty item covers all.
    pub(crate) gaps: BTreeMap<Item, String>,
    pub(crate) notes: BTreeSet<String>,
    pub(crate) absent: Option<Absent>,
    /// For the schemas only: what leads to each subject, and where it leads.
    pub(crate) subjects: BTreeMap<String, Subject>,
}

/// All versions of one subject together.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subject {
    /// The ids and GUIDs by which records name its schemas.
    pub(crate) ids: BTreeSet<SchemaId>,
    /// The subjects that its schemas refer to.
    pub(crate) references: BTreeSet<String>,
}

/// Why a side has no facts of a kind at all.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Absent {
    /// The kind has no meaning there, for this reason.
    Kind(&'static str),
    /// It is Kafka, and no registry was named.
    Registry,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Present,
    Text(String),
    /// A text that counts only if the other side has the item too, such as a default that an older release lacks.
    Optional(String),
    /// The mark of a password.
    Password(u32),
    /// A group's offset, with the text that was committed beside it.
    Offset(i64, String),
    Log(Log),
    Jobs(Jobs),
    /// The mark of each erased key, with the offset below which it is erased.
    Erased(BTreeSet<(u32, i64)>),
}

/// The bounds of a partition: `start <= stable <= end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) start: i64,
    /// The last stable offset.
    pub(crate) stable: i64,
    /// The high watermark.
    pub(crate) end: i64,
    /// `None` if the topic's settings are unknown.
    pub(crate) is_compacted: Option<bool>,
}

/// A queue's progress in one partition. The offsets from `start` to `next` that are not `open` are finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Jobs {
    pub(crate) start: i64,
    pub(crate) next: i64,
    pub(crate) open: BTreeMap<i64, Job>,
    /// The jobs whose dead letters were retried, as the brokers encode them.
    pub(crate) returned: Vec<u64>,
    /// Whether `next` is the lowest unfinished offset, and nothing is known about later jobs.
    pub(crate) is_rough: bool,
}

/// An unfinished job. The default is a job that was never tried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Job {
    /// Number of deliveries that have ended.
    pub(crate) attempts: u32,
    pub(crate) is_dying: bool,
    /// End of a delay after an attempt, unless it is over.
    pub(crate) waits_until_ms: Option<i64>,
}

impl Facts {
    pub(crate) fn unknown(why: impl Display) -> Self {
        Self::missing(Some(&why.to_string()))
    }

    /// Returns facts without values. If there is a reason, any item may be missing.
    pub(crate) fn missing(why: Option<&String>) -> Self {
        Self { gaps: why.map(|why| (Item::new(), why.clone())).into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn absent(absent: Absent) -> Self {
        Self { absent: Some(absent), ..Self::default() }
    }

    pub(crate) fn set(&mut self, item: &[&str], value: Value) {
        self.values.insert(owned(item), value);
    }

    pub(crate) fn text(&mut self, item: &[&str], text: impl Display) {
        self.set(item, Value::Text(text.to_string()));
    }

    pub(crate) fn setting(&mut self, item: &[&str], text: &str, is_default: bool) {
        self.set(item, if is_default { Value::Optional(text.to_owned()) } else { Value::Text(text.to_owned()) });
    }

    pub(crate) fn gap(&mut self, item: &[&str], why: impl Display) {
        self.gaps.entry(owned(item)).or_insert_with(|| why.to_string());
    }

    /// Returns what was read of `item`, or makes a gap of the failure.
    pub(crate) fn known<T>(&mut self, item: &[&str], read: Result<T, impl Display>) -> Option<T> {
        read.map_err(|why| self.gap(item, why)).ok()
    }

    /// Returns whether it is known that there is no item at all.
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.gaps.is_empty()
    }

    /// Returns whether `item` is known not to exist.
    pub(crate) fn lacks(&self, item: &[String]) -> bool {
        !self.values.contains_key(item) && (0..=item.len()).all(|parts| !self.gaps.contains_key(&item[..parts]))
    }
}

fn owned(item: &[&str]) -> Item {
    item.iter().map(|part| (*part).to_owned()).collect()
}
