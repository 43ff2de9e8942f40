//! Replaces the ids of topics in log messages by the topics' names. The storage and replication crates know only the
//! ids, but operators know the names. The ids are replaced in each line when it is written.
//!
//! The examples show parts of a log line before and after the replacement, for partition 3 of the topic `orders`. A
//! file path stays unchanged, so that operators can still use it.
//!
//! ```text
//!   tp=0198c1f4-...-3b/3              -> tp=orders-3
//!   path=/data/topics/0198c1f4-...-3b/3/00.log   -> the same, and at the end of the line: of=orders-3
//! ```

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::Duration;

use flowstone_coordination::metadata::table::{METADATA_TOPIC, METADATA_TOPIC_ID};
use flowstone_protocol::TopicId;
use parking_lot::RwLock;
use tracing_subscriber::fmt::MakeWriter;

use crate::log_output::LogOutput;

/// Maximum number of topics whose names are stored. Names of deleted topics are included, because later messages may
/// still mention them. If there are more topics, the oldest names are removed.
const NAMES_MAX: usize = 100_000;
/// Length of a topic id in its text form.
const ID_BYTES: usize = 36;
/// Maximum time that the end of the process waits for unwritten log messages.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The thread that writes to stderr, from the first message on; `None` if it could not be started.
static OUTPUT: OnceLock<Option<LogOutput>> = OnceLock::new();

/// Topic names by topic id, for showing names in log messages. Global, because the whole process writes its log
/// messages to one place. Locked only for a lookup or a change.
static NAMES: RwLock<Option<Names>> = RwLock::new(None);

#[derive(Debug, Default)]
struct Names {
    by_id: HashMap<TopicId, String>,
    /// Topic ids in the order in which their names were added.
    order: VecDeque<TopicId>,
}

/// Stores the name of a topic. Later log messages contain this name instead of the topic's id.
pub(crate) fn learn(topic: TopicId, name: &str) {
    if NAMES.read().as_ref().is_some_and(|names| names.by_id.get(&topic).is_some_and(|known| known == name)) {
        return;
    }
    let mut names = NAMES.write();
    let names = names.get_or_insert_default();
    if names.by_id.insert(topic, name.to_owned()).is_none() {
        names.order.push_back(topic);
    }
    if names.order.len() > NAMES_MAX
        && let Some(oldest) = names.order.pop_front()
    {
        names.by_id.remove(&oldest);
    }
}

fn name_of(topic: TopicId) -> Option<String> {
    if topic == METADATA_TOPIC_ID {
        return Some(METADATA_TOPIC.to_owned());
    }
    NAMES.read().as_ref()?.by_id.get(&topic).cloned()
}

/// Replaces the ids of topics in a log line by names. Ids in file paths stay, so that operators can use the paths; the
/// names of these topics are added at the end of the line.
fn named(line: &str) -> Cow<'_, str> {
    let (mut text, mut copied) = (String::new(), 0);
    // Partitions that the line mentions only in a path.
    let mut of: Vec<String> = Vec::new();
    let mut at = 0;
    while let Some((start, topic)) = next_id(line, at) {
        at = start + ID_BYTES;
        let Some(mut name) = name_of(topic) else { continue };
        // The partition's number follows the topic id: after a slash, or after a hyphen in the name of a directory that
        // was set aside.
        let rest = &line[at..];
        let digits = rest.strip_prefix(['/', '-']).unwrap_or_default();
        let digits = &digits[..digits.bytes().take_while(u8::is_ascii_digit).count()];
        if !digits.is_empty() {
            name = format!("{name}-{digits}");
        }
        if line[..start].ends_with('/') {
            if !of.contains(&name) {
                of.push(name);
            }
            continue;
        }
        text.push_str(&line[copied..start]);
        text.push_str(&name);
        copied = at + if digits.is_empty() { 0 } else { 1 + digits.len() };
        at = copied;
    }
    if copied == 0 && of.is_empty() {
        return Cow::Borrowed(line);
    }
    text.push_str(&line[copied..]);
    of.retain(|name| !text.contains(name.as_str()));
    if !of.is_empty() {
        let of = of.join(",");
        if text.ends_with("}\n") {
            text.truncate(text.len() - 2);
            text.push_str(&format!(",\"of\":\"{of}\"}}\n"));
        } else {
            text.truncate(text.trim_end_matches('\n').len());
            text.push_str(&format!(" of={of}\n"));
        }
    }
    Cow::Owned(text)
}

/// Returns the first topic id in `line` at or after position `from`, and the id's position.
fn next_id(line: &str, from: usize) -> Option<(usize, TopicId)> {
    let bytes = line.as_bytes();
    let mut at = from;
    while at + ID_BYTES <= bytes.len() {
        let candidate = &bytes[at..at + ID_BYTES];
        let is_id = candidate.iter().enumerate().all(|(index, byte)| match index {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        });
        if is_id && let Ok(id) = uuid::Uuid::try_parse_ascii(candidate) {
            return Some((at, TopicId::new(id.as_u128())));
        }
        at += 1;
    }
    None
}

/// Writes log messages to stderr, with topic names instead of ids.
#[derive(Clone, Copy, Debug)]
pub struct NamedStderr;

impl MakeWriter<'_> for NamedStderr {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }
}

impl Write for NamedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = std::str::from_utf8(line).map(named);
        let bytes = text.as_ref().map_or(line, |text| text.as_bytes());
        match OUTPUT.get_or_init(|| LogOutput::start(io::stderr()).ok()) {
            Some(output) => output.write(bytes),
            None => io::stderr().write_all(bytes)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(Some(output)) = OUTPUT.get() {
            output.flush(FLUSH_MAX);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicPartition};

    use super::*;

    #[test]
    fn log_lines_name_topics() {
        let topic = TopicId::new(0x0198_c1f4_0000_7000_8000_0000_0000_003b);
        let tp = TopicPartition { topic, partition: PartitionId::new(13) };
        assert_eq!(named(&format!("tp={tp}\n")), format!("tp={tp}\n"), "it is not known yet");
        learn(topic, "orders");
        let unknown = TopicId::new(u128::MAX);
        let rows = [
            (format!("INFO opened tp={tp} from={topic}\n"), "INFO opened tp=orders-13 from=orders\n".to_owned()),
            (format!("{{\"tp\":\"{tp}\"}}\n"), "{\"tp\":\"orders-13\"}\n".to_owned()),
            (format!("of cluster {unknown}, {tp}"), format!("of cluster {unknown}, orders-13")),
            (
                format!("cut path=/d/topics/{tp}/0.log at=3\n"),
                format!("cut path=/d/topics/{tp}/0.log at=3 of=orders-13\n"),
            ),
            (
                format!("{{\"dir\":\"/d/topics/{tp}\"}}\n"),
                format!("{{\"dir\":\"/d/topics/{tp}\",\"of\":\"orders-13\"}}\n"),
            ),
            (
                format!("tp={tp} to=/d/set-aside/{topic}-13-00ff\n"),
                format!("tp=orders-13 to=/d/set-aside/{topic}-13-00ff\n"),
            ),
            (format!("tp={METADATA_TOPIC_ID}/0\n"), "tp=__cluster_metadata-0\n".to_owned()),
            ("nothing: ä -\n".to_owned(), "nothing: ä -\n".to_owned()),
        ];
        for (line, expected) in rows {
            assert_eq!(named(&line), expected);
        }
    }
}
