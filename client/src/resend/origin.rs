//! Reads from the headers of a dead letter where it came from.

use std::collections::BTreeSet;

use super::{counted, invalid};
use crate::consumer::ConsumerRecord;
use crate::error::Result;

/// The headers with the original topic and partition, and the form of the partition's number.
const HEADERS: [(&str, &str, Number); 5] = [
    // Spring for Apache Kafka: dead-letter topics, and retry topics.
    ("kafka_dlt-original-topic", "kafka_dlt-original-partition", Number::BigEndian),
    ("kafka_original-topic", "kafka_original-partition", Number::BigEndian),
    // Spring Cloud Stream.
    ("x-original-topic", "x-original-partition", Number::BigEndian),
    ("__connect.errors.topic", "__connect.errors.partition", Number::Decimal),
    // Queues, and the share groups of Kafka.
    ("__dlq.errors.topic", "__dlq.errors.partition", Number::Decimal),
];
/// Number of topics that an error names.
const NAMED_MAX: usize = 5;
const TOPIC_BYTES_MAX: usize = 249;

#[derive(Clone, Copy)]
enum Number {
    BigEndian,
    Decimal,
}

/// Returns the topic that a header of a dead letter names as its record's own; `None` for any other header.
pub fn original_topic<'a>((name, value): (&[u8], Option<&'a [u8]>)) -> Option<&'a str> {
    // The dead letters of stream apps may hold a step's result, so they are not sent back.
    let names_topic = name == b"flowstone.topic" || HEADERS.iter().any(|(topic, ..)| name == topic.as_bytes());
    if names_topic { std::str::from_utf8(value?).ok().filter(|name| is_topic(name)) } else { None }
}

/// Returns the original topic of a record, and its partition there if that is given too. A record that has failed in
/// several topics has the headers several times, and the first are the original ones.
pub(super) fn of(record: &ConsumerRecord) -> Option<(&str, Option<i32>)> {
    let header = |name: &str| record.headers.iter().find(|(key, _)| key == name.as_bytes())?.1.as_deref();
    HEADERS.iter().find_map(|(topic, partition, form)| {
        let topic = std::str::from_utf8(header(topic)?).ok().filter(|name| is_topic(name))?;
        let partition = header(partition).and_then(|bytes| match form {
            Number::BigEndian => bytes.try_into().ok().map(i32::from_be_bytes),
            Number::Decimal => std::str::from_utf8(bytes).ok()?.parse().ok(),
        });
        Some((topic, partition))
    })
}

/// Returns the original topic of all `records`, or fails if they do not name the same one.
pub(super) fn common_topic(records: &[ConsumerRecord]) -> Result<String> {
    let topics: Vec<&str> = records.iter().filter_map(|record| Some(of(record)?.0)).collect();
    if topics.len() < records.len() {
        let unnamed = counted(records.len() - topics.len(), "record");
        return Err(invalid(format!("no original topic is in the headers of {unnamed}; name the target")));
    }
    match &Vec::from_iter(BTreeSet::from_iter(topics))[..] {
        [topic] => Ok((*topic).to_owned()),
        topics => Err(invalid(format!(
            "the records come from {} topics, such as {}; filter by the header that names the topic, or name the target",
            topics.len(),
            topics[..topics.len().min(NAMED_MAX)].join(", ")
        ))),
    }
}

fn is_topic(name: &str) -> bool {
    (1..=TOPIC_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it))
}
