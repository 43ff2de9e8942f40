//! A compaction pass over a partition's objects, by the same rules as over segments.
//!
//! The pass notes the keys of the dirty objects. Then it rewrites the objects from the oldest on, joins small results,
//! and commits each replacement. Only its last entry says how far the catalog is clean, and a tombstone can go only in
//! a later pass. So a pass may end at any point, and any failed read ends it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, Term, Timestamp};
use flowstone_replication::ArchiveState;
use flowstone_storage::compaction::{Cleaner, Fate};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{ArchivedObject, CatalogChange, CatalogCleaning, Cleanness, Settled};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::append::{Work, overtaken};
use super::due::{self, Limits};
use super::partition::Noted;
use crate::env::blocking;
use crate::names;
use crate::object::{ObjectWriter, Written};
use crate::read::{ReadFault, read_block, read_index};

/// Number of blocks that a pass reads at once.
const BLOCKS_AT_ONCE: usize = 4;

impl Work {
    /// Returns the objects that a pass would read now; `None` if no pass is due.
    pub(super) fn pass_inputs<'a>(&self, state: &'a ArchiveState, last_stable: Offset) -> Option<&'a [ArchivedObject]> {
        let config = state.config.compaction.filter(|_| state.config.archive.is_some())?;
        // Such a replica may have forgotten aborts whose records are in the objects.
        if due::must_replace(state.cleanness, &state.catalog, state.log_start) {
            return None;
        }
        // A partition that cannot forget its aborts would soon refuse transactions, so that goes before a hold.
        let end = match state.held_from.filter(|_| state.wants_clean_to.is_none()) {
            // A pass would remove the tombstones of the clean part.
            Some(held) if held < state.catalog.clean_to() => return None,
            Some(held) => held.min(last_stable),
            None => last_stable,
        };
        due::pass(&state.catalog, &config, end, state.wants_clean_to, self.uploader.env.earliest()?)
    }

    /// Begins a pass that removes tombstones by the earliest clock, and none while deletion by age is paused.
    fn cleaner(&self, before: Cleanness, settled: Settled, tombstones_kept: Duration) -> Cleaner {
        let env = &self.uploader.env;
        let mut cleaner = Cleaner::new(before, settled, tombstones_kept, env.earliest().unwrap_or(Timestamp::NONE));
        cleaner.keep_tombstones_from(env.now());
        cleaner
    }

    /// Removes erased records, and runs a compaction pass, as far as these are due. Uploads go on meanwhile.
    pub(super) async fn compact(&self) -> Result<(), Error> {
        let (settings, env) = (&self.uploader.settings, &*self.uploader.env);
        let _rewriting = self.uploader.rewriting.lock().await;
        let ArchiveState { term, erasures, .. } = self.leader.0.archive_state().await?;
        if erasures.is_archive_behind() {
            Box::pin(self.erase()).await?;
        }
        // The state comes second, so that it shows if the replica has forgotten too many aborts for `settled`.
        let settled = self.leader.0.settled(term).await?;
        let state = self.leader.state_in(term).await?;
        let Some((inputs, config)) = self.pass_inputs(&state, settled.last_stable()).zip(state.config.compaction)
        else {
            return Ok(());
        };
        let before = state.catalog.cleanness();
        let keys = inputs.iter().filter(|object| object.end > before.clean_to).map(|object| object.records).sum();
        let keys_bytes = Cleaner::bytes_for(keys).min(settings.keys_bytes_max);
        let _memory = self.uploader.transfers.reserve(keys_bytes + BLOCKS_AT_ONCE as u64 * settings.block_bytes).await;
        let (mut cleaner, seed) = (self.cleaner(before, settled, config.tombstones_kept), env.random());
        let cleaner = blocking(env, move || {
            cleaner.allocate(keys_bytes, seed as u64);
            cleaner
        });
        let (mut cleaner, mut inputs) = self.note_keys(cleaner.await, inputs).await?;

        let object_bytes = Limits::of(&state.config, settings).object_bytes;
        while !inputs.is_empty() {
            let memory = self.uploader.transfers.reserve(object_bytes.max(inputs[0].bytes)).await;
            let (rewrite, count) = self.rewrite(cleaner, inputs, object_bytes).await?;
            let (old, rest) = inputs.split_at(count);
            let (written, is_changed);
            (cleaner, written, is_changed) = rewrite.finish().map_err(|why| damaged(&old[0], &why))?;
            let mut new = None;
            if is_changed || old.len() > 1 {
                // Retention counts the age of undated records from this time.
                let uploaded_at = old.iter().map(|object| object.uploaded_at).fold(Timestamp::NONE, Timestamp::max);
                new = Some(self.uploader.transfers.put(&self.partition, written, memory, uploaded_at).await?);
            } else {
                // The commit waits for a running upload, which may wait for this memory.
                drop((written, memory));
            }
            if new.is_some() || rest.is_empty() {
                let new_object = new.as_ref().map(|(object, _noted)| *object);
                self.replace(term, old, new_object, &cleaner, rest.is_empty()).await?;
            }
            inputs = rest;
        }
        Ok(())
    }

    /// Runs a pass over `objects`, which no catalog has, and which are as clean as `before`. Returns the objects that
    /// take their place, and how clean those are. Adds the notes of new objects to `notes`.
    pub(super) async fn compact_copies(
        &self,
        (objects, before): (&[ArchivedObject], Cleanness),
        (settled, tombstones_kept): (Settled, Duration),
        notes: &mut Vec<Noted>,
    ) -> Result<(Vec<ArchivedObject>, Cleanness), Error> {
        let (settings, env, transfers) = (&self.uploader.settings, &*self.uploader.env, &self.uploader.transfers);
        let keys_bytes = Cleaner::bytes_for(objects.iter().map(|it| it.records).sum()).min(settings.keys_bytes_max);
        let _memory = transfers.reserve(keys_bytes + BLOCKS_AT_ONCE as u64 * settings.block_bytes).await;
        let (mut cleaner, seed) = (self.cleaner(before, settled, tombstones_kept), env.random());
        let cleaner = blocking(env, move || {
            cleaner.allocate(keys_bytes, seed as u64);
            cleaner
        });
        let (mut cleaner, mut inputs) = self.note_keys(cleaner.await, objects).await?;
        let (mut cleaned, untouched) = (Vec::new(), &objects[inputs.len()..]);
        while !inputs.is_empty() {
            let memory = transfers.reserve(settings.object_bytes_max.max(inputs[0].bytes)).await;
            let (rewrite, count) = self.rewrite(cleaner, inputs, settings.object_bytes_max).await?;
            let written;
            (cleaner, written, _) = rewrite.finish().map_err(|why| damaged(&inputs[0], &why))?;
            let (object, noted) = transfers.put(&self.partition, written, memory, env.now()).await?;
            cleaned.push(object);
            notes.push(noted);
            inputs = &inputs[count..];
        }
        cleaned.extend_from_slice(untouched);
        Ok((cleaned, Cleanness { clean_to: cleaner.noted_to(), dropped_to: cleaner.dropped_to() }))
    }

    /// Notes the keys of the dirty objects. Returns the objects up to the one in which the memory for keys ran out.
    async fn note_keys<'a>(
        &self,
        mut cleaner: Cleaner,
        inputs: &'a [ArchivedObject],
    ) -> Result<(Cleaner, &'a [ArchivedObject]), Error> {
        for (at, object) in inputs.iter().enumerate() {
            if object.end <= cleaner.noted_to() {
                continue;
            }
            let mut blocks = self.blocks(object, cleaner.noted_to()).await?;
            while let Some(block) = blocks.try_next().await? {
                let noted = blocking(&*self.uploader.env, move || (note_block(&mut cleaner, block), cleaner)).await;
                cleaner = noted.1;
                if !noted.0.map_err(|why| damaged(object, &why))? {
                    return Ok((cleaner, &inputs[..=at]));
                }
            }
            cleaner.mark_noted(object.end);
        }
        Ok((cleaner, inputs))
    }

    /// Cleans the first of `inputs`, and as many more as fit into an object. Also returns their number.
    pub(super) async fn rewrite(
        &self,
        cleaner: Cleaner,
        inputs: &[ArchivedObject],
        object_bytes: u64,
    ) -> Result<(Rewrite, usize), Error> {
        let writer = ObjectWriter::new(self.leader.0.tp(), inputs[0].name.first, self.uploader.settings.block_bytes);
        let mut rewrite = Rewrite { cleaner, writer, gap: None, is_changed: false };
        for (at, object) in inputs.iter().enumerate() {
            if at > 0 && rewrite.writer.bytes() + object.index_position > object_bytes {
                return Ok((rewrite, at));
            }
            let mut blocks = self.blocks(object, object.name.first).await?;
            while let Some(block) = blocks.try_next().await? {
                let added = blocking(&*self.uploader.env, move || rewrite.add(block).map(|()| rewrite)).await;
                rewrite = added.map_err(|why| damaged(object, &why))?;
            }
        }
        Ok((rewrite, inputs.len()))
    }

    /// Commits that `new`, if any, replaces `old`. With `is_last`, also commits the end of the pass.
    pub(super) async fn replace(
        &self,
        term: Term,
        old: &[ArchivedObject],
        new: Option<ArchivedObject>,
        cleaner: &Cleaner,
        is_last: bool,
    ) -> Result<(), Error> {
        let (_writing, catalog) = loop {
            let writing = self.partition.writing.lock().await;
            let state = self.leader.state_in(term).await?;
            if !self.is_held_back() {
                break (writing, state.catalog);
            }
            drop(writing);
            self.uploader.env.sleep(self.uploader.settings.backoff_min).await;
        };
        let last = &old[old.len() - 1];
        if catalog.object_at(last.end.plus(-1)) != Some(last) {
            return Err(overtaken("another change of the catalog"));
        }
        let CatalogCleaning { mut cleanness, horizon } = catalog.cleaning();
        cleanness.dropped_to = cleanness.dropped_to.max(cleaner.dropped_to());
        if is_last || is_injected(Bug::ReplaceNewestFirst) {
            cleanness.clean_to = cleanness.clean_to.max(cleaner.noted_to());
        }
        let horizon = if is_last { cleaner.horizon() } else { horizon.max(cleaner.horizon()) };
        let old = old.iter().filter(|_| new.is_some()).map(|object| object.name).collect();
        let cleaning = CatalogCleaning { cleanness, horizon };
        self.commit(term, CatalogChange::Replace { old, new: new.into_iter().collect(), cleaning }).await
    }

    /// Returns the checked blocks of `object`, from the one that has the offset `from`.
    async fn blocks<'a>(
        &'a self,
        object: &'a ArchivedObject,
        from: Offset,
    ) -> Result<BoxStream<'a, Result<Bytes, Error>>, Error> {
        let (transfers, limit) = (&self.uploader.transfers, self.uploader.settings.request_timeout);
        let store = &*transfers.store;
        let index = transfers.within(limit, read_index(store, object)).await?;
        let index = Arc::new(index.map_err(|fault| self.unreadable(object, &fault))?);
        let blocks = stream::iter(index.block_of(from)..index.blocks.len()).map(move |number| {
            let index = Arc::clone(&index);
            async move {
                let block = transfers.within(limit, read_block(store, object, &index, number)).await?;
                block.map_err(|fault| self.unreadable(object, &fault))
            }
        });
        Ok(blocks.buffered(BLOCKS_AT_ONCE).boxed())
    }

    fn unreadable(&self, object: &ArchivedObject, fault: &ReadFault) -> Error {
        if !matches!(fault, ReadFault::Store(_)) {
            self.uploader.noticed.add(*object);
        }
        fault.to_error(object)
    }
}

pub(super) fn damaged(object: &ArchivedObject, why: &str) -> Error {
    Error::new(ErrorCode::CorruptLog, format!("cannot compact the object {}: {why}", names::object(&object.name)))
}

/// Notes the keys in a block. Returns false if the memory for keys is full.
fn note_block(cleaner: &mut Cleaner, block: Bytes) -> Result<bool, String> {
    for split in split_batches(block) {
        let (header, batch) = split.map_err(|error| error.to_string())?;
        if cleaner.needs_keys_of(&header) && !cleaner.note(batch).map_err(|error| error.to_string())? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A compacted object that is being written.
pub(super) struct Rewrite {
    cleaner: Cleaner,
    writer: ObjectWriter,
    /// The offsets of the batches that were removed since one was kept. An empty batch will take their place.
    gap: Option<Gap>,
    /// Whether a record was removed or a batch was changed.
    is_changed: bool,
}

struct Gap {
    first: Offset,
    end: Offset,
    epoch: LeaderEpoch,
}

impl Rewrite {
    fn add(&mut self, block: Bytes) -> Result<(), String> {
        let mut kept = Vec::new();
        for split in split_batches(block) {
            let (header, batch) = split.map_err(|error| error.to_string())?;
            if !header.takes_offsets() {
                continue;
            }
            // Objects are no Raft log, and need none of its control batches.
            let fate = match header.is_gap() {
                true => Fate::Goes,
                false => self.cleaner.fate_of(&header, None, &batch).map_err(|error| error.to_string())?,
            };
            self.is_changed |= !header.is_gap() && !matches!(fate, Fate::Stays);
            let (first, end, epoch) = (header.base_offset, header.next_offset(), header.leader_epoch);
            if let (Fate::Goes, Some(gap)) = (&fate, &mut self.gap)
                && gap.epoch == epoch
                && end.get() - gap.first.get() <= i64::from(i32::MAX)
            {
                gap.end = end;
                continue;
            }
            kept.extend_from_slice(&self.close_gap());
            match fate {
                Fate::Stays => kept.extend_from_slice(&batch),
                Fate::Becomes(batch) => kept.extend_from_slice(&batch),
                Fate::Goes => self.gap = Some(Gap { first, end, epoch }),
            }
        }
        kept.shrink_to_fit();
        self.writer.add(kept.into())
    }

    fn close_gap(&mut self) -> Bytes {
        self.gap.take().map_or_else(Bytes::new, |gap| empty_batch(gap.first, gap.end, gap.epoch))
    }

    pub(super) fn finish(mut self) -> Result<(Cleaner, Written, bool), String> {
        let gap = self.close_gap();
        self.writer.add(gap)?;
        Ok((self.cleaner, self.writer.finish().ok_or("it has no batches")?, self.is_changed))
    }
}
