//! Opens the runs, writes tables as runs, merges runs, and removes the files that are no longer needed.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::env::timeout;
use flowstone_protocol::Offset;
use flowstone_replication::Role;
use futures::future::select;

use crate::folder::{Draft, Folder};
use crate::merge::{Merged, Sieve, first_to_merge};
use crate::run::{Cursor, Run, Writer};
use crate::shared::Shared;
use crate::span::Span;

/// Pause after a failure of the disk.
const PAUSE: Duration = Duration::from_secs(1);
/// Number of blocks that a merge reads before it flushes, and lets a table be written.
const STEP_BLOCKS: usize = 2048;

/// A merge between two of its steps.
struct Merge {
    generation: u64,
    /// The oldest run that takes part.
    first: Arc<Run>,
    entries: Merged,
    sieve: Sieve,
    writer: Writer,
    draft: Draft,
}

impl Shared {
    /// Opens the runs. Tries again until the folder can be read.
    pub(crate) async fn open(self: &Arc<Self>) {
        loop {
            let opened = self.with_folder(|shared, folder| {
                let (runs, damage) = folder.open()?;
                shared.change(|state| {
                    state.reset(runs.into(), Offset::ZERO);
                    state.is_open = true;
                    if let Some(damage) = damage {
                        shared.rebuild(state, state.runs.len(), &damage);
                    }
                });
                Ok(())
            });
            if self.note(opened.await).await {
                return;
            }
        }
    }

    /// Writes and merges whenever that is due. Never ends.
    pub(crate) async fn keep_up(self: &Arc<Self>) {
        let mut merge = None;
        loop {
            // The files of a replica are removed while it is copied from another one.
            let status = self.parts.replica.status();
            if status.role == Role::Pulling {
                self.parts.replica.progressed(status).await;
                continue;
            }
            let due_in = self.table_due_in();
            let has_work = due_in == Some(Duration::ZERO) || merge.is_some() || self.must_purge() || {
                let state = self.state.lock();
                state.is_untidy || first_of(&state.runs).is_some()
            };
            if !has_work {
                let woken = async {
                    select(pin!(self.has_work.notified()), self.parts.replica.erases_after(self.purged_to())).await;
                };
                match due_in {
                    Some(time) => timeout(&*self.parts.env, time, woken).await.unwrap_or(()),
                    None => woken.await,
                }
                continue;
            }
            let before = merge.take();
            let worked = self.with_folder(move |shared, folder| shared.work(folder, before)).await;
            self.note(worked.map(|unfinished| merge = unfinished)).await;
        }
    }

    /// Writes all entries that are only in memory. Blocks on disk I/O.
    pub(crate) fn save(&self, folder: &mut Folder) -> io::Result<()> {
        if self.state.lock().frozen.is_some() {
            self.write_table(folder)?;
        }
        if self.state.lock().table.entries.is_empty() { Ok(()) } else { self.write_table(folder) }
    }

    /// Removes the files that the state does not name. Rebuilds the runs whose files are missing. Blocks on disk I/O.
    pub(crate) fn tidy(&self, folder: &mut Folder) -> io::Result<()> {
        let runs = self.change(|state| {
            state.is_untidy = false;
            Arc::clone(&state.runs)
        });
        let missing = folder.tidy(&runs).inspect_err(|_| self.state.lock().is_untidy = true)?;
        if let Some(run) = missing.map(|position| &runs[position]) {
            self.change(|state| {
                state.position_of(run).map(|kept| self.rebuild(state, kept, "a run's file is missing"))
            });
        }
        Ok(())
    }

    /// Returns the time until a table must be written; `None` if there is nothing to write.
    fn table_due_in(&self) -> Option<Duration> {
        let (state, settings) = (self.state.lock(), &self.parts.settings);
        let is_large = state.table.log_bytes >= settings.table_log_bytes.max(1);
        if state.frozen.is_some() || is_large || self.share.must_write() {
            return Some(Duration::ZERO);
        }
        Some((state.table.begun_at? + settings.table_age_max).saturating_sub(self.parts.env.elapsed()))
    }

    /// Writes the table if that is due, and makes one step of a merge. Returns the merge if it is not finished.
    fn work(&self, folder: &mut Folder, merge: Option<Merge>) -> io::Result<Option<Merge>> {
        if self.state.lock().is_untidy {
            self.tidy(folder)?;
        }
        if self.table_due_in() == Some(Duration::ZERO) {
            self.write_table(folder)?;
        }
        let merge = match merge {
            None => self.begin_merge(folder)?,
            merge => merge,
        };
        merge.map_or(Ok(None), |merge| self.step(folder, merge))
    }

    /// Writes the frozen table, or else the current one.
    fn write_table(&self, folder: &mut Folder) -> io::Result<()> {
        let log_start = self.parts.replica.status().log_start;
        let (generation, table) = self.change(|state| {
            if state.frozen.is_none() && !state.table.span.is_empty() {
                state.freeze(log_start);
            }
            (state.generation, state.frozen.clone())
        });
        let Some(table) = table else { return Ok(()) };
        let (mut writer, draft) = self.begin_run(folder, table.entries.len() as u64)?;
        table.entries.iter().try_for_each(|entry| writer.push(&*draft.file, *entry))?;
        self.finish_run(folder, writer, draft, &table.span, generation)
    }

    /// Begins a merge if there are too many runs, or if one has entries of erased keys.
    fn begin_merge(&self, folder: &mut Folder) -> io::Result<Option<Merge>> {
        let to_purge = self.purge()?;
        let (generation, runs, cleanness) = {
            let state = self.state.lock();
            (state.generation, Arc::clone(&state.runs), state.cleanness)
        };
        let to_purge = to_purge.and_then(|to_purge| runs.iter().position(|run| Arc::ptr_eq(run, &to_purge)));
        let Some(position) = first_of(&runs).into_iter().chain(to_purge).min() else { return Ok(None) };
        let runs = &runs[position..];
        let (writer, draft) = self.begin_run(folder, runs.iter().map(|run| run.entries).sum())?;
        let entries = Merged(runs.iter().cloned().map(Cursor::of_run).collect());
        let sieve = Sieve::new(runs, position == 0, cleanness, self.parts.replica.erasures());
        Ok(Some(Merge { generation, first: Arc::clone(&runs[0]), entries, sieve, writer, draft }))
    }

    fn step(&self, folder: &mut Folder, mut merge: Merge) -> io::Result<Option<Merge>> {
        {
            // Retention may have removed the oldest runs meanwhile.
            let mut state = self.state.lock();
            if state.generation != merge.generation || state.position_of(&merge.first).is_none() {
                state.is_untidy = true;
                return Ok(None);
            }
        }
        for _ in 0..STEP_BLOCKS * usize::from(self.parts.settings.block_entries.max(2)) {
            match merge.entries.next().map_err(|failed| io::Error::other(self.handle(failed)))? {
                Some((entry, later)) if merge.sieve.keeps(entry, later) => {
                    merge.writer.push(&*merge.draft.file, entry)?
                }
                Some(_) => {}
                None => {
                    let Merge { generation, sieve, writer, draft, .. } = merge;
                    return self.finish_run(folder, writer, draft, &sieve.span, generation).map(|()| None);
                }
            }
        }
        // One large flush at the end would delay the flushes of the logs.
        merge.draft.file.sync_data()?;
        Ok(Some(merge))
    }

    fn begin_run(&self, folder: &mut Folder, entries: u64) -> io::Result<(Writer, Draft)> {
        let id = self.parts.env.random() as u64;
        let writer = Writer::new(id, self.parts.settings.block_entries);
        let draft = folder.create(id, writer.bytes_for(entries))?;
        Ok((writer, draft))
    }

    /// Makes a run durable, and puts it in the place of what it was made from.
    fn finish_run(
        &self,
        folder: &mut Folder,
        writer: Writer,
        draft: Draft,
        span: &Span,
        generation: u64,
    ) -> io::Result<()> {
        writer.finish(&*draft.file, span)?;
        self.tidy(folder)?;
        if self.state.lock().generation == generation {
            let run = folder.publish(draft, span)?;
            self.change(|state| (state.generation == generation).then(|| state.install(run)));
        } else {
            drop(draft);
        }
        self.tidy(folder)
    }

    /// Notes the result of work on the folder, and returns whether it has succeeded. Pauses after a failure.
    async fn note(&self, result: io::Result<()>) -> bool {
        let problem = result.err().map(|error| format!("the index cannot use its files: {error}"));
        let known = std::mem::replace(&mut self.state.lock().write_problem, problem.clone());
        let Some(problem) = problem else { return true };
        if known.is_none() {
            tracing::warn!(dir = %self.parts.replica_dir.display(), "{problem}; it tries again every second");
        }
        self.state.lock().is_untidy = true;
        self.parts.env.sleep(PAUSE).await;
        false
    }
}

fn first_of(runs: &[Arc<Run>]) -> Option<usize> {
    first_to_merge(&runs.iter().map(|run| run.entries).collect::<Vec<_>>())
}
