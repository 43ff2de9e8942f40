//! Reads and checks the copier's file, which says what to mirror, from where and to where.
//!
//! Reading uses no network. It reports all mistakes at once, each with its line. Paths are relative to the file.

mod sides;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use flowstone_coordination::config::{topic, units};
use flowstone_notation::moment;
use flowstone_protocol::{Timestamp, TopicName};
use flowstone_registry::Remote;
use flowstone_tool_file::{Table, misplaced, names};

pub use flowstone_tool_file::FileError;
pub use flowstone_tool_file::names::Names;
pub use sides::{AccessKinds, Destination};

use crate::settings::Start;
use crate::source::SourceSettings;

/// The keys outside the tables `from`, `to` and `topic`.
const KEYS: &[&str] = &[
    "name",
    "everything",
    "topics",
    "exclude_topics",
    "groups",
    "exclude_groups",
    "start",
    "access",
    "registry",
    "erasures",
    "prefix",
    "bytes_per_second",
    "from",
    "to",
    "topic",
];

/// The checked content of a copier's file.
#[derive(Clone, Debug)]
pub struct MirrorFile {
    /// Name of the mirror at the destination.
    pub name: String,
    /// Whether the destination is a whole standby, which gets all that the copier can carry.
    pub everything: bool,
    /// The source's topics to copy. There is at least one name or pattern.
    pub topics: Names,
    /// The source's groups whose offsets to copy.
    pub groups: Names,
    /// Whether users, ACLs, quotas and spaces are copied.
    pub access: AccessKinds,
    /// The registry whose schemas are imported.
    pub registry: Option<Remote>,
    /// Whether the mirror repeats the erasures of a Flowstone source.
    pub erasures: bool,
    /// Text before the names of topics and groups at the destination.
    pub prefix: String,
    /// Limit on the copied bytes; never 0.
    pub bytes_per_second: Option<u64>,
    /// Where a new mirror begins.
    pub start: Start,
    /// The source.
    pub from: SourceSettings,
    /// The destination.
    pub to: Destination,
    /// Settings of the mirror's topics that do not follow the source, in canonical form.
    pub topic: BTreeMap<String, String>,
}

impl MirrorFile {
    /// Reads the file at `path`, and checks the certificates, keys and passwords that it names. Blocks the thread.
    pub fn read(path: &Path) -> Result<MirrorFile, FileError> {
        flowstone_tool_file::read(path, Self::from_table)
    }

    /// Parses `text` as the content of the file at `path`.
    pub fn parse(text: &str, path: &Path) -> Result<MirrorFile, FileError> {
        flowstone_tool_file::parse(text, path, Self::from_table)
    }

    /// Returns whether the mirror keeps its records for a time or size of its own, and not as long as the source does.
    pub fn has_own_retention(&self) -> bool {
        self.topic.keys().any(|key| key.starts_with("retention."))
    }

    /// Returns `None` only after noting a mistake. Reads every key first, so that all mistakes are noted.
    fn from_table(top: &Table<'_>) -> Option<MirrorFile> {
        let folder = top.folder();
        top.allow(KEYS, &[]);
        top.require("name", "name = \"standby\"");
        let everything = top.flag("everything").unwrap_or_default();
        if !everything {
            top.require("topics", "topics = [\"orders\", \"sensors.*\"]");
        } else if top.has("prefix") {
            let text = "`everything` copies names as they are, so they would not fit `prefix`; remove one of the two";
            top.note("everything", text);
        }
        let all = || everything.then(Names::all);
        top.require("from", "from = { kafka = \"127.0.0.1:9092\" }");
        top.require("to", "to = { server = \"127.0.0.1:7070\" }");
        let name = top.text("name", name);
        let topics = top.list("topics", topic_item).map(Names::from_items).or_else(all);
        let excluded = top.list("exclude_topics", topic_item).unwrap_or_default();
        let topics = topics.map(|topics| topics.without(excluded));
        if top.is_empty_list("topics") {
            top.note("topics", "`topics` is empty; list names or patterns, or write [\".*\"] for all topics");
        }
        let groups = top.list("groups", names::item).map(Names::from_items).or_else(all).unwrap_or_default();
        let groups = groups.without(top.list("exclude_groups", names::item).unwrap_or_default());
        let start = top.scalar("start", start).unwrap_or_default();
        let prefix = top.text("prefix", prefix).unwrap_or_default();
        let bytes_per_second = top.scalar("bytes_per_second", rate);
        let from = top.table("from").and_then(|from| sides::source(&from, folder, KEYS));
        let to = top.table("to").and_then(|to| sides::destination(&to, folder, KEYS));
        let access = sides::access(top, from.as_ref(), to.as_ref());
        let topic = top.table("topic").map(|topic| topic.settings(setting)).unwrap_or_default();
        Some(MirrorFile {
            everything,
            start,
            access,
            erasures: top.flag("erasures").unwrap_or(true),
            registry: sides::registry(top, folder),
            name: name?,
            topics: topics?,
            groups,
            prefix,
            bytes_per_second,
            from: from?,
            to: to?,
            topic,
        })
    }
}

fn name(name: &str) -> Result<String, String> {
    match TopicName::new(name) {
        Ok(_) => Ok(name.to_owned()),
        Err(_) => Err(format!("write 1 to {} ASCII letters, digits, `.`, `_` or `-`", TopicName::BYTES_MAX)),
    }
}

fn topic_item(text: &str) -> Result<names::Item, String> {
    if text.starts_with("__") {
        return Err(format!("`{text}` is internal, and is never mirrored; `groups` copies the offsets of groups"));
    }
    names::topic(text)
}

fn prefix(prefix: &str) -> Result<String, String> {
    if prefix.starts_with("__") {
        return Err("names that begin with `__` are for internal topics; choose another prefix".to_owned());
    }
    match TopicName::new(format!("{prefix}x")) {
        Ok(_) => Ok(prefix.to_owned()),
        Err(_) => {
            Err("it begins the names of topics, so write letters, digits, `.`, `_` or `-`, as in \"edge7.\"".into())
        }
    }
}

fn start(text: &str) -> Result<Start, String> {
    match text.trim() {
        "earliest" | "start" => Ok(Start::Earliest),
        "end" | "latest" => Ok(Start::End),
        time if time.trim_start_matches('@').parse::<f64>().is_ok_and(|number| number < 0.0) => {
            Err(format!("`{time}` has no unit; add one, as in \"-7d\" or \"-12h\""))
        }
        time => moment::parse_moment(time.strip_prefix('@').unwrap_or(time), moment::now_ms())
            .map(|ms| Start::Time(Timestamp::new(ms)))
            .map_err(|why| format!("{why}; or write \"end\" or \"earliest\"")),
    }
}

fn rate(text: &str) -> Result<u64, String> {
    match units::parse_bytes(text.trim().strip_suffix("/s").unwrap_or(text))? {
        0 => Err("0 would copy nothing; remove the key for no limit".to_owned()),
        bytes @ ..1000 => Err(format!("{bytes} bytes would copy next to nothing; add a unit, as in \"2MB\"")),
        bytes => Ok(bytes),
    }
}

fn setting(key: &str, value: &str) -> Result<String, String> {
    if KEYS.contains(&key) {
        return Err(misplaced(key));
    }
    topic::canonical_value(key, value).map_err(|error| error.message)
}
