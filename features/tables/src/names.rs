//! The names of a table's files.
//!
//! ```text
//! data/5f0c2a1e-93b7-04d2-c6a8-000000001440.parquet
//!      table    random         the table's sequence number when the file was written
//! ```
//! A name has the form of a UUID, because some stores for tables accept no other.

use std::collections::BTreeSet;

use flowstone_basics::random::Random;

use crate::error::{ErrorKind, Result};
use crate::metadata::Metadata;

/// Lists the folders other than `data` and `metadata` that have been in use, as JSON. They are swept for ever.
pub(crate) const OTHER_FOLDERS: &str = "flowstone.folders";

/// The kinds of files that a writer stores.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Data,
    /// Also manifest lists.
    Manifest,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Data, Self::Manifest];

    fn usual_folder(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Manifest => "metadata",
        }
    }

    /// Returns the folder for new files: the one that the table's owner has set, or the usual one.
    fn folder(self, table: &Metadata) -> Result<String> {
        let property = format!("write.{}.path", self.usual_folder());
        let Some(chosen) = table.properties.get(&property).filter(|path| !path.is_empty()) else {
            return Ok(format!("{}/{}", table.location.trim_end_matches('/'), self.usual_folder()));
        };
        if !may_use(table, chosen) {
            return Err(ErrorKind::Stopped.because(format!(
                "the table's property `{property}` is `{}`; set it to a bucket's URL, or to an absolute path if the \
                 table is in a directory, or remove it",
                chosen.escape_debug()
            )));
        }
        Ok(chosen.trim_end_matches('/').to_owned())
    }
}

/// Returns the path for a new file.
pub(crate) fn new_path(table: &Metadata, kind: Kind, random: &mut Random) -> Result<String> {
    let [a, b, c] = [(); 3].map(|()| random.below(1 << 16));
    let ending = match kind {
        Kind::Data => "parquet",
        Kind::Manifest => "avro",
    };
    let sequence = table.last_sequence_number;
    Ok(format!("{}/{}-{a:04x}-{b:04x}-{c:04x}-{sequence:012}.{ending}", kind.folder(table)?, mark(table)))
}

/// Returns the folders other than `data` and `metadata` into which files are or were written, with those of `paths`.
pub(crate) fn other_folders(table: &Metadata, paths: &[&str]) -> BTreeSet<String> {
    let stored = table.properties.get(OTHER_FOLDERS).and_then(|json| serde_json::from_str(json).ok());
    let mut folders: BTreeSet<String> = stored.unwrap_or_default();
    folders.extend(Kind::ALL.iter().filter_map(|kind| kind.folder(table).ok()));
    folders.extend(paths.iter().map(|path| folder(path).to_owned()));
    folders.retain(|folder| !is_usual(table, folder) && may_use(table, folder));
    folders
}

/// Returns the sequence number in a path or key; `None` if this crate has not written the file for this table.
pub(crate) fn sequence_of(table: &Metadata, path: &str) -> Option<i64> {
    let stem = name(path).split('.').next().filter(|stem| stem.len() == 36)?;
    stem.strip_prefix(mark(table))?.rsplit('-').next()?.parse().ok()
}

/// Returns whether a writer puts files at such a path. A person's copy has another folder or another ending.
pub(crate) fn is_writers_path(table: &Metadata, other_folders: &BTreeSet<String>, path: &str) -> bool {
    let has_ending = [".parquet", ".avro", ".tmp"].iter().any(|ending| path.ends_with(ending));
    has_ending && (is_usual(table, folder(path)) || other_folders.iter().any(|other| is_same(other, folder(path))))
}

/// Returns whether two paths name one file or folder. Engines spell schemes differently.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    without_scheme(one) == without_scheme(other)
}

/// Returns whether a path in the table's metadata can be followed. A table in a bucket must not lead to local files.
pub(crate) fn may_use(table: &Metadata, path: &str) -> bool {
    let is_local = |path: &str| path.starts_with('/') || path.starts_with("file:/");
    let has_root = if is_local(path) { is_local(&table.location) } else { path.contains("://") };
    has_root && is_plain(without_scheme(path))
}

/// Returns all but the last part of a path.
pub(crate) fn folder(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Returns the last part of a path or key.
pub(crate) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the key of the file at `path`. Engines spell schemes differently, as `s3a://` or `file:/`.
pub(crate) fn key<'a>(table: &Metadata, path: &'a str) -> Result<&'a str> {
    let key =
        without_scheme(path).strip_prefix(without_scheme(&table.location)).and_then(|rest| rest.strip_prefix('/'));
    key.filter(|key| is_plain(key)).ok_or_else(|| {
        ErrorKind::Stopped.because(format!("the table uses {path}, which is outside its folder {}", table.location))
    })
}

fn is_usual(table: &Metadata, folder: &str) -> bool {
    key(table, folder).is_ok_and(|key| Kind::ALL.iter().any(|kind| kind.usual_folder() == key))
}

fn is_plain(path: &str) -> bool {
    path.split('/').all(|part| !matches!(part, "" | ".."))
}

fn without_scheme(path: &str) -> &str {
    path.split_once(":/").filter(|_| !path.starts_with('/')).map_or(path, |(_, rest)| rest).trim_matches('/')
}

/// Returns the end of the table's id. Its beginning may be a time, which other tables share.
fn mark(table: &Metadata) -> &str {
    table.table_uuid.get(28..).unwrap_or("00000000")
}
