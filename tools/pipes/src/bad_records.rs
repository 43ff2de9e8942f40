//! What a pipe does with a record that its destination cannot take.

use flowstone_basics::text::printable;
use flowstone_client::{NewTopic, RecordRef};
use flowstone_erasure::{Eraser, Key, Request};

use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// Number of bad records of a runner that its terminal names. After that it names every power of ten.
const NAMED_MAX: u64 = 10;
const REASON_CHARS_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBad {
    Stop,
    Keep,
}

/// Returns the topic for the dead letters of the pipe `name`.
pub(crate) fn topic(name: &str) -> String {
    format!("{name}.rejected")
}

/// Returns that topic as it is created.
pub(crate) fn definition(name: &str) -> NewTopic {
    NewTopic::new(topic(name)).partitions(1).config("cleanup.policy", "delete")
}

/// Returns the reason in a form that any terminal, header and column takes.
pub(crate) fn tidy(reason: &str) -> String {
    printable(&String::from_iter(reason.chars().take(REASON_CHARS_MAX)))
}

pub(crate) fn place(record: RecordRef<'_>) -> String {
    format!("the record at offset {} of partition {} of {}", record.offset(), record.partition(), record.topic())
}

/// Returns the error with which a pipe stops at `record`.
pub(crate) fn stop_at(record: RecordRef<'_>, reason: &str) -> Error {
    let (place, reason) = (place(record), tidy(reason));
    Error::stop(format!("{place} is bad: {reason}; remove the cause, or set it aside with `bad_records = \"keep\"`"))
}

/// Counts a record that is now stored in `store`.
pub(crate) fn count(pipe: &Pipe, record: RecordRef<'_>, reason: &str, store: &str) {
    let mut count = 0;
    pipe.update(|status| {
        status.bad_records += 1;
        count = status.bad_records;
    });
    if count <= NAMED_MAX || count == 10_u64.pow(count.ilog10()) {
        pipe.warn(&format!("{} is kept in {store} ({count} so far): {}", place(record), tidy(reason)));
    }
}

/// Repeats an erasure in the pipe's dead letters, if it has ever had any.
pub(crate) async fn erase(pipe: &Pipe, key: &[u8]) -> Result<()> {
    let topic = topic(&pipe.name);
    if !pipe.client.admin().list_topics().await?.iter().any(|found| found.name == topic) {
        return Ok(());
    }
    let report = Eraser::open(&pipe.client, Request::new([&topic], [Key::bytes(key)])).await?.erase().await;
    match report.topics.into_iter().find_map(|topic| topic.error) {
        None => Ok(()),
        Some(error) if error.is_retriable() => Err(error.into()),
        Some(error) => Err(Error::stop(format!("an erased key cannot be erased from {topic} too: {error}"))),
    }
}
