//! Manifests, which list data files, and manifest lists. The numbers are the ids of fields in the two `.avsc` files.

use serde_json::Value;

use crate::avro::{self, Datum, Output, Parsed};
use crate::metadata::Metadata;

/// The only columns whose bounds are in manifests, with the size of a bound. So no key or value stays in a manifest.
pub(crate) const BOUNDED: [(&str, usize); 3] = [("_partition_id", 4), ("_offset", 8), ("_time", 8)];
/// The branch of a union with null that has a value.
const PRESENT: i64 = 1;

/// A file with rows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataFile {
    /// The whole URL.
    pub path: String,
    /// `PARQUET`, unless another engine has written the file.
    pub format: String,
    /// Number of rows.
    pub rows: i64,
    /// Size of the file.
    pub bytes: i64,
    /// `None` if another engine has left them out.
    pub bounds: Option<Bounds>,
}

/// The lowest and the highest value of three columns in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// Of `_partition_id`.
    pub partition: [i64; 2],
    /// Of `_offset`.
    pub offset: [i64; 2],
    /// Of `_time`, in microseconds since 1970.
    pub time_us: [i64; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Existing = 0,
    Added = 1,
    Deleted = 2,
}

/// A row of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) status: Status,
    pub(crate) snapshot_id: i64,
    pub(crate) sequence: i64,
    pub(crate) file_sequence: i64,
    pub(crate) file: DataFile,
}

/// A row of a manifest list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) path: String,
    bytes: i64,
    spec_id: i64,
    pub(crate) has_deletes: bool,
    sequence: i64,
    sequence_min: i64,
    snapshot_id: i64,
    /// Numbers of added, existing and deleted files.
    files: [i64; 3],
    /// Numbers of their rows.
    rows: [i64; 3],
}

impl Manifest {
    /// Encodes a manifest for the snapshot that follows `table`.
    pub(crate) fn write(
        path: String,
        table: &Metadata,
        schema: &Value,
        snapshot_id: i64,
        entries: &[Entry],
    ) -> (Self, Vec<u8>) {
        let (ids, mut out) = (bounded_ids(table), Output::default());
        for entry @ Entry { file, .. } in entries {
            out.long(entry.status as i64);
            for number in [entry.snapshot_id, entry.sequence, entry.file_sequence] {
                out.long(PRESENT).long(number);
            }
            out.long(0).bytes(&file.path).bytes(&file.format).long(file.rows).long(file.bytes);
            for side in 0..2 {
                if let Some((ids, bounds)) = ids.zip(file.bounds) {
                    out.long(PRESENT).long(ids.len() as i64);
                    for (column, values) in [bounds.partition, bounds.offset, bounds.time_us].iter().enumerate() {
                        out.long(ids[column]).bytes(&values[side].to_le_bytes()[..BOUNDED[column].1]);
                    }
                }
                // The end of the array, or the union's null.
                out.long(0);
            }
        }
        let header = [
            ("schema", schema.to_string()),
            ("schema-id", schema["schema-id"].to_string()),
            ("partition-spec", "[]".to_owned()),
            ("partition-spec-id", table.default_spec_id.to_string()),
            ("format-version", "2".to_owned()),
            ("content", "data".to_owned()),
        ];
        let bytes = out.into_file(include_str!("manifest_entry.avsc"), &header, entries.len());
        let sums = |of: fn(&Entry) -> i64| {
            [Status::Added, Status::Existing, Status::Deleted]
                .map(|status| entries.iter().filter(|entry| entry.status == status).map(of).sum())
        };
        let sequence = table.last_sequence_number + 1;
        let live = entries.iter().filter(|entry| entry.status != Status::Deleted);
        let manifest = Self {
            path,
            bytes: bytes.len() as i64,
            spec_id: table.default_spec_id.into(),
            has_deletes: false,
            sequence,
            sequence_min: live.map(|entry| entry.sequence).fold(sequence, i64::min),
            snapshot_id,
            files: sums(|_| 1),
            rows: sums(|entry| entry.file.rows),
        };
        (manifest, bytes)
    }

    /// Decodes this manifest's file. Returns the entries of the files that are not deleted, as existing ones.
    pub(crate) fn read(&self, table: &Metadata, bytes: &[u8]) -> Parsed<Vec<Entry>> {
        let ids = bounded_ids(table);
        let mut entries = avro::read(bytes, |entry| {
            let file = entry.field(2);
            Ok(Entry {
                status: if entry.long(0)? == Status::Deleted as i64 { Status::Deleted } else { Status::Existing },
                snapshot_id: entry.long(1).unwrap_or(self.snapshot_id),
                sequence: entry.long(3).unwrap_or(self.sequence),
                file_sequence: entry.long(4).unwrap_or(self.sequence),
                file: DataFile {
                    path: file.text(100)?,
                    format: file.text(101)?,
                    rows: file.long(103)?,
                    bytes: file.long(104)?,
                    bounds: ids.and_then(|ids| read_bounds(file, ids)),
                },
            })
        })?;
        entries.retain(|entry| entry.status != Status::Deleted);
        // A file that is cut between two blocks is valid Avro. The sweep would delete the files that it lacks.
        if entries.len() as i64 != self.live_files() {
            return Err(format!("it has {} of {} files", entries.len(), self.live_files()));
        }
        Ok(entries)
    }

    pub(crate) fn live_files(&self) -> i64 {
        self.files[0].saturating_add(self.files[1])
    }
}

/// Encodes the manifest list of the snapshot that follows `table`.
pub(crate) fn write_list(table: &Metadata, snapshot_id: i64, manifests: &[Manifest]) -> Vec<u8> {
    let mut out = Output::default();
    for it in manifests {
        out.bytes(&it.path).long(it.bytes).long(it.spec_id).long(it.has_deletes.into());
        for number in [[it.sequence, it.sequence_min, it.snapshot_id], it.files, it.rows].as_flattened() {
            out.long(*number);
        }
        out.long(PRESENT).long(0);
    }
    let header = [
        ("snapshot-id", snapshot_id.to_string()),
        ("parent-snapshot-id", table.current().map_or("null".to_owned(), |it| it.snapshot_id.to_string())),
        ("sequence-number", (table.last_sequence_number + 1).to_string()),
        ("format-version", "2".to_owned()),
    ];
    out.into_file(include_str!("manifest_file.avsc"), &header, manifests.len())
}

pub(crate) fn read_list(bytes: &[u8]) -> Parsed<Vec<Manifest>> {
    avro::read(bytes, |it| {
        Ok(Manifest {
            path: it.text(500)?,
            bytes: it.long(501)?,
            spec_id: it.long(502)?,
            has_deletes: it.long(517)? != 0,
            sequence: it.long(515)?,
            sequence_min: it.long(516)?,
            snapshot_id: it.long(503)?,
            files: [it.long(504)?, it.long(505)?, it.long(506)?],
            rows: [it.long(512)?, it.long(513)?, it.long(514)?],
        })
    })
}

fn bounded_ids(table: &Metadata) -> Option<[i64; 3]> {
    let id = |(name, _)| table.columns().iter().find(|column| column["name"].as_str() == Some(name))?["id"].as_i64();
    let [partition, offset, time] = BOUNDED.map(id);
    Some([partition?, offset?, time?])
}

fn read_bounds(file: &Datum<'_>, ids: [i64; 3]) -> Option<Bounds> {
    let bound = |map: i64, column: i64| {
        let Datum::List(pairs) = file.field(map) else { return None };
        let bytes = pairs.iter().find(|pair| pair.long(map + 1) == Ok(column))?.bytes(map + 2).ok()?;
        let narrow = bytes.try_into().map(|bytes| i64::from(i32::from_le_bytes(bytes)));
        bytes.try_into().map(i64::from_le_bytes).or(narrow).ok()
    };
    let [partition, offset, time_us] = ids.map(|column| Some([bound(125, column)?, bound(128, column)?]));
    Some(Bounds { partition: partition?, offset: offset?, time_us: time_us? })
}
