//! Writes batches, each in one transaction with its positions, and finds the bad records in a batch that fails.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flowstone_client::RecordRef;
use flowstone_postgres::{Connection, push_copy_text, quote_text};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::batch::{Batch, Entry};
use super::changes::Change;
use super::ledger::{self, Positions, REJECTED};
use super::plan::Plan;
use super::script::{Miss, Rows, Script};
use super::table::Table;
use super::values;
use crate::bad_records::{self, OnBad};
use crate::error::{Error, Result};
use crate::inputs::Progress;
use crate::pipe::Pipe;

/// An idle writer finds out within this time that it has lost its connection, and with it the pipe's lock.
const PING_EVERY: Duration = Duration::from_secs(2);
/// Number of transactions after which temporary tables are freed of their dead rows.
const TIDY_EVERY: u64 = 64;
/// The beginnings of the SQLSTATEs that blame a record: two spellings of one key in a batch, a wrong value, a constraint,
/// and a value that is too large for an index.
const OF_RECORDS: [&str; 4] = ["21", "22", "23", "54000"];

pub(super) struct Writer<'a> {
    pub(super) pipe: &'a Pipe,
    pub(super) connection: &'a mut Connection,
    pub(super) on_bad: OnBad,
    /// Whether the table of bad records exists, even if the pipe no longer adds to it.
    pub(super) has_rejected: bool,
    pub(super) positions: Positions,
    pub(super) progress: Progress,
    pub(super) transactions: u64,
}

/// How a transaction, or all writing, has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Written {
    All,
    /// A table was altered, so the records after the stored positions must be translated again.
    Outdated,
}

impl Writer<'_> {
    pub(super) async fn run(mut self, mut batches: mpsc::Receiver<Batch>) -> Result<Written> {
        loop {
            match timeout(PING_EVERY, batches.recv()).await {
                Ok(Some(batch)) => {
                    if self.write(batch, !batches.is_empty()).await? == Written::Outdated {
                        return Ok(Written::Outdated);
                    }
                }
                Ok(None) => return Ok(Written::All),
                Err(_) => drop(self.connection.execute("SELECT").await?),
            }
        }
    }

    /// Halves what fails, and keeps the order. That also gets changes past a constraint which only their reordering broke.
    async fn write(&mut self, mut batch: Batch, is_followed: bool) -> Result<Written> {
        let mut parts = Vec::from_iter(std::iter::once(0..batch.entries.len()));
        while let Some(Range { start, end }) = parts.pop() {
            let reason = match self.commit(&batch, &batch.entries[start..end], is_followed).await? {
                Ok(Written::All) => continue,
                Ok(Written::Outdated) => return Ok(Written::Outdated),
                Err(reason) => reason,
            };
            if end - start > 1 {
                parts.extend([start.midpoint(end)..end, start..start.midpoint(end)]);
                continue;
            }
            let entry = &batch.entries[start];
            if self.is_outdated(&batch.fetches[entry.fetch].table).await? {
                return Ok(Written::Outdated);
            }
            match batch.record(entry).filter(|_| !matches!(entry.change, Change::Reject(_))) {
                None => return Err(Error::stop(format!("the pipe cannot write its own tables: {reason}"))),
                Some(record) if self.on_bad == OnBad::Stop => return Err(bad_records::stop_at(record, &reason)),
                Some(_) => batch.entries[start].change = Change::Reject(reason),
            }
            parts.push(start..end);
        }
        Ok(Written::All)
    }

    /// The inner error is why the database does not take one of the records.
    ///
    /// If another batch is waiting, the commit does not wait for the disk: the last one's flush covers it. A crash
    /// loses rows only together with their positions.
    async fn commit(&mut self, batch: &Batch, entries: &[Entry], is_followed: bool) -> Result<Result<Written, String>> {
        let ends = entries.chunk_by(|a, b| a.fetch == b.fetch).filter_map(<[Entry]>::last);
        let moved: Positions = ends.map(|entry| batch.position_after(entry)).collect();
        let script = self.script(batch, entries, &moved);
        let data = Vec::from_iter(script.data.iter().map(Vec::as_slice));
        let commit = if is_followed { "SET LOCAL synchronous_commit = off; COMMIT" } else { "COMMIT" };
        let outcome = match self.connection.copy_in(&script.sql, &data).await.map(|counts| script.miss(&counts)) {
            Ok(None) => self.connection.execute(commit).await.map(|_| None),
            other => other,
        };
        if outcome.as_ref().map_or_else(|error| !error.is_retriable(), Option::is_some) {
            self.connection.execute("ROLLBACK").await?;
        }

        match outcome {
            Ok(None) => self.count(batch, entries, moved),
            Ok(Some(Miss::Position)) => return Err(Error::passing("another runner has moved the pipe's position")),
            Ok(Some(Miss::Definition)) => return Ok(Ok(Written::Outdated)),
            Ok(Some(Miss::Record(reason))) => return Ok(Err(reason.to_owned())),
            Err(error) if error.is_retriable() => return Err(error.into()),
            Err(error) => {
                // The detail and the context would repeat the whole row.
                if let Some(error) = error.server().filter(|it| OF_RECORDS.iter().any(|code| it.code.starts_with(code)))
                {
                    return Ok(Err(error.message.clone()));
                }
                let tables = BTreeMap::from_iter(batch.fetches.iter().map(|fetch| (fetch.table.oid, &fetch.table)));
                for table in tables.into_values() {
                    if self.is_outdated(table).await? {
                        return Ok(Ok(Written::Outdated));
                    }
                }
                return Err(error.into());
            }
        }
        Ok(Ok(Written::All))
    }

    fn script(&mut self, batch: &Batch, entries: &[Entry], moved: &Positions) -> Script {
        self.transactions += 1;
        let mut script = Script::new(self.transactions.is_multiple_of(TIDY_EVERY));
        for (place, position) in moved {
            let expected = self.positions[place].next.offset;
            script.expect(&ledger::moving(&self.pipe.name, place, expected, position), 1, Miss::Position);
        }

        let mut plans: BTreeMap<u32, Plan<'_>> = BTreeMap::new();
        for entry in entries {
            let Some(record) = batch.record(entry) else { continue };
            if self.has_rejected && record.value_bytes().is_none() && record.is_erasure() {
                script.run(&self.erasing(record));
            }
            if let Change::Reject(reason) = &entry.change {
                self.reject(record, reason, &mut script);
            } else {
                let table = &*batch.fetches[entry.fetch].table;
                plans.entry(table.oid).or_insert_with(|| Plan::new(table, &batch.text)).add(&entry.change, &mut script);
            }
        }
        plans.into_values().for_each(|plan| plan.finish(&mut script));
        script
    }

    fn reject(&self, record: RecordRef<'_>, reason: &str, script: &mut Script) {
        let (pipe, topic) = (&self.pipe.name, record.topic());
        let mut line = format!("{pipe}\t{topic}\t{}\t{}\t", record.partition(), record.offset()).into_bytes();
        // The row of an erasure only says where it is. Its key, and a reason that may quote the key, are not kept.
        let (key, reason) = match record.is_erasure() {
            true => (None, "an erasure could not be repeated in the table"),
            false => (record.key_bytes(), reason),
        };
        for bytes in [key, record.value_bytes()] {
            values::push_bytes(&mut line, bytes);
            line.push(b'\t');
        }
        push_copy_text(&mut line, bad_records::tidy(reason).as_bytes());
        line.push(b'\n');
        let mut rows = Rows::default();
        rows.push(&line);
        script.copy(REJECTED, "pipe, topic, partition, record_offset, key, value, reason", rows);
    }

    /// Returns the statement that deletes the bad records of an erased key.
    fn erasing(&self, erasure: RecordRef<'_>) -> String {
        let key = values::hex(erasure.key_bytes().unwrap_or_default());
        let [pipe, topic, key] = [&self.pipe.name, erasure.topic(), &key].map(quote_text);
        format!("DELETE FROM {REJECTED} WHERE pipe = {pipe} AND topic = {topic} AND key = {key}")
    }

    /// Takes note of a commit.
    fn count(&mut self, batch: &Batch, entries: &[Entry], moved: Positions) {
        let mut written = 0;
        for entry in entries.iter().filter(|entry| entry.record.is_some()) {
            match &entry.change {
                Change::Reject(reason) if let Some(record) = batch.record(entry) => {
                    bad_records::count(self.pipe, record, reason, REJECTED);
                }
                _ => written += 1,
            }
        }
        self.pipe.update(|status| status.records += written);
        moved.iter().for_each(|((topic, partition), it)| self.progress.set(topic, *partition, it.next.offset));
        self.positions.extend(moved);
    }

    async fn is_outdated(&mut self, table: &Table) -> Result<bool> {
        Ok(Table::load(self.connection, &table.name).await?.as_ref() != Ok(table))
    }
}
