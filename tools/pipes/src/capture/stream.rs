//! Turns the replication into records, decides when they are committed, and watches the catalog meanwhile.
//!
//! The state that a commit stores is always that of the [last mark](Outbox::mark). So the stream can be cancelled at
//! any await, and [`Stream::finish`] still commits all whole transactions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flowstone_postgres::replication::Frame;
use flowstone_postgres::{Connection, Lsn, quote_text};
use foldhash::HashMap;
use tokio::time::{Instant, sleep_until, timeout};

use super::catalog::Catalog;
use super::chunk::Commit;
use super::envelope::Envelopes;
use super::feed::{Feed, Progress, now};
use super::outbox::{COMMIT_BYTES, Outbox, SPILL_BYTES};
use super::pgoutput::{self, Begin, Message, Operation, Rows};
use super::rules::{Rules, enforce};
use super::settings::Settings;
use super::state::{self, Committer, LastCommit, Position, Tables};
use super::table::{Decoding, Table};
use super::topics::Topic;
use crate::error::{Error, Result};
use crate::finding::Level;
use crate::pipe::Pipe;

/// Time between two looks at the slot.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// A server that does not answer such a look in this time hangs.
const POLL_MAX: Duration = Duration::from_secs(60);
/// Without records, the position is committed after this time or this much WAL, so that the slot can drop that.
const IDLE_COMMIT_EVERY: Duration = Duration::from_secs(10);
const IDLE_COMMIT_BYTES: u64 = 16 << 20;
/// With this much WAL to go, no reader is near the present. Commits may then wait.
const BACKLOG_BYTES: u64 = 1 << 20;
/// A chunk of this size is still in the processor's cache when the producer copies it.
const BACKLOG_CHUNK_BYTES: usize = 512 << 10;
/// The catalog is read for at most this share of the time, but at least every `LOOK_GAP_MAX`.
const LOOK_SHARE: u32 = 300;
const LOOK_GAP_MAX: Duration = Duration::from_secs(60);
/// The tables are stored with at least every so many commits, so that a start finds them near the end of the topic.
const TABLES_EVERY: u32 = 1000;

pub(super) struct Stream<'a> {
    pub(super) pipe: &'a Pipe,
    pub(super) settings: &'a Settings,
    /// For the catalog and the slot.
    pub(super) connection: Connection,
    pub(super) tables: Vec<Table>,
    pub(super) outbox: Outbox,
    pub(super) envelopes: Envelopes,
    /// The outbox has had each transaction that has committed before this position, and no later one.
    pub(super) lsn: Lsn,
    /// Whether `tables` has changed since the last commit.
    pub(super) is_changed: bool,
    pub(super) position: Position,
    by_oid: HashMap<u32, usize>,
    feed: Feed,
    progress: Arc<Progress>,
    frames: VecDeque<Bytes>,
    rows: Rows,
    /// The transaction whose changes are arriving.
    arriving: Option<Begin>,
    /// End of the WAL at the last poll.
    wal_end: Lsn,
    next_poll: Instant,
    /// Whether the last poll has asked for a commit.
    pub(super) is_commit_wanted: bool,
    /// When and at which position the last commit was handed over.
    last_commit: (Instant, Lsn),
    commits_without_tables: u32,
    looks: Looks,
    /// Warnings that have been given.
    warned: BTreeSet<String>,
}

/// The periodic comparison of the tables with the catalog.
struct Looks {
    /// A catalog that is compared once the stream has reached it. Before, a truncation in it may still be on its way.
    waiting: Option<Catalog>,
    next: Instant,
    fastest: Duration,
}

/// The sessions and the state with which a stream begins.
pub(super) struct Started {
    /// It has started to stream at `position`, which is committed.
    pub(super) replication: Connection,
    pub(super) connection: Connection,
    pub(super) committer: Committer,
    pub(super) position: Position,
    pub(super) tables: Vec<Table>,
    pub(super) warned: BTreeSet<String>,
}

impl<'a> Stream<'a> {
    pub(super) fn new(pipe: &'a Pipe, settings: &'a Settings, started: Started) -> Self {
        let Started { replication, connection, committer, position, tables, warned } = started;
        let (lsn, now) = (position.lsn().expect("the slot exists"), Instant::now());
        let progress = Arc::new(Progress { committed: lsn.0.into(), is_in_backlog: false.into() });
        Self {
            pipe,
            settings,
            connection,
            by_oid: tables.iter().enumerate().map(|(at, table)| (table.known.shape.oid, at)).collect(),
            tables,
            outbox: Outbox::start(pipe, committer, Arc::clone(&progress)),
            envelopes: Envelopes::new(&pipe.name, &position.choices.database),
            lsn,
            is_changed: false,
            position,
            feed: Feed::start(replication, Arc::clone(&progress)),
            progress,
            frames: VecDeque::new(),
            rows: Rows::default(),
            arriving: None,
            wal_end: lsn,
            next_poll: now,
            is_commit_wanted: false,
            last_commit: (now, lsn),
            commits_without_tables: 0,
            looks: Looks { waiting: None, next: now, fastest: LOOK_GAP_MAX },
            warned,
        }
    }

    pub(super) fn is_between_transactions(&self) -> bool {
        self.arriving.is_none()
    }

    /// Passes on exactly the transactions that have committed before `until`.
    pub(super) async fn advance_to(&mut self, until: Lsn) -> Result<()> {
        while !self.has_reached(until) {
            self.step(until).await?;
        }
        Ok(())
    }

    /// Waits for something to do, and does it. It passes on no transaction that has committed at or after `until`.
    pub(super) async fn step(&mut self, until: Lsn) -> Result<()> {
        if self.frames.is_empty() {
            let is_writing = !self.outbox.is_ready();
            tokio::select! {
                frames = self.feed.next() => self.frames = frames?.into(),
                ready = self.outbox.ready(), if is_writing => ready?,
                () = sleep_until(self.next_poll) => {}
            }
        }
        if self.poll().await? && self.looks.waiting.is_none() && Instant::now() >= self.looks.next {
            self.look().await?;
        }
        self.envelopes.set_now(now().as_nanos());
        while !self.has_reached(until)
            && let Some(frame) = self.frames.pop_front()
        {
            if !self.take(&frame, until).await? {
                self.frames.push_front(frame);
            }
            if self.is_between_transactions() {
                self.settle().await?;
            } else if self.outbox.chunk.bytes.len() >= SPILL_BYTES {
                self.outbox.spill().await?;
            }
        }
        if self.is_between_transactions() { self.settle().await } else { Ok(()) }
    }

    /// Commits up to the last mark, as soon as the commit before has ended.
    pub(super) async fn commit(&mut self) -> Result<()> {
        self.hand_over(false).await
    }

    /// Commits all whole transactions, and ends the sessions.
    pub(super) async fn finish(mut self) -> Result<()> {
        let commit = self.next_commit(false);
        self.outbox.finish(commit).await?;
        self.feed.finish().await;
        self.connection.close().await;
        Ok(())
    }

    /// Updates the status from the slot, if that is due. Returns whether it was.
    pub(super) async fn poll(&mut self) -> Result<bool> {
        if Instant::now() < self.next_poll {
            return Ok(false);
        }
        let sql = format!(
            "select pg_current_wal_flush_lsn(), restart_lsn from pg_replication_slots where active and slot_name = {}",
            quote_text(&self.position.choices.slot)
        );
        let hangs = |_| Error::passing(format!("PostgreSQL has not answered for {POLL_MAX:?}"));
        let row = timeout(POLL_MAX, self.connection.query(&sql)).await.map_err(hangs)??.pop();
        let Some(row) = row else { return Err(self.feed.ending().await) };
        self.wal_end = row.parse(0)?;
        self.next_poll = Instant::now() + POLL_EVERY;

        let (has_records, (committed_at, committed)) = (!self.outbox.chunk.entries.is_empty(), self.last_commit);
        let idle_bytes = self.lsn.0 - committed.0;
        self.is_commit_wanted = has_records
            || idle_bytes >= IDLE_COMMIT_BYTES
            || (idle_bytes > 0 && committed_at.elapsed() >= IDLE_COMMIT_EVERY);
        // WAL without changes of the tables is no lag, even before its position is committed.
        let passed = if has_records || !self.outbox.is_ready() { self.progress.committed() } else { self.lsn };
        let since = |lsn: Lsn| self.wal_end.0.saturating_sub(lsn.0);
        self.pipe.update(|status| {
            (status.lag_bytes, status.held_bytes) = (Some(since(passed)), row.parse(1).ok().map(since))
        });
        self.progress.is_in_backlog.store(self.is_in_backlog(), Ordering::Relaxed);
        if let Some(column) = self.envelopes.nulled.take() {
            self.warn_once(format!("NaN or an infinity in the column {column:?} is written as null, as in Debezium"));
        }
        Ok(true)
    }

    /// Compares the tables with a catalog that the stream has reached.
    pub(super) async fn follow(&mut self, catalog: &Catalog) -> Result<()> {
        // One that was read about the same time may be the older one.
        self.looks.waiting = None;
        let (pipe, settings, server_version) = (self.pipe, self.settings, self.connection.server_version());
        let findings = Rules { pipe: &pipe.name, settings, catalog, server_version }.findings(&|_| true);
        enforce(&findings)?;
        for finding in findings.iter().filter(|finding| finding.level == Level::Warning) {
            self.warn_once(finding.to_string());
        }
        for table in &mut self.tables {
            let (before, facts) = (table.known.clone(), &catalog.tables[&table.name]);
            table.follow(pipe, &mut self.connection, catalog, facts).await?;
            self.is_changed |= table.known != before;
        }
        Ok(())
    }

    pub(super) fn has_reached(&self, lsn: Lsn) -> bool {
        self.is_between_transactions() && self.lsn >= lsn
    }

    fn is_in_backlog(&self) -> bool {
        self.lsn.0 + BACKLOG_BYTES < self.wal_end.0
    }

    /// Handles a frame. Returns `false` if it is beyond `until`, and must be taken again.
    async fn take(&mut self, frame: &[u8], until: Lsn) -> Result<bool> {
        let (lsn, bytes) = match Frame::parse(frame)? {
            Frame::Data { lsn, message } => (lsn, message),
            Frame::Keepalive { .. } if !self.is_between_transactions() => return Ok(true),
            Frame::Keepalive { sent, .. } => {
                self.lsn = self.lsn.max(sent.min(until));
                return Ok(sent <= until);
            }
        };
        let damaged = || Error::stop(format!("PostgreSQL has sent a message at {lsn} that the pipe cannot read"));
        match pgoutput::parse(bytes, &mut self.rows).ok_or_else(damaged)? {
            Message::Begin(begin) if begin.commit >= until => {
                self.lsn = until;
                return Ok(false);
            }
            Message::Begin(begin) if begin.commit < self.lsn => {
                let (at, passed) = (begin.commit, self.lsn);
                return Err(Error::stop(format!(
                    "PostgreSQL has sent a transaction at {at}, after the position {passed}"
                )));
            }
            Message::Begin(begin) => {
                self.arriving = Some(begin);
                self.envelopes.begin(begin.time_us, begin.xid, self.lsn);
            }
            Message::Commit { end } => {
                let begin = self.arriving.take().ok_or_else(damaged)?;
                self.position.trail.last = Some(LastCommit { lsn: begin.commit.0, time_us: begin.time_us });
                self.lsn = end;
                self.outbox.mark();
            }
            Message::Origin { lsn, name } => self.envelopes.set_origin(&name, lsn),
            Message::Relation(relation) => {
                // Any change of a table's definition has it sent again.
                self.looks.next = Instant::now();
                if let Some(at) = self.by_oid.get(&relation.oid) {
                    self.tables[*at].announce(relation);
                }
            }
            Message::Change { table, operation } => {
                if let Some(at) = self.decodable(table).await? {
                    if self.tables[at].is_in_doubt && operation != Operation::Insert {
                        Box::pin(self.look_ahead(at)).await?;
                    }
                    if !self.tables[at].known.awaits_keyless_copy() {
                        self.change(at, lsn, operation, bytes)?;
                    }
                }
            }
            Message::Truncate(tables) => {
                for table in tables {
                    Box::pin(self.truncate(table, lsn)).await?;
                }
            }
            Message::Type => {}
        }
        Ok(true)
    }

    /// Returns the index of a table whose changes are passed on.
    async fn decodable(&mut self, oid: u32) -> Result<Option<usize>> {
        let Some(at) = self.by_oid.get(&oid).copied().filter(|at| !self.tables[*at].known.awaits_first_copy()) else {
            return Ok(None);
        };
        let table = &mut self.tables[at];
        if table.decoding.is_none() {
            let before = table.known.copy.clone();
            Box::pin(table.prepare(self.pipe, self.settings, &mut self.connection)).await?;
            self.is_changed |= table.known.copy != before;
        }
        Ok(Some(at))
    }

    /// Compares a table with a catalog that shows the arriving transaction. In a backlog, one serves all tables.
    async fn look_ahead(&mut self, at: usize) -> Result<()> {
        let (table, publication) = (&mut self.tables[at], &self.position.choices.publication);
        let Some(Begin { xid, .. }) = self.arriving.filter(|_| table.known.copy.is_none()) else { return Ok(()) };
        let present;
        let catalog = match &self.looks.waiting {
            Some(catalog) if catalog.shows(xid) => catalog,
            _ => {
                let names = std::slice::from_ref(&table.name);
                present = Catalog::showing(&mut self.connection, publication, names, xid).await?;
                &present
            }
        };
        table.look_ahead(self.pipe, &mut self.connection, catalog).await?;
        self.is_changed |= table.known.copy.is_some();
        Ok(())
    }

    fn change(&mut self, at: usize, lsn: Lsn, operation: Operation, message: &[u8]) -> Result<()> {
        let (table, chunk) = (&self.tables[at], &mut self.outbox.chunk);
        let Some(Decoding::As { layout, generated }) = &table.decoding else { return Ok(()) };
        for at in generated {
            for cells in [&mut self.rows.old, &mut self.rows.new].into_iter().filter(|cells| cells.len() > *at) {
                cells.remove(*at);
            }
        }
        let first = chunk.entries.len();
        self.envelopes.set_lsn(lsn);
        let written = self.envelopes.change(layout, operation, message, &self.rows, chunk);
        written.and_then(|()| table.check_sizes(chunk, first)).map_err(|cause| table.unwritable(lsn, cause))
    }

    async fn truncate(&mut self, oid: u32, lsn: Lsn) -> Result<()> {
        let Some(at) = self.decodable(oid).await? else { return Ok(()) };
        let table = &mut self.tables[at];
        (table.known.truncated_by, self.is_changed) = (self.arriving.map(|begin| begin.xid), true);
        let Some(Decoding::As { layout, .. }) = &table.decoding else { return Ok(()) };
        // The topic may have more partitions by now.
        table.topic = Topic::find(&self.pipe.client, &layout.route.topic).await?.unwrap_or(table.topic);
        self.envelopes.set_lsn(lsn);
        let written =
            self.envelopes.truncate(layout, table.topic.partitions, table.topic.is_compacted, &mut self.outbox.chunk);
        written.map_err(|cause| table.unwritable(lsn, cause))
    }

    /// Does what is due between two transactions.
    async fn settle(&mut self) -> Result<()> {
        if let Some(catalog) = self.looks.waiting.take_if(|catalog| catalog.lsn <= self.lsn) {
            Box::pin(self.follow(&catalog)).await?;
        }
        let (bytes, is_in_backlog) = (self.outbox.chunk.bytes.len(), self.is_in_backlog());
        self.progress.is_in_backlog.store(is_in_backlog, Ordering::Relaxed);
        let has_enough = bytes >= if is_in_backlog { BACKLOG_CHUNK_BYTES } else { 1 };
        if bytes >= COMMIT_BYTES || ((has_enough || self.is_commit_wanted || self.is_changed) && self.outbox.is_ready())
        {
            self.hand_over(is_in_backlog).await?;
        }
        Ok(())
    }

    async fn hand_over(&mut self, may_wait: bool) -> Result<()> {
        self.outbox.ready().await?;
        let commit = self.next_commit(may_wait);
        self.outbox.hand_over(Some(commit));
        Ok(())
    }

    async fn look(&mut self) -> Result<()> {
        let began = Instant::now();
        let catalog =
            Catalog::now(&mut self.connection, &self.position.choices.publication, &self.settings.tables).await?;
        self.looks.fastest = self.looks.fastest.min(began.elapsed());
        self.looks.next = Instant::now() + (self.looks.fastest * LOOK_SHARE).min(LOOK_GAP_MAX);
        self.looks.waiting = Some(catalog);
        Ok(())
    }

    fn next_commit(&mut self, may_wait: bool) -> Commit {
        self.position.lsn = Some(self.lsn.0);
        let has_tables = std::mem::take(&mut self.is_changed) || self.commits_without_tables >= TABLES_EVERY;
        self.commits_without_tables = if has_tables { 0 } else { self.commits_without_tables + 1 };
        (self.last_commit, self.is_commit_wanted) = ((Instant::now(), self.lsn), false);
        let tables = has_tables.then(|| stored(&self.tables));
        // A commit that took this one's place would lack the tables.
        let may_wait = may_wait && !has_tables;
        Commit { lsn: self.lsn, state: state::records(&self.position, tables.as_ref()), may_wait }
    }

    fn warn_once(&mut self, text: String) {
        if !self.warned.contains(&text) {
            self.pipe.warn(&text);
            self.warned.insert(text);
        }
    }
}

pub(super) fn stored(tables: &[Table]) -> Tables {
    tables.iter().map(|table| (table.name.to_string(), table.known.clone())).collect()
}
