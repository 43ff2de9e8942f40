//! Reads a pipe's file, and finds out which kind of pipe it describes.

use std::path::Path;

use flowstone_protocol::TopicName;
use flowstone_tool_file::{FileError, Table};

use crate::bad_records::{self, OnBad};
use crate::status::Status;
use crate::{capture, inputs, query, sink, webhook};

/// The keys of the top level.
const KEYS: &[&str] = &["name", "sql", "grace", "state_dir", "bad_records", "from", "to"];

/// The checked content of a pipe's file.
#[derive(Clone, Debug)]
pub struct PipeFile {
    /// Name of the pipe. The names of its topics and groups begin with it.
    pub name: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Capture(Box<capture::Settings>),
    Sink(Box<sink::Settings>),
    Webhook(Box<webhook::Settings>),
    Query(Box<query::Settings>),
}

impl PipeFile {
    /// Reads the file at `path`, and checks the files that it names. Blocks the thread.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        flowstone_tool_file::read(path, Self::from_table)
    }

    /// Parses `text` as the content of the file at `path`.
    pub fn parse(text: &str, path: &Path) -> Result<Self, FileError> {
        flowstone_tool_file::parse(text, path, Self::from_table)
    }

    /// Returns what the pipe reads, for people.
    pub fn from(&self) -> String {
        match &self.kind {
            Kind::Capture(settings) => settings.target.to_string(),
            Kind::Sink(settings) => format!("topics {}", settings.topics),
            Kind::Webhook(settings) => format!("topics {}", settings.topics),
            Kind::Query(_) => "a query".to_owned(),
        }
    }

    /// Returns what the pipe writes, for people.
    pub fn to(&self) -> String {
        match &self.kind {
            Kind::Capture(_) => format!("topics {}.*", self.name),
            Kind::Sink(settings) => settings.target.to_string(),
            Kind::Webhook(settings) => settings.endpoint.to_string(),
            Kind::Query(settings) => match &settings.sink {
                Some(sink) => sink.target.to_string(),
                None => format!("topic {}", settings.topic),
            },
        }
    }

    fn from_table(top: &Table<'_>) -> Option<Self> {
        top.allow(KEYS, &[]);
        top.require("name", "name = \"shop\"");
        let name = top.text("name", name);
        let kind = kind(top, name.as_deref());
        Some(Self { name: name?, kind: kind? })
    }
}

impl From<&PipeFile> for Status {
    fn from(file: &PipeFile) -> Self {
        Self { name: file.name.clone(), from: file.from(), to: file.to(), ..Self::default() }
    }
}

/// `name` is `None` after a mistake.
fn kind(top: &Table<'_>, name: Option<&str>) -> Option<Kind> {
    let on_bad = top.choice("bad_records", &[("stop", OnBad::Stop), ("keep", OnBad::Keep)]).unwrap_or(OnBad::Stop);
    if top.has("sql") {
        return query::Settings::read(top, name, on_bad, KEYS).map(Box::new).map(Kind::Query);
    }
    for key in ["grace", "state_dir"].into_iter().filter(|key| top.has(key)) {
        top.note(key, format!("only a pipe with `sql` has `{key}`; remove it"));
    }
    top.require("from", "from = { topics = [\"orders\"] }");
    let from = top.table("from")?;
    if from.has("postgres") {
        if top.has("to") {
            top.note("to", "a pipe from PostgreSQL writes the topics NAME.SCHEMA.TABLE; move `to` into a second pipe");
        }
        if top.has("bad_records") {
            top.note("bad_records", "a pipe from PostgreSQL sets no change aside; remove `bad_records`");
        }
        return capture::Settings::read(&from, KEYS).map(Box::new).map(Kind::Capture);
    }
    if !from.has("topics") {
        from.allow(&["postgres", "tables", "topics"], KEYS);
        return top.wrong("from", "add `postgres = \"postgresql://USER@HOST/DATABASE\"`, or `topics`".to_owned());
    }

    let topics = inputs::read(&from, KEYS);
    top.require("to", "to = { postgres = \"postgresql://app@db/copy\" }");
    let to = top.table("to")?;
    if to.has("postgres") {
        sink::Settings::read(topics, &to, on_bad, KEYS).map(Box::new).map(Kind::Sink)
    } else if to.has("webhook") {
        webhook::Settings::read(topics, &to, on_bad, KEYS).map(Box::new).map(Kind::Webhook)
    } else {
        to.allow(&["postgres", "webhook"], KEYS);
        top.wrong("to", "add `postgres = \"postgresql://USER@HOST/DATABASE\"`, or `webhook = \"URL\"`".to_owned())
    }
}

fn name(name: &str) -> Result<String, String> {
    if name.starts_with("__") {
        return Err("names that begin with `__` are for internal topics; choose another".to_owned());
    }
    match TopicName::new(bad_records::topic(name)) {
        Ok(_) if !name.is_empty() => Ok(name.to_owned()),
        _ => Err("it begins the names of topics, so write a few ASCII letters, digits, `.`, `_` or `-`".to_owned()),
    }
}
