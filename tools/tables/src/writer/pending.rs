//! The rows that a writer has read since its last commit, and the offsets that they stand for.

use std::collections::BTreeMap;

use flowstone_client::{Fetched, RecordRef};
use flowstone_registry::Registry;
use flowstone_table_columns::{Columns, Rows};
use flowstone_tables::{Advance, Change, Edit, ErrorKind, NewSchema, Position, Result, Version};

use super::denied;
use super::settings::Settings;
use super::tombstones::Tombstones;
use crate::converter::Converter;
use crate::data::{columns_of, schema_of};
use crate::patience::Patience;

pub(super) struct Pending<'a> {
    settings: &'a Settings,
    registry: Registry,
    converter: Converter,
    /// The table's generation from before the first fetch.
    generation: i64,
    /// The table's columns when these rows were begun, as stored and as parsed.
    base: (flowstone_tables::Schema, Columns),
    tombstones: Tombstones,
    pub(super) rows: Rows,
    /// One for each of the writer's partitions.
    pub(super) advances: BTreeMap<i32, Advance>,
    pub(super) count: u64,
    pub(super) bad_records: u64,
    /// Where the first bad record is. Its cause may quote the value, so it stays out of the log.
    pub(super) first_bad: Option<String>,
}

impl<'a> Pending<'a> {
    /// Begins at the positions of `version`. `starts` has the first offset of each partition.
    pub(super) fn new(
        version: &Version,
        partitions: &[i32],
        starts: &BTreeMap<i32, i64>,
        registry: &Registry,
        settings: &'a Settings,
    ) -> Result<Self> {
        let columns = columns_of(version)?;
        let mut rows = Rows::new(columns.clone()).expecting(settings.commit_bytes);
        // Storing the rows reports partitions that no writer can fill.
        if let Ok(Some(period)) = version.period() {
            rows = rows.by_period(move |time_us| period.number_of(time_us));
        }
        let unmoved = |&partition: &i32| {
            let from = version.progress.position(partition);
            (partition, Advance { partition, from, to: from })
        };
        Ok(Self {
            settings,
            registry: registry.clone(),
            converter: Converter::new(registry.clone(), &settings.topic, settings.schema),
            generation: version.generation,
            rows,
            base: (version.schema(), columns),
            tombstones: Tombstones::new(&version.progress, partitions, starts),
            advances: partitions.iter().map(unmoved).collect(),
            count: 0,
            bad_records: 0,
            first_bad: None,
        })
    }

    /// Adds the records. The inner error is a record that the writer cannot pass; the rows before it can be committed.
    pub(super) async fn add(
        &mut self,
        fetched: &Fetched,
        is_compacted: bool,
        patience: &Patience,
    ) -> Result<Result<()>> {
        let partition = fetched.batch.partition();
        if let Some(advance) = self.advances.get(&partition) {
            let read = advance.to.offset..fetched.next.offset;
            let offsets = fetched.batch.iter().map(|record| record.offset());
            self.tombstones.note(partition, read, offsets, fetched.tombstones_removed_to);
            // Without compaction it is erasures that remove tombstones, and the table repeats those from their list.
            if is_compacted && let Err(gap) = self.tombstones.refuse_miss(partition) {
                return Ok(Err(gap));
            }
        }

        self.converter.begin_batch();
        // The tombstone of an erasure would put the key into the table again.
        for record in fetched.batch.iter().filter(|record| !record.is_erasure()) {
            let offset = record.offset();
            if let Err(obstacle) = self.push(partition, record, patience).await? {
                self.advance(partition, Position::at(offset));
                return Ok(Err(obstacle));
            }
        }
        self.advance(partition, Position { offset: fetched.next.offset, epoch: fetched.next.leader_epoch });
        Ok(Ok(()))
    }

    /// Returns whether a position has moved, if only past aborted records or the markers of transactions.
    pub(super) fn has_moved(&self) -> bool {
        self.advances.values().any(|advance| advance.from != advance.to)
    }

    /// Returns the number of offsets between what has been read and `ends`.
    pub(super) fn unread(&self, ends: &BTreeMap<i32, i64>) -> i64 {
        let unread = |advance: &Advance| Some((ends.get(&advance.partition)? - advance.to.offset).max(0));
        self.advances.values().filter_map(unread).sum()
    }

    /// Returns whether the reader can go on where it is, now that the table is at `version`.
    pub(super) fn ends_at(&self, version: &Version) -> bool {
        self.generation == version.generation
            && self.advances.values().all(|advance| version.progress.position(advance.partition) == advance.to)
    }

    /// Returns the change for these rows, still without their files.
    pub(super) fn change(&self) -> Change {
        let advances = self.advances.values().copied().filter(|advance| advance.from != advance.to).collect();
        let edit = Edit::Append { generation: self.generation, advances, bad_records: self.bad_records };
        let mut change = Change::new(edit, self.settings.expiry(), rand::random());
        change.missed_deletions = self.tombstones.missed.clone();
        change.clean_to = self.tombstones.clean_to();

        let (stored, parsed) = &self.base;
        let needed = self.rows.columns();
        change.schema = (needed != parsed).then(|| NewSchema { before: stored.clone(), after: schema_of(needed) });
        change
    }

    /// Returns what the user should know about these rows.
    pub(super) fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = self.rows.take_warnings();
        warnings.extend(self.converter.take_warnings());
        warnings.extend(self.tombstones.warnings());
        warnings
    }

    /// Adds one record. The inner error says why the writer cannot pass it.
    async fn push(&mut self, partition: i32, record: RecordRef<'_>, patience: &Patience) -> Result<Result<()>> {
        let offset = record.offset();
        let keeps_bad = !self.settings.stops_at_bad;
        let bad = match self.converter.push(&mut self.rows, partition, record, keeps_bad, patience).await {
            Err(refusal) if refusal.kind() == ErrorKind::Denied => {
                if !denied::is_bad(&self.registry, self.settings).await {
                    return Ok(Err(denied::waits_at(partition, offset, &refusal)));
                }
                self.converter.accept_denial();
                self.converter.push(&mut self.rows, partition, record, keeps_bad, patience).await?
            }
            pushed => pushed?,
        };

        if let Some(cause) = bad {
            let place = || format!("offset {offset} of partition {partition}");
            if !keeps_bad {
                let text = format!("the record at {} is bad: {cause}; without `--bad stop` it becomes a row", place());
                return Ok(Err(ErrorKind::Stopped.because(text)));
            }
            self.first_bad.get_or_insert_with(place);
            self.bad_records += 1;
        }
        self.count += 1;
        Ok(Ok(()))
    }

    fn advance(&mut self, partition: i32, to: Position) {
        if let Some(advance) = self.advances.get_mut(&partition).filter(|advance| to.offset > advance.to.offset) {
            advance.to = to;
        }
    }
}
