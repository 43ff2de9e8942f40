//! Copies tables in rounds. Each round has a snapshot of its own, which fits the stream exactly:
//!
//! 1. A temporary slot gives a snapshot, and the position at which it was taken.
//! 2. The stream goes on to that position, and pauses there.
//! 3. Rows are copied in the order of their key. Each commit stores the last key.
//!
//! So no snapshot is held for long, and a crash only ends a round.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_postgres::{Connection, Lsn, quote_name, quote_text};
use tokio::time::{Instant, timeout};

use super::catalog::{Catalog, Facts, joined};
use super::drift::Shape;
use super::feed::now;
use super::layout::{Draft, Layout};
use super::outbox::COMMIT_BYTES;
use super::slot::Identity;
use super::state::Copying;
use super::stream::Stream;
use super::tuple::CopiedRow;
use super::types::Resolver;
use crate::database;
use crate::error::{Error, Result};
use crate::status::{Snapshot, State};

/// Time after which a round ends at its next commit.
const ROUND: Duration = Duration::from_secs(60);
/// Time between two looks at what a new slot waits for.
const BLOCKED_LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time between two signs of life in the copier's session, while the stream goes on to its snapshot.
const PING_EVERY: Duration = Duration::from_secs(5);
const BLOCKED_NOTE_AFTER: Duration = Duration::from_secs(5);
const BLOCKED: &str = "the copy";
/// The id of the copier's process follows it.
const SLOT_PREFIX: &str = "flowstone_copy_";

/// What the status counts across the rounds, until no table is left.
#[derive(Default)]
pub(super) struct Tally {
    tables_done: u64,
    /// Number of rows in the tables that are done.
    rows: u64,
}

struct Round<'r, 'a> {
    stream: &'r mut Stream<'a>,
    tally: &'r mut Tally,
    copier: Connection,
    ends: Instant,
}

pub(super) fn is_needed(stream: &Stream<'_>) -> bool {
    stream.tables.iter().any(|table| table.known.copy.is_some())
}

/// Runs one round. A table that cannot be copied now is left for the next one.
pub(super) async fn round(stream: &mut Stream<'_>, tally: &mut Tally) -> Result<()> {
    stream.pipe.update(|status| status.state = State::Snapshot);
    // A sort would read the whole table in each round.
    let target = stream.settings.sessions().setting("enable_sort", "off").setting("row_security", "off");
    let mut copier = Connection::open_replication(&database::watched(target)).await?;
    let Identity { system, timeline, .. } = Identity::read(&mut copier).await?;
    if (&system, timeline) != (&stream.position.system, stream.position.timeline) {
        return Err(Error::passing("the copy has reached another PostgreSQL than the stream, as after a failover"));
    }
    let pid: u32 = copier.query_one("select pg_backend_pid()").await?.parse(0)?;
    let at = take_snapshot(stream, &mut copier, pid).await?;
    // The transaction keeps the snapshot. The slot would only hold WAL.
    copier.execute(&format!("select pg_drop_replication_slot('{SLOT_PREFIX}{pid}')")).await?;
    if stream.lsn > at {
        return Ok(());
    }
    let mut pinged = Instant::now();
    while !stream.has_reached(at) {
        stream.step(at).await?;
        if pinged.elapsed() >= PING_EVERY {
            copier.execute("select").await?;
            pinged = Instant::now();
        }
    }
    assert_eq!(stream.lsn, at, "the stream has passed the snapshot");
    let catalog =
        Catalog::in_snapshot(&mut copier, &stream.settings.publication(&stream.pipe.name), &stream.settings.tables)
            .await?;
    stream.follow(&catalog).await?;
    stream.envelopes.begin(now().as_micros() as i64, catalog.next_xid, at);
    stream.envelopes.set_lsn(at);

    let mut round = Round { stream, tally, copier, ends: Instant::now() + ROUND };
    for at in 0..round.stream.tables.len() {
        if round.stream.tables[at].known.copy.is_some() && Instant::now() < round.ends {
            round.copy(at, &catalog).await?;
        }
    }
    round.copier.close().await;
    stream.commit().await?;
    if !is_needed(stream) {
        stream.outbox.ready().await?;
        let Tally { tables_done, rows } = std::mem::take(tally);
        stream.pipe.note(&format!("the copy is complete (tables: {tables_done}, rows: {rows})"));
        stream.pipe.update(|status| (status.state, status.snapshot) = (State::Running, None));
    }
    Ok(())
}

/// Begins a transaction with the snapshot of a new slot, and returns the slot's position.
///
/// A new slot waits for the transactions that are open. Its position will be after their end, so the stream need not
/// wait with it.
async fn take_snapshot(stream: &mut Stream<'_>, copier: &mut Connection, pid: u32) -> Result<Lsn> {
    copier.execute("begin read only isolation level repeatable read").await?;
    let sql = format!("CREATE_REPLICATION_SLOT {SLOT_PREFIX}{pid} TEMPORARY LOGICAL pgoutput USE_SNAPSHOT");
    let (mut creating, began) = (pin!(copier.query_one(&sql)), Instant::now());
    loop {
        if let Ok(created) = timeout(BLOCKED_LOOK_EVERY, &mut creating).await {
            stream.pipe.obstacle(BLOCKED, None);
            return Ok(created?.parse(1)?);
        }
        let sql = format!("select pg_current_wal_flush_lsn(), array_to_string(pg_blocking_pids({pid}), ', ')");
        let row = stream.connection.query_one(&sql).await?;
        if !row.text(1).is_empty() {
            stream.advance_to(row.parse(0)?).await?;
            if began.elapsed() >= BLOCKED_NOTE_AFTER {
                let text = format!("the copy waits for the open transaction of PostgreSQL's process {}", row.text(1));
                stream.pipe.obstacle(BLOCKED, Some(&text));
            }
        }
    }
}

impl Round<'_, '_> {
    async fn copy(&mut self, at: usize, catalog: &Catalog) -> Result<()> {
        let facts = &catalog.tables[&self.stream.tables[at].name];
        self.report(at, catalog, self.stream.tables[at].known.copy.as_ref().map_or(0, |copy| copy.rows));
        self.copier.execute("savepoint unlocked").await?;
        if self.lock(facts).await? {
            let layout = self.layout(at, facts).await?;
            if !self.copy_rows(at, &layout, catalog).await? {
                return Ok(());
            }
        }
        self.copier.execute("rollback to unlocked; release unlocked").await?;
        Ok(())
    }

    async fn layout(&mut self, at: usize, facts: &Facts) -> Result<Arc<Layout>> {
        let (pipe, settings, table) = (self.stream.pipe, self.stream.settings, &self.stream.tables[at]);
        if let Some(foreseen) = &table.foreseen {
            return Ok(Arc::clone(&foreseen.layout));
        }
        let resolver = Resolver::read(&mut self.stream.connection, settings, &facts.attributes()).await?;
        table.register(pipe, settings, Draft::of_catalog(pipe, &resolver, facts), Some(facts)).await
    }

    /// Locks the table against `ALTER TABLE`. Returns `false` if one is at work, or has come after the snapshot. A
    /// table that it has rewritten looks empty in the snapshot.
    async fn lock(&mut self, facts: &Facts) -> Result<bool> {
        let (pipe, table) = (self.stream.pipe, &facts.root.name);
        // The key's order is that of its own operators, so those must be found for the comparison with the last key.
        let sql = format!(
            "set local lock_timeout = '1s'; lock table {} in access share mode; set local search_path = pg_catalog{}",
            facts.scope(),
            facts.key_schemas
        );
        let part = format!("the copy of {table}");
        match self.copier.execute(&sql).await {
            Err(error) if matches!(error.code(), Some("55P03" | "42P01")) => {
                pipe.obstacle(&part, Some(&format!("{part} waits for a lock of another session")));
                return Ok(false);
            }
            locked => locked?,
        };
        pipe.obstacle(&part, None);
        let publication = self.stream.settings.publication(&pipe.name);
        let present = Catalog::now(&mut self.stream.connection, &publication, std::slice::from_ref(table)).await?;
        Ok(present.tables.get(table).is_some_and(|present| Shape::of(present) == Shape::of(facts)))
    }

    /// Returns `false` if the round has ended before the table.
    async fn copy_rows(&mut self, at: usize, layout: &Layout, catalog: &Catalog) -> Result<bool> {
        let table = &self.stream.tables[at];
        let (copy, topic, lsn) = (table.known.copy.clone().unwrap_or_default(), table.topic, self.stream.lsn);
        self.copier.start_copy(&statement(&catalog.tables[&table.name], &copy.after)).await?;
        self.stream.envelopes.set_now(now().as_nanos());
        if copy.empties {
            self.stream.envelopes.snapshot = "true";
            let chunk = &mut self.stream.outbox.chunk;
            let written = self.stream.envelopes.truncate(layout, topic.partitions, topic.is_compacted, chunk);
            written.map_err(|cause| self.stream.tables[at].unwritable(lsn, cause))?;
        }
        let is_last_table = self.stream.tables.iter().filter(|table| table.known.copy.is_some()).count() == 1;
        let (mut reader, mut rows) = (CopiedRow::default(), copy.rows);
        let mut next = self.copier.next_copied().await?;
        while let Some(line) = next {
            next = self.copier.buffered_copied()?;
            if next.is_none() {
                next = self.copier.next_copied().await?;
                self.stream.envelopes.set_now(now().as_nanos());
            }
            let Stream { tables, outbox, envelopes, .. } = &mut *self.stream;
            let damaged =
                || Error::stop(format!("PostgreSQL has sent a row of {} that the pipe cannot read", layout.table));
            let row = reader.read(&line, layout.fields.len()).ok_or_else(damaged)?;
            envelopes.snapshot = match (rows, &next) {
                (_, None) if is_last_table => "last",
                (_, None) => "last_in_data_collection",
                (0, _) if self.tally.rows == 0 => "first",
                (0, _) => "first_in_data_collection",
                _ => "true",
            };
            let (table, first) = (&mut tables[at], outbox.chunk.entries.len());
            let written =
                envelopes.read(layout, row, &mut outbox.chunk).and_then(|()| table.check_sizes(&outbox.chunk, first));
            written.map_err(|cause| table.unwritable(lsn, cause))?;
            rows += 1;
            if outbox.chunk.bytes.len() < COMMIT_BYTES || next.is_none() {
                continue;
            }
            if layout.key.is_empty() {
                outbox.spill().await?;
            } else {
                let after =
                    layout.key.iter().map(|at| String::from_utf8_lossy(row.text(*at).unwrap_or_default()).into_owned());
                self.mark(at, Some(Copying { after: after.collect(), rows, ..Copying::default() }));
                self.stream.commit().await?;
                if Instant::now() >= self.ends {
                    return Ok(false);
                }
            }
            self.report(at, catalog, rows);
            self.stream.poll().await?;
        }
        self.mark(at, None);
        (self.tally.tables_done, self.tally.rows) = (self.tally.tables_done + 1, self.tally.rows + rows);
        self.stream.poll().await?;
        // Such a commit stores the state of all tables, so small tables share one.
        if self.stream.is_commit_wanted || self.stream.outbox.chunk.bytes.len() >= COMMIT_BYTES {
            self.stream.commit().await?;
        }
        Ok(true)
    }

    fn mark(&mut self, at: usize, copy: Option<Copying>) {
        (self.stream.tables[at].known.copy, self.stream.is_changed) = (copy, true);
        self.stream.outbox.mark();
    }

    /// Shows that `rows` rows of the table `at` are copied.
    fn report(&self, at: usize, catalog: &Catalog, rows: u64) {
        let left = Vec::from_iter(self.stream.tables.iter().filter(|table| table.known.copy.is_some()));
        let estimated: Option<u64> = left.iter().map(|table| catalog.tables[&table.name].rows_estimated()).sum();
        let snapshot = Snapshot {
            table: self.stream.tables[at].name.to_string(),
            tables_done: self.tally.tables_done,
            tables: self.tally.tables_done + left.len() as u64,
            rows: self.tally.rows + rows,
            rows_estimated: estimated.map(|estimated| self.tally.rows + estimated.max(rows)),
        };
        self.stream.pipe.update(|status| status.snapshot = Some(snapshot));
    }
}

/// Returns the `COPY` of the rows whose key comes after `after`, or of all rows if that is empty.
fn statement(facts: &Facts, after: &[String]) -> String {
    let columns = joined(facts.captured_columns().map(|column| quote_name(&column.attribute.name)));
    let key = joined(facts.key_columns().map(|column| quote_name(&column.attribute.name)));
    let values =
        facts.key_columns().zip(after).map(|(column, value)| format!("{}::{}", quote_text(value), column.type_name));
    let rest = if after.is_empty() { String::new() } else { format!(" where ({key}) > ({})", joined(values)) };
    let order = if key.is_empty() { String::new() } else { format!(" order by {key}") };
    format!("copy (select {columns} from {}{rest}{order}) to stdout", facts.scope())
}
