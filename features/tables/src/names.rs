//! The names of a table's files.
//!
//! ```text
//! data/5f0c2a1e-93b7-04d2-c6a8-000000001440.parquet
//!      table    random         the table's sequence number when the file was written
//! ```
//! A name has the form of a UUID, because some stores for tables accept no other.

use flowstone_random::Random;

use crate::error::{ErrorKind, Result};
use crate::metadata::Metadata;

/// Returns the path for a new file.
pub(crate) fn new_path(table: &Metadata, folder: &str, ending: &str, random: &mut Random) -> String {
    let [a, b, c] = [(); 3].map(|()| random.below(1 << 16));
    let (location, sequence) = (table.location.trim_end_matches('/'), table.last_sequence_number);
    format!("{location}/{folder}/{}-{a:04x}-{b:04x}-{c:04x}-{sequence:012}.{ending}", mark(table))
}

/// Returns the sequence number in a path or key; `None` if this crate has not written the file for this table.
pub(crate) fn sequence_of(table: &Metadata, path: &str) -> Option<i64> {
    let stem = name(path).split('.').next().filter(|stem| stem.len() == 36)?;
    stem.strip_prefix(mark(table))?.rsplit('-').next()?.parse().ok()
}

/// Returns whether a writer puts files at such a key. A person's copy has another folder or another ending.
pub(crate) fn is_writers_key(key: &str) -> bool {
    let is_plain = |name: &str| [".parquet", ".avro", ".tmp"].iter().any(|ending| name.ends_with(ending));
    matches!(key.rsplit_once('/'), Some(("data" | "metadata", name)) if is_plain(name))
}

/// Returns the last part of a path or key.
pub(crate) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the key of the file at `path`. Engines spell schemes differently, as `s3a://` or `file:/`.
pub(crate) fn key<'a>(table: &Metadata, path: &'a str) -> Result<&'a str> {
    let key = without_scheme(path).strip_prefix(without_scheme(&table.location)).and_then(|it| it.strip_prefix('/'));
    key.filter(|key| key.split('/').all(|part| !matches!(part, "" | ".."))).ok_or_else(|| {
        ErrorKind::Stopped.because(format!("the table uses {path}, which is outside its folder {}", table.location))
    })
}

fn without_scheme(path: &str) -> &str {
    path.split_once(":/").filter(|_| !path.starts_with('/')).map_or(path, |(_, rest)| rest).trim_matches('/')
}

/// Returns the end of the table's id. Its beginning may be a time, which other tables share.
fn mark(table: &Metadata) -> &str {
    table.table_uuid.get(28..).unwrap_or("00000000")
}
