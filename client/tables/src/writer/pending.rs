//! The rows that a writer has read since its last commit, and the offsets that they stand for.

use std::collections::BTreeMap;

use flowstone_client::Fetched;
use flowstone_registry::{Format, Part, Registry, Schema, SchemaId};
use flowstone_schemas::wire::{Payload, VALUE_HEADER};
use flowstone_table_columns::{self as columns, Columns, Reading, Record, Rows};
use flowstone_tables::{Advance, Change, Edit, ErrorKind, NewSchema, Position, Result, Version};

use super::settings::{SchemaChoice, Settings};
use crate::data::{columns_of, of_columns, schema_of};
use crate::patience::Patience;
use crate::schemas::{self, Schemas, of_registry};

/// Maximum number of the registry's answers in memory. Above it, all are forgotten.
const ANSWERS_MAX: usize = 1024;

pub(super) struct Pending<'a> {
    settings: &'a Settings,
    schemas: Schemas,
    latest: Option<(SchemaId, Schema)>,
    /// The table's generation from before the first fetch.
    generation: i64,
    /// The table's columns when these rows were begun, as stored and as parsed.
    base: (flowstone_tables::Schema, Columns),
    pub(super) rows: Rows,
    /// One for each of the writer's partitions.
    pub(super) advances: BTreeMap<i32, Advance>,
    pub(super) count: u64,
    pub(super) bad_records: u64,
    /// Where the first bad record is. Its cause may quote the value, so it stays out of the log.
    pub(super) first_bad: Option<String>,
}

impl<'a> Pending<'a> {
    /// Begins at the positions of `version`.
    pub(super) async fn new(
        version: &Version,
        partitions: &[i32],
        registry: &Registry,
        settings: &'a Settings,
    ) -> Result<Self> {
        let columns = columns_of(version)?;
        let unmoved = |&partition: &i32| {
            let from = version.progress.position(partition);
            (partition, Advance { partition, from, to: from })
        };
        Ok(Self {
            settings,
            schemas: Schemas::new(registry.clone()),
            latest: latest(registry, settings).await?,
            generation: version.generation,
            rows: Rows::new(columns.clone()).expecting(settings.commit_bytes),
            base: (version.schema(), columns),
            advances: partitions.iter().map(unmoved).collect(),
            count: 0,
            bad_records: 0,
            first_bad: None,
        })
    }

    /// Adds the records. The inner error is a bad record that stops the writer; the rows before it can be committed.
    pub(super) async fn add(&mut self, fetched: &Fetched, patience: &Patience) -> Result<Result<()>> {
        let (partition, mut headers) = (fetched.batch.partition(), Vec::new());
        // The tombstone of an erasure would put the key into the table again.
        for record in fetched.batch.iter().filter(|record| !record.is_erasure()) {
            headers.clear();
            headers.extend(record.headers());
            let (offset, key, value) = (record.offset(), record.key_bytes(), record.value_bytes());
            let header = headers.iter().rfind(|(name, _)| *name == VALUE_HEADER.as_bytes()).and_then(|it| it.1);
            let named = value.filter(|_| self.settings.schema != SchemaChoice::Ignored);
            let named = named.and_then(|value| schemas::named(value, header));
            if let Some((id, _)) = named.filter(|(id, _)| !self.schemas.answers.contains_key(id)) {
                self.load(id, patience).await?;
            }
            let answer = named.map(|(id, payload)| (id, payload, &self.schemas.answers[&id]));
            let reading = match (answer, self.latest.as_ref().zip(value)) {
                (Some((_, payload, Ok((id, schema)))), _) => Reading::Typed { id: *id, schema, payload },
                (Some((id, _, Err(cause))), _) if header.is_some() || schemas::is_likely(id) => {
                    Reading::Bad { id: number(id), cause }
                }
                (_, Some(((id, schema), value))) => Reading::Typed { id: *id, schema, payload: Payload::new(value) },
                _ => Reading::Plain,
            };
            let row = Record { partition, offset, time_ms: record.timestamp(), key, headers: &headers, value, reading };
            if let Some((id, cause)) = push_unless_bad(&mut self.rows, &row)? {
                let place = || format!("offset {offset} of partition {partition}");
                if self.settings.stops_at_bad {
                    if offset > self.advances[&partition].to.offset {
                        self.advances.entry(partition).and_modify(|it| it.to = Position::at(offset));
                    }
                    let message =
                        format!("the record at {} is bad: {cause}; without `--bad stop` it becomes a row", place());
                    return Ok(Err(ErrorKind::Stopped.because(message)));
                }
                self.rows.push(&Record { reading: Reading::Bad { id, cause: &cause }, ..row }).map_err(of_columns)?;
                self.first_bad.get_or_insert_with(place);
                self.bad_records += 1;
            }
            self.count += 1;
        }
        let next = Position { offset: fetched.next.offset, epoch: fetched.next.leader_epoch };
        self.advances.entry(partition).and_modify(|it| it.to = if next.offset > it.to.offset { next } else { it.to });
        Ok(Ok(()))
    }

    /// Returns whether a position has moved, if only past aborted records or the markers of transactions.
    pub(super) fn has_moved(&self) -> bool {
        self.advances.values().any(|it| it.from != it.to)
    }

    /// Returns the number of offsets between what has been read and `ends`.
    pub(super) fn unread(&self, ends: &BTreeMap<i32, i64>) -> i64 {
        self.advances.values().filter_map(|it| Some((ends.get(&it.partition)? - it.to.offset).max(0))).sum()
    }

    /// Returns whether the reader can go on where it is, now that the table is at `version`.
    pub(super) fn ends_at(&self, version: &Version) -> bool {
        self.generation == version.generation
            && self.advances.values().all(|it| version.progress.position(it.partition) == it.to)
    }

    /// Returns the change for these rows, still without their files.
    pub(super) fn change(&self) -> Change {
        let advances = self.advances.values().copied().filter(|it| it.from != it.to).collect();
        let edit = Edit::Append { generation: self.generation, advances, bad_records: self.bad_records };
        let mut change = Change::new(edit, self.settings.expiry(), rand::random());
        let ((stored, parsed), needed) = (&self.base, self.rows.columns());
        change.schema = (needed != parsed).then(|| NewSchema { before: stored.clone(), after: schema_of(needed) });
        change
    }

    async fn load(&mut self, id: SchemaId, patience: &Patience) -> Result<()> {
        let answer = patience.repeat(|| self.schemas.ask(id)).await?;
        if self.schemas.answers.len() == ANSWERS_MAX {
            self.schemas.answers.clear();
        }
        self.schemas.answers.insert(id, answer);
        Ok(())
    }
}

/// Returns the schema for values that name none, if the settings ask for one.
pub(super) async fn latest(registry: &Registry, settings: &Settings) -> Result<Option<(SchemaId, Schema)>> {
    if settings.schema != SchemaChoice::Latest {
        return Ok(None);
    }
    let subject = Part::Value.subject(&settings.topic);
    let loaded = registry.load_version(&subject, flowstone_registry::Version::Latest).await.map_err(of_registry)?;
    if matches!(loaded.schema.format(), Format::Avro | Format::Protobuf) {
        let message =
            format!("`--schema latest` is for plain JSON, and {subject} has no JSON Schema; leave the flag out");
        return Err(ErrorKind::Settings.because(message));
    }
    Ok(loaded.id.map(|id| (SchemaId::Id(id), loaded.schema)))
}

/// Adds the row, or returns the schema's number and the cause if the record is bad.
fn push_unless_bad(rows: &mut Rows, row: &Record<'_>) -> Result<Option<(Option<i32>, String)>> {
    let id = match row.reading {
        Reading::Bad { id, cause } => return Ok(Some((id, cause.to_owned()))),
        Reading::Typed { id, .. } => number(id),
        Reading::Plain => None,
    };
    match rows.push(row) {
        Err(columns::Error::BadRecord(cause)) => Ok(Some((id, cause))),
        pushed => pushed.map(|()| None).map_err(of_columns),
    }
}

fn number(id: SchemaId) -> Option<i32> {
    if let SchemaId::Id(number) = id { Some(number) } else { None }
}
