//! The result of a search or an erasure.

use flowstone_client::Error;
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::key::Key;

/// What [`Eraser::find`](crate::Eraser::find) has found, or [`Eraser::erase`](crate::Eraser::erase) has erased.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The report in one word.
    pub result: Outcome,
    /// Whether any key had a record.
    pub had_records: bool,
    /// Whether this was only a search.
    pub dry_run: bool,
    /// The topics. A dead-letter topic follows the topics of its queues.
    pub topics: Vec<TopicReport>,
    /// The keys of which no record was found.
    pub not_found: Vec<Key>,
    /// Sentences that say why a key may have records that were not found.
    pub doubts: Vec<String>,
    /// Other sentences that the caller should see.
    pub warnings: Vec<String>,
}

/// A [`Report`] in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// The search has found records, and they can be erased.
    Found,
    /// Records were found, and the brokers are removing them.
    Erasing,
    /// No topic has a record of any key.
    NotFound,
    /// A topic has an [`error`](TopicReport::error).
    Incomplete,
}

/// One topic of a [`Report`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct TopicReport {
    /// Name of the topic, or a pattern that matches none.
    pub topic: String,
    /// The topics whose dead letters it has.
    pub dead_letters_of: Vec<String>,
    /// The records, by partition and stored key.
    pub found: Vec<Found>,
    /// Why the topic keeps records of the keys, or may keep some.
    #[serde(serialize_with = "code_and_message")]
    pub error: Option<Error>,
}

/// The records of one stored key in one partition.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Found {
    /// The key, as the request names it.
    pub key: Key,
    /// Its bytes in these records.
    pub stored: Key,
    /// How the bytes were read: `as given`, `binary`, `respelled`, or `schema` with an id.
    pub form: String,
    /// The partition.
    pub partition: i32,
    /// Number of records, with tombstones and aborted ones.
    pub records: u64,
}

impl TopicReport {
    /// Returns the number of records that were found.
    pub fn records(&self) -> u64 {
        self.found.iter().map(|found| found.records).sum()
    }
}

pub(crate) fn code_and_message<S: Serializer>(error: &Option<Error>, to: S) -> Result<S::Ok, S::Error> {
    error.as_ref().map(|error| json!({"code": error.code().to_string(), "message": error.message()})).serialize(to)
}
