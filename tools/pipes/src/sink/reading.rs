//! Reads and translates the next batch while the last one is written.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Fetched, Reader, RecordRef};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::batch::{Batch, Entry, Fetch};
use super::changes::{Change, Fault, Translator};
use super::ledger::{Habits, Position, Positions};
use super::routes::Route;
use super::schemas::Schemas;
use super::settings::Settings;
use super::table::Table;
use crate::bad_records::{self, OnBad};
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::inputs::{self, Input, Progress};
use crate::pipe::Pipe;

/// While a topic waits for its table, the tables are looked at again after this time.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// A topic whose next record does not fit its table as it is.
pub(super) struct Misfit {
    pub(super) topic: String,
    pub(super) table: Arc<Table>,
    pub(super) finding: Finding,
}

pub(super) struct Reading {
    pipe: Pipe,
    on_bad: OnBad,
    reader: Reader,
    schemas: Schemas,
    topics: HashMap<String, Topic>,
    is_one_waiting: bool,
    batch: Batch,
}

struct Topic {
    id: String,
    translator: Translator,
    /// Whether no record has been read yet.
    is_unread: bool,
    /// For each partition: the next offset, and [`Position::swept_to`].
    partitions: Vec<(i64, i64)>,
}

impl Reading {
    /// Begins to read the topics that have a table. `positions` has each of their partitions.
    pub(super) async fn open(
        pipe: &Pipe,
        settings: &Settings,
        routes: &[Route],
        positions: &Positions,
    ) -> Result<Self> {
        let mut reader = pipe.client.consumer().reader()?;
        let mut topics = HashMap::new();
        for Route { input, table, is_alone } in routes {
            let Ok(table) = table else { continue };
            let (mut partitions, mut habits) = (Vec::new(), Habits::default());
            for partition in 0..input.partitions {
                let stored = &positions[&(input.name.clone(), partition)];
                check_id(input, stored)?;
                habits.has_envelopes |= stored.habits.has_envelopes;
                habits.has_other_keys |= stored.habits.has_other_keys;
                reader.add(&input.name, partition, stored.next).await.map_err(inputs::explain)?;
                partitions.push((stored.next.offset, stored.swept_to));
            }
            let translator = Translator::new(Arc::clone(table), settings, *is_alone, habits);
            topics.insert(input.name.clone(), Topic { id: input.id.clone(), translator, is_unread: true, partitions });
        }
        let (schemas, is_one_waiting) = (Schemas::new(&pipe.client), topics.len() < routes.len());
        let (pipe, on_bad) = (pipe.clone(), settings.on_bad);
        Ok(Self { pipe, on_bad, reader, schemas, topics, is_one_waiting, batch: Batch::default() })
    }

    /// Sends batches until the runner is told to stop, or the topics or tables need another look. The records before a
    /// failure are sent too.
    pub(super) async fn run(
        mut self,
        settings: Settings,
        inputs: Vec<Input>,
        progress: Progress,
        batches: mpsc::Sender<Batch>,
    ) -> Result<Option<Misfit>> {
        let (pipe, is_one_waiting) = (self.pipe.clone(), self.is_one_waiting);
        let mut over = pin!(async {
            tokio::select! {
                () = pipe.stopped() => {}
                () = inputs::watch(&pipe, &settings.topics, &inputs, &progress) => {}
                () = sleep(LOOK_AGAIN), if is_one_waiting => {}
            }
        });
        let ended = loop {
            // A batch takes what has arrived, and leaves as soon as the writer has room. No timer delays it.
            tokio::select! {
                biased;
                () = &mut over => break Ok(None),
                fetched = self.reader.next(), if !self.batch.is_full() => match self.take(fetched).await {
                    Ok(None) => {}
                    ended => break ended,
                },
                room = batches.reserve(), if !self.batch.entries.is_empty() => match room {
                    Ok(room) => room.send(std::mem::take(&mut self.batch)),
                    Err(_) => break Ok(None),
                },
            }
        };
        if !self.batch.entries.is_empty() {
            // A writer that has ended returns its own reason.
            drop(batches.send(self.batch).await);
        }
        ended
    }

    async fn take(&mut self, fetched: flowstone_client::Result<Fetched>) -> Result<Option<Misfit>> {
        let Fetched { batch: records, next, tombstones_removed_to, .. } = fetched.map_err(inputs::explain)?;
        let topic = self.topics.get_mut(records.topic()).expect("only these topics are read");
        let (offset, swept_to) = &mut topic.partitions[records.partition() as usize];
        *swept_to = tombstones_removed_to.min(*swept_to);
        let swept_to = *swept_to;
        if tombstones_removed_to > swept_to.max(*offset) {
            let (name, partition, table) = (records.topic(), records.partition(), &topic.translator.table.name);
            return Err(inputs::lost(&format!(
                "compaction has removed tombstones from partition {partition} of {name} that {table} may lack; empty it"
            )));
        }
        *offset = next.offset;
        self.schemas.load(&records).await?;
        let begins_with_tombstone = records.iter().next().map(|first| first.value_bytes().is_none());
        if begins_with_tombstone.is_some_and(|it| std::mem::take(&mut topic.is_unread) && it) {
            // The value that has told the units of its key is before the pipe's position.
            topic.translator.units = self.schemas.latest_units(records.topic()).await?;
        }

        let (Batch { text, entries, fetches, .. }, translator) = (&mut self.batch, &mut topic.translator);
        let (fetch, mut ended) = (fetches.len(), Ok(None));
        for (at, record) in records.iter().enumerate() {
            let change = match translate(&self.schemas, translator, record, text) {
                Ok(change) => change,
                Err(Fault::Bad(reason)) if self.on_bad == OnBad::Keep => Change::Reject(reason),
                Err(fault) => {
                    ended = halt(record, &translator.table, fault).map(Some);
                    break;
                }
            };
            entries.push(Entry { fetch, record: Some(at), change });
        }
        if matches!(ended, Ok(None)) {
            entries.push(Entry { fetch, record: None, change: Change::Nothing });
        }
        let end = Position { topic_id: topic.id.clone(), next, swept_to, habits: translator.habits };
        self.batch.push(Fetch { records, table: Arc::clone(&translator.table), end });
        // On a runtime with one thread, the writer must get its turn.
        tokio::task::yield_now().await;
        ended
    }
}

/// Fails if the position is one of an earlier topic of that name.
pub(super) fn check_id(input: &Input, position: &Position) -> Result<()> {
    match position.topic_id == input.id {
        true => Ok(()),
        false => Err(inputs::lost(&format!("{} was created anew, or is in another cluster", input.name))),
    }
}

fn translate(
    schemas: &Schemas,
    translator: &mut Translator,
    record: RecordRef<'_>,
    text: &mut Vec<u8>,
) -> Result<Change, Fault> {
    let plain = schemas.read(record)?;
    if plain.value.is_some() && plain.units.map(Arc::as_ptr) != translator.units.as_ref().map(Arc::as_ptr) {
        translator.units = plain.units.cloned();
    }
    translator.translate(plain.key.as_deref(), plain.value.as_deref(), text)
}

fn halt(record: RecordRef<'_>, table: &Arc<Table>, fault: Fault) -> Result<Misfit> {
    let place = bad_records::place(record);
    match fault {
        Fault::Bad(reason) => Err(bad_records::stop_at(record, &reason)),
        Fault::Misfit(finding) => {
            // Both have names from the record.
            let text = format!("at offset {}, {}", record.offset(), bad_records::tidy(&finding.text));
            let finding = Finding { text, sql: finding.sql.as_deref().map(bad_records::tidy), ..finding };
            Ok(Misfit { topic: record.topic().to_owned(), table: Arc::clone(table), finding })
        }
        Fault::Unordered => Err(Error::stop(format!(
            "{place} is a TRUNCATE, but {0} gets its rows from several partitions, which have no common order; trim each \
             partition to the record after its TRUNCATE, empty {0}, and reset the pipe for that table",
            table.name
        ))),
    }
}
