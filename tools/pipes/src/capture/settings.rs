//! The table `[from]` of a pipe that reads PostgreSQL, and the names that follow from it.

use std::collections::BTreeSet;

use flowstone_postgres::{TableName, Target};
use flowstone_tool_file::Table;

use crate::database;

const KEYS: [&str; 10] =
    ["postgres", "password_file", "ca", "tables", "slot", "publication", "snapshot", "unchanged", "types", "format"];
/// PostgreSQL cuts longer names.
const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) target: Target,
    pub(super) tables: Vec<TableName>,
    slot: Option<String>,
    publication: Option<String>,
    /// Whether a table is copied when it joins the pipe.
    pub(super) snapshot: bool,
    /// Whether a record may have a placeholder for a large value that PostgreSQL has left out.
    pub(super) allows_placeholder: bool,
    pub(super) types: Types,
    pub(super) format: Format,
}

/// How values are written for which Debezium's default is hard to read, or loses something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Types {
    Exact,
    Debezium,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON, with a header that names a JSON Schema.
    Json,
    /// JSON with `schema` and `payload`.
    Connect,
    Avro,
}

impl Settings {
    pub(crate) fn read(from: &Table<'_>, outer: &[&str]) -> Option<Self> {
        from.allow(&KEYS, outer);
        from.require("tables", "tables = [\"public.orders\"]");
        let tables = from.list("tables", str::parse::<TableName>).and_then(|tables| {
            let mut seen = BTreeSet::new();
            let twice = tables.iter().find(|table| !seen.insert(*table)).map(|table| format!("it has {table} twice"));
            match twice.or_else(|| tables.is_empty().then(|| "it names no table".to_owned())) {
                Some(why) => from.wrong("tables", why),
                None => Some(tables),
            }
        });
        let slot = from.text("slot", |name| match name.chars().all(is_in_slot_names) {
            true => bounded(name),
            false => Err("a slot's name has only small letters, digits and `_`".to_owned()),
        });
        let publication = from.text("publication", bounded);
        let snapshot = from.flag("snapshot").unwrap_or(true);
        let allows_placeholder = from.choice("unchanged", &[("refuse", false), ("placeholder", true)]).unwrap_or(false);
        let types = from.choice("types", &[("exact", Types::Exact), ("debezium", Types::Debezium)]);
        let format =
            from.choice("format", &[("json", Format::Json), ("connect", Format::Connect), ("avro", Format::Avro)]);
        let (types, format) = (types.unwrap_or(Types::Exact), format.unwrap_or(Format::Json));
        let target = database::target(from)?;
        Some(Self { target, tables: tables?, slot, publication, snapshot, allows_placeholder, types, format })
    }

    /// Returns the target for the pipe's sessions. Their statements find only what is in `pg_catalog`.
    pub(super) fn sessions(&self) -> Target {
        self.target.clone().setting("search_path", "pg_catalog").setting("jit", "off")
    }

    pub(super) fn slot(&self, pipe: &str) -> String {
        self.slot.clone().unwrap_or_else(|| default_name(pipe))
    }

    pub(super) fn publication(&self, pipe: &str) -> String {
        self.publication.clone().unwrap_or_else(|| default_name(pipe))
    }

    /// Returns whether the pipe may change and drop its publication. One that the file names may have other readers.
    pub(super) fn owns_publication(&self) -> bool {
        self.publication.is_none()
    }

    /// Returns whether the pipe begins where another reader has left the slot.
    pub(super) fn adopts_slot(&self) -> bool {
        self.slot.is_some() && self.publication.is_some() && !self.snapshot
    }
}

/// Returns the name of a table's topic. As in Debezium, `_` stands for each character that a topic cannot have.
pub(super) fn topic_of(pipe: &str, table: &TableName) -> String {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | '-');
    format!("{pipe}.{}.{}", table.schema, table.name).replace(|letter: char| !is_allowed(letter), "_")
}

fn is_in_slot_names(letter: char) -> bool {
    matches!(letter, 'a'..='z' | '0'..='9' | '_')
}

fn bounded(name: &str) -> Result<String, String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
        return Err(format!("a name in PostgreSQL has 1 to {NAME_BYTES_MAX} bytes"));
    }
    Ok(name.to_owned())
}

/// A name that had to be changed gets a checksum, so that the pipes `a.b` and `a-b` have different slots.
fn default_name(pipe: &str) -> String {
    let name = format!("flowstone_{pipe}");
    if name.len() <= NAME_BYTES_MAX && name.chars().all(is_in_slot_names) {
        return name;
    }
    let checksum = pipe.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    let name = name.to_ascii_lowercase().replace(|letter: char| !is_in_slot_names(letter), "_");
    format!("{name:.54}_{checksum:08x}")
}
