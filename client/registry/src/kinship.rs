//! Judges whether a schema can be that of a topic's records.
//!
//! A record names its schema only by a number. If its producer uses another registry, that number means another schema
//! here, which may decode the bytes without an error, and wrongly. The only sign is that it belongs to another topic.

use flowstone_schemas::wire::Payload;
use flowstone_schemas::{Newer, Schema};

/// How a schema relates to the subject of a topic's keys or values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kinship {
    /// It is the topic's, or could be.
    Own,
    /// The registry does not tell, as when the topic has no subject.
    Unknown,
    /// It belongs only to other topics. This is one of their subjects.
    Foreign(String),
    /// The topic is a mirror without its source's schemas, so its ids are not known to be this registry's.
    Mirrored,
}

/// Judges `schema`, which the `subjects` have. `own` is the subject of `topic`, with its newest schema. It needs a stack
/// of [`STACK_BYTES`](flowstone_schemas::limits::STACK_BYTES).
pub(crate) fn judge(schema: &Schema, subjects: &[String], topic: &str, (own, newest): (&str, &Schema)) -> Kinship {
    // A zero stands for the first message of a Protobuf file.
    let type_name = schema.record_name(Payload::new(&[0])).ok().flatten();
    // Serializers name a subject `TOPIC-key`, `TOPIC-value`, `TOPIC-TYPE`, or `TYPE` for all topics.
    let is_of_other = |subject: &String| {
        let of_type = type_name.as_ref().and_then(|name| subject.strip_suffix(name.as_str())?.strip_suffix('-'));
        match of_type {
            Some(owner) => owner != topic,
            None => subject != own && (subject.ends_with("-key") || subject.ends_with("-value")),
        }
    };
    let Some(other) = subjects.first() else { return Kinship::Unknown };
    // A copy from a topic of the same type names that topic's version.
    let is_version = || {
        newest.cannot_read_leniently(schema, Newer::Reader).is_empty()
            || schema.cannot_read_leniently(newest, Newer::Reader).is_empty()
    };
    if subjects.iter().all(is_of_other) && !is_version() { Kinship::Foreign(other.clone()) } else { Kinship::Own }
}
