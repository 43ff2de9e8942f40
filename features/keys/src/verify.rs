//! Compares an index with its log, while both are in use.
//!
//! One pass over the log looks up each of its entries. One pass over the index checks every block, and counts: the
//! index must have no more than the log has confirmed. Writes in between can only lower the second counts, so they
//! cause no false alarm.

use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_replication::ReadRequest;

use crate::batches::Digest;
use crate::entry::{Entry, KeyHash, Wanted};
use crate::lookup::{Call, Found};
use crate::merge::Merged;
use crate::purge::is_erased;
use crate::run::{Cursor, Failed, Fault};
use crate::shared::{Shared, explain};

const PROBLEMS_MAX: usize = 10;
/// Number of the index's entries that one job counts.
const STEP_ENTRIES: usize = 1 << 18;

/// The result of [`Index::verify`](crate::Index::verify).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// First offset that was compared.
    pub from: Offset,
    /// Offset after the last one that was compared.
    pub to: Offset,
    /// Number of the log's entries that the index has.
    pub entries: u64,
    /// Number of keys whose newest record has a value.
    pub keys: u64,
    /// Number of runs whose blocks were checked.
    pub runs: usize,
    /// Number of records whose key is null or belongs to another partition.
    pub misplaced: u64,
    /// The first differences and damage, in words. Empty if the index agrees with the log.
    pub problems: Vec<String>,
}

/// Why a pass has ended early.
enum Ended {
    Run(Failed),
    Error(Error),
}

impl From<Failed> for Ended {
    fn from(failed: Failed) -> Self {
        Self::Run(failed)
    }
}

impl From<Error> for Ended {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

struct Verification<'a> {
    shared: &'a Arc<Shared>,
    generation: u64,
    verified: Verified,
    /// Whether the log lacks records of which the index may have entries.
    has_holes: bool,
}

/// Verifies the index up to the last stable offset, and has it rebuilt if it is wrong.
pub(crate) async fn verify(
    shared: &Arc<Shared>,
    progress: &(dyn Fn(Offset, Offset) + Sync),
) -> Result<Verified, Error> {
    let Found { span, generation, .. } = catch_up(shared).await?;
    let status = shared.parts.replica.status();
    let from = status.log_start.max(span.start);
    let verified = Verified { from, to: span.to.min(status.last_stable_offset).max(from), ..Verified::default() };
    let mut this = Verification { shared, generation, verified, has_holes: false };
    let passed = match this.pass_over_log(progress).await {
        Ok(()) => this.pass_over_index().await,
        ended => ended,
    };
    let mut verified = this.verified;
    if shared.state.lock().generation != generation {
        return Err(interrupted(shared, "it has begun to be rebuilt"));
    }
    match passed {
        Ok(()) => {}
        Err(Ended::Error(error)) => return Err(error),
        Err(Ended::Run(failed)) => {
            // Earlier runs may be damaged too, so all are rebuilt below.
            let problem = explain(&failed);
            if !matches!(failed.fault, Fault::Damaged(_)) || shared.state.lock().position_of(&failed.run).is_none() {
                return Err(interrupted(shared, &problem));
            }
            verified.problems.push(problem);
        }
    }
    verified.problems.truncate(PROBLEMS_MAX);
    if let Some(problem) = verified.problems.first() {
        shared.change(|state| (state.generation == generation).then(|| shared.rebuild(state, 0, problem)));
    }
    Ok(verified)
}

impl Verification<'_> {
    async fn pass_over_log(&mut self, progress: &(dyn Fn(Offset, Offset) + Sync)) -> Result<(), Ended> {
        let (shared, to) = (self.shared, self.verified.to);
        let (partition, topic) = (shared.parts.partition, shared.state.lock().topic);
        let mut from = self.verified.from;
        loop {
            from = from.max(shared.parts.replica.status().log_start);
            progress(from.min(to), to);
            if from >= to || self.verified.problems.len() >= PROBLEMS_MAX {
                return Ok(());
            }
            let request = ReadRequest::new(from, shared.parts.settings.read_bytes_max);
            let read = shared.receive(shared.read(ReadRequest { any_replica: true, committed: true, ..request })).await;
            let answer = match read {
                _ if shared.parts.replica.status().log_start > from => continue,
                read => read?,
            };
            let mut digest = shared.parse(answer, move |answer| Digest::of(answer, from, partition, topic)).await?;
            if digest.to == from {
                return Err(interrupted(shared, "the replica was reopened").into());
            }
            from = digest.to;
            self.has_holes |= digest.holes_to.is_some();
            self.verified.misplaced += digest.misplaced;
            digest.entries.retain(|entry| entry.offset() < to);
            let (job, mut verified) = (Arc::clone(shared), self.verified.clone());
            let compare = move || {
                digest.entries.iter().try_for_each(|entry| look_up(&job, *entry, &mut verified)).map(|()| verified)
            };
            self.verified = shared.parts.budget.searching.run(&*shared.parts.env, compare).await?;
        }
    }

    async fn pass_over_index(&mut self) -> Result<(), Ended> {
        let shared = self.shared;
        // The index must know every record in whose favour compaction has removed one during the first pass.
        if catch_up(shared).await?.generation != self.generation {
            return Ok(());
        }
        let offsets = shared.parts.replica.status().log_start.max(self.verified.from)..self.verified.to;
        let mut unfinished = {
            let state = shared.state.lock();
            self.verified.runs = state.runs.len();
            let tables = state.tables().map(|table| Cursor::of_sorted(table.entries.iter().copied().collect()));
            Some(Merged(state.runs.iter().cloned().map(Cursor::of_run).chain(tables).collect()))
        };
        let (mut entries, mut keys) = (0, 0);
        while let Some(mut merged) = unfinished {
            let (offsets, erasures) = (offsets.clone(), shared.parts.replica.erasures());
            let step = move || -> Result<_, Failed> {
                for _ in 0..STEP_ENTRIES {
                    let Some((entry, later)) = merged.next()? else { return Ok((None, entries, keys)) };
                    if offsets.contains(&entry.offset()) && !is_erased(entry, &erasures) {
                        entries += 1;
                        keys += u64::from(later.is_none() && !entry.is_tombstone());
                    }
                }
                Ok((Some(merged), entries, keys))
            };
            (unfinished, entries, keys) = shared.parts.budget.searching.run(&*shared.parts.env, step).await?;
        }
        let Verified { keys: log_keys, entries: log_entries, problems, .. } = &mut self.verified;
        if problems.is_empty() && keys > *log_keys {
            problems.push(format!("the index has {keys} keys with a value, but the log confirms only {log_keys}"));
        } else if problems.is_empty() && entries > *log_entries && !self.has_holes {
            problems.push(format!("the index has {entries} entries, but the log confirms only {log_entries}"));
        }
        Ok(())
    }
}

/// Looks for one of the log's entries in the index. Blocks on disk I/O.
fn look_up(shared: &Shared, entry: Entry, verified: &mut Verified) -> Result<(), Failed> {
    let search = |wanted: Wanted| {
        let search = shared.state.lock().begin_search(wanted);
        search.finish(true).map(|entries| entries.first().copied())
    };
    let offset = entry.offset();
    let newest = search(Wanted::newest(entry.hash()))?;
    if newest == Some(entry) || search(Wanted::first_in(entry.hash(), offset..offset.next()))? == Some(entry) {
        verified.entries += 1;
        verified.keys += u64::from(newest == Some(entry) && !entry.is_tombstone());
        return Ok(());
    }
    // The index may be cleaner than the log: it can come from another replica, or a merge has passed by since the read.
    let span = shared.state.lock().span();
    let is_superseded = newest.is_some_and(|newest| newest.offset() > offset);
    let dropped_to = if is_superseded { span.complete_from() } else { span.start.max(span.dropped_to) };
    if offset >= dropped_to.max(shared.erased_to(entry.hash())) && verified.problems.len() < PROBLEMS_MAX {
        verified.problems.push(format!("the index lacks the record at offset {offset}"));
    }
    Ok(())
}

/// Waits until the index has reached the present last stable offset.
async fn catch_up(shared: &Shared) -> Result<Found, Error> {
    let nothing = Wanted { count_max: 0, ..Wanted::newest(KeyHash::of(&[])) };
    Call::on_any_replica(shared).find(shared.parts.replica.status().last_stable_offset, &nothing).await
}

fn interrupted(shared: &Shared, why: &str) -> Error {
    shared.error(ErrorCode::IndexNotReady, format!("the key index cannot be verified now: {why}; try again"))
}
