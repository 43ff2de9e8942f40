//! [`State`]: the runs and tables of one replica's index.
//!
//! ```text
//!   | run ............ | run ...... | run | frozen table | table | not read yet | open transaction |
//!        ^ log start                                             ^ end          ^ last stable offset
//! ```

use std::ops::Range;
use std::sync::Arc;

use flowstone_protocol::{Offset, Term};
use flowstone_storage::Cleanness;

use crate::budget::Usage;
use crate::entry::{Entry, Wanted};
use crate::parts::Topic;
use crate::run::{Failed, Run};
use crate::span::Span;
use crate::table::Table;

/// Why an index is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The broker stops. The table is written.
    Save,
    /// The replica is deleted. The files are left as they are.
    Leave,
    /// The topic no longer has an index. The files are removed.
    Remove,
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) topic: Topic,
    /// Oldest first.
    pub(crate) runs: Arc<[Arc<Run>]>,
    /// The table that is being written.
    pub(crate) frozen: Option<Arc<Table>>,
    pub(crate) table: Table,
    /// Rises whenever entries are discarded. Work that began in an earlier generation is void.
    pub(crate) generation: u64,
    /// The term in which this replica leads and has compared the index with its log. A leader's log loses nothing.
    pub(crate) checked_in: Option<Term>,
    /// How far the log was compacted at the last read.
    pub(crate) cleanness: Cleanness,
    /// The leader's last answer about a mirror's skipped offsets, after the term and the `sound_from` of that time.
    pub(crate) skipped_to: Option<((Option<Term>, Offset), Offset)>,
    /// Offsets at which no record has the id of a request or an append. They begin where this generation began to read.
    pub(crate) without_ids: Range<Offset>,
    pub(crate) is_open: bool,
    /// Whether the index has reached the last stable offset in this generation.
    pub(crate) has_caught_up: bool,
    /// Whether the folder may have files that are no longer needed.
    pub(crate) is_untidy: bool,
    pub(crate) stop: Option<Stop>,
    pub(crate) rebuilds: u64,
    pub(crate) copies: u64,
    pub(crate) read_problem: Option<String>,
    pub(crate) write_problem: Option<String>,
}

impl State {
    pub(crate) fn new(topic: Topic) -> Self {
        Self {
            topic,
            runs: Arc::default(),
            frozen: None,
            table: Table::new(Span::at(Offset::ZERO)),
            generation: 0,
            checked_in: None,
            cleanness: Cleanness { clean_to: Offset::ZERO, dropped_to: Offset::ZERO },
            skipped_to: None,
            without_ids: Offset::ZERO..Offset::ZERO,
            is_open: false,
            has_caught_up: false,
            is_untidy: false,
            stop: None,
            rebuilds: 0,
            copies: 0,
            read_problem: None,
            write_problem: None,
        }
    }

    /// Returns the span of the whole index.
    pub(crate) fn span(&self) -> Span {
        let spans = self.runs.iter().map(|run| run.span).chain(self.tables().map(|table| table.span));
        let span = spans.reduce(Span::and).expect("there is always a table");
        Span { start: span.start.max(span.from), ..span }
    }

    /// Returns the tables, oldest first.
    pub(crate) fn tables(&self) -> impl DoubleEndedIterator<Item = &Table> {
        self.frozen.as_deref().into_iter().chain([&self.table])
    }

    /// Discards all entries but those of `runs`. Without runs, the index continues at `start`.
    pub(crate) fn reset(&mut self, runs: Arc<[Arc<Run>]>, start: Offset) {
        self.table = Table::new(runs.last().map_or(Span::at(start), |last| last.span.after()));
        (self.runs, self.frozen) = (runs, None);
        self.without_ids = self.table.span.to..self.table.span.to;
        self.generation += 1;
        (self.has_caught_up, self.is_untidy) = (false, true);
    }

    /// Sets the table aside for writing, and begins the next.
    pub(crate) fn freeze(&mut self, log_start: Offset) {
        assert!(self.frozen.is_none(), "one table is written at a time");
        let span = &mut self.table.span;
        span.start = span.start.max(log_start.min(span.to));
        let next = Table::new(span.after());
        self.frozen = Some(Arc::new(std::mem::replace(&mut self.table, next)));
    }

    /// Puts `run` in the place of the frozen table or of the runs that it covers. Drops the runs below its log start.
    pub(crate) fn install(&mut self, run: Arc<Run>) {
        let Span { from, to, start, .. } = run.span;
        self.frozen.take_if(|table| table.span.to == to);
        let older = self.runs.iter().filter(|other| other.span.to <= from && other.span.to > start);
        let newer = self.runs.iter().filter(|other| other.span.from >= to);
        self.runs = older.chain([&run]).chain(newer).cloned().collect();
    }

    pub(crate) fn position_of(&self, run: &Arc<Run>) -> Option<usize> {
        self.runs.iter().position(|other| Arc::ptr_eq(other, run))
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage {
            tables: self.tables().map(Table::memory_bytes).sum(),
            writable: if self.frozen.is_none() { self.table.memory_bytes() } else { 0 },
            roots: self.runs.iter().map(|run| run.memory_bytes()).sum(),
        }
    }

    /// Returns why the index does not advance.
    pub(crate) fn problem(&self) -> Option<&String> {
        self.write_problem.as_ref().or(self.read_problem.as_ref())
    }

    /// Searches the tables. The rest of the search needs no lock.
    pub(crate) fn begin_search(&self, wanted: Wanted) -> Search {
        let mut in_tables = Vec::new();
        if wanted.is_newest_first {
            self.tables().rev().for_each(|table| table.search(&wanted, &mut in_tables));
        } else {
            self.tables().for_each(|table| table.search(&wanted, &mut in_tables));
        }
        Search { wanted, in_tables, runs: Arc::clone(&self.runs) }
    }
}

/// A search in the index as it was at one moment.
#[derive(Debug)]
pub(crate) struct Search {
    wanted: Wanted,
    in_tables: Vec<Entry>,
    runs: Arc<[Arc<Run>]>,
}

impl Search {
    /// Searches the runs, and returns all entries in the wanted order. Waits for the disk only if `may_wait` is set.
    pub(crate) fn finish(&self, may_wait: bool) -> Result<Vec<Entry>, Failed> {
        let search = |run: &Arc<Run>, found: &mut Vec<Entry>| {
            run.search(&self.wanted, may_wait, found).map_err(|fault| Failed { run: Arc::clone(run), fault })
        };
        let mut found = Vec::new();
        if self.wanted.is_newest_first {
            found.clone_from(&self.in_tables);
            self.runs.iter().rev().try_for_each(|run| search(run, &mut found))?;
        } else {
            self.runs.iter().try_for_each(|run| search(run, &mut found))?;
            self.wanted.take(self.in_tables.iter().copied(), &mut found);
        }
        Ok(found)
    }
}
