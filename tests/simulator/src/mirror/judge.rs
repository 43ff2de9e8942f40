//! Compares each mirror with what a `read_committed` reader of its source would have seen.

use std::collections::BTreeMap;

use flowstone_protocol::{Offset, Record, TopicPartition, Writers};
use flowstone_replication::ReplicaStatus;

use super::operator::is_of_client;
use super::thinning::Thinning;
use crate::World;
use crate::counts::Counts;
use crate::index::written;
use crate::invariants::Held;
use crate::names::Kind;
use crate::transcript::{Committed, Fate};

/// Why a mirror may lack a batch of its source.
#[derive(Clone, Copy)]
struct Excuses<'a> {
    /// The source's log start when the batch was copied.
    deleted_to: Offset,
    /// The end of the offsets that the mirror has counted as skipped; `None` before its first record.
    skipped_to: Option<Offset>,
    is_compacted: bool,
    thinning: &'a Thinning,
}

impl World {
    /// Checks that a replica of a mirror has no open transaction, which nobody would end after a promotion.
    pub(crate) fn look_at_mirror(&mut self, tp: TopicPartition, status: &ReplicaStatus) {
        if status.last_stable_offset < status.high_watermark
            && status.is_ready()
            && matches!(Kind::of(tp.topic), Kind::Mirror | Kind::IndexedMirror)
        {
            self.fail(&format!("mirror: {tp} has an open transaction at offset {}", status.last_stable_offset));
        }
    }

    /// Judges all batches that the mirrors and their sources have ever committed.
    pub(crate) fn judge_mirrors(&mut self) {
        if self.plan.mirror.is_none() {
            return;
        }
        let mut counts = self.counts;
        for (source, mirror) in self.mirrored() {
            if let Err(what) = self.judge_mirror(source, mirror, &mut counts) {
                self.fail(&format!("mirror: {mirror}: {what}"));
            }
        }
        self.counts = counts;
    }

    fn judge_mirror(&self, source: TopicPartition, mirror: TopicPartition, counts: &mut Counts) -> Held {
        let is_compacted = self.is_compacted(source);
        let (source, mirror) = (self.transcripts.of(source), self.transcripts.of(mirror));
        if source.has_gap || mirror.has_gap {
            return Ok(());
        }
        let is_frozen = |batch: &&Committed| batch.writers.is_some_and(|state| state.writers == Writers::Nobody);
        if let Some(batch) = source.batches.iter().filter(is_frozen).find(|batch| batch.header.data_records() > 0) {
            return Err(format!("its source was frozen, and took a batch at offset {}", batch.header.base_offset));
        }
        // A source that has lost records has had several logs. A mirror must follow one of them.
        let all: Vec<_> = source.before_recoveries.iter().chain([&source.batches]).collect();
        let (mut logs, mut has_records) = (all.clone(), false);
        for batch in &mirror.batches {
            let at = batch.header.base_offset;
            let state = batch.writers.filter(|state| state.writers == Writers::Copier);
            let state = match (state, is_of_client(&batch.header)) {
                (Some(state), false) => state,
                (None, true) if batch.writers.is_some() => continue,
                (_, true) => return Err(format!("a client has written at offset {at} before the promotion")),
                (None, false) => return Err(format!("a copier has written at offset {at} after the promotion")),
            };
            let deleted_to = source.start_at(batch.at);
            if at <= deleted_to.max(mirror.start_at(batch.at)) {
                // One side has deleted the records before this batch, so they cannot be compared any more.
                logs.clone_from(&all);
            }
            let (skipped_to, thinning) = (has_records.then_some(state.skipped_to), &self.mirroring.thinning);
            let excuses = Excuses { deleted_to, skipped_to, is_compacted, thinning };
            let mut wrong = None;
            logs.retain(|log| compare(batch, log, excuses, counts).map_err(|what| wrong = Some(what)).is_ok());
            if let Some(what) = wrong.filter(|_| logs.is_empty()) {
                return Err(what);
            }
            has_records |= batch.header.data_records() > 0;
        }
        Ok(())
    }

    /// Checks the records that a reader has got from the mirror of the indexed topic, from `start` to `end`.
    pub(super) fn judge_mirrored_keys(&self, records: &[Record], start: Offset, end: Offset) -> Held {
        let source = self.transcripts.of(Kind::Indexed.first());
        if source.has_gap || self.may_have_lost(Kind::Indexed.first()) {
            return Ok(());
        }
        let all: BTreeMap<_, _> = self.visible_records().map(|it| (it.offset, it.written)).collect();
        let mut found = BTreeMap::new();
        for record in records {
            let (offset, (key, value)) = (record.offset, written(record));
            if all.get(&offset) != Some(&(key, value)) {
                return Err(format!(
                    "key {key} is {value:?} at offset {offset}, and the source has {:?}",
                    all.get(&offset)
                ));
            }
            found.insert(key, value);
        }
        let newest: BTreeMap<_, _> = all.iter().map(|(offset, (key, value))| (*key, (*offset, *value))).collect();
        let copied = start.max(source.start_at(self.now))..end;
        for (key, (offset, value)) in newest.into_iter().filter(|(_, (offset, _))| copied.contains(offset)) {
            let found = found.get(&key).copied().flatten();
            // A source whose clock jumps removes tombstones sooner than its setting says.
            if found != value && (value.is_some() || self.counts.clock_jumps == 0) {
                return Err(format!("key {key} is {found:?}, and the source's record at offset {offset} is {value:?}"));
            }
        }
        Ok(())
    }
}

/// Compares one batch of a mirror with the source's `log`.
fn compare(copy: &Committed, log: &[Committed], excuses: Excuses<'_>, counts: &mut Counts) -> Held {
    let (base, next) = (copy.header.base_offset, copy.header.next_offset());
    let first = log.partition_point(|batch| batch.header.next_offset() <= base);
    let originals = &log[first..log.partition_point(|batch| batch.header.base_offset < next)];
    if originals.last().is_none_or(|last| last.header.next_offset() < next) {
        return Err(format!("it has the offsets up to {next}, and the source has not"));
    }
    if copy.fate != Fate::Empty {
        let is_same = |original: &Committed| {
            let header = &original.header;
            (header.base_offset, header.next_offset(), header.producer_id) == (base, next, copy.header.producer_id)
                && (header.crc == copy.header.crc
                    || excuses.is_compacted
                    || excuses.thinning.is_thinned(header, &copy.header, excuses.deleted_to))
        };
        return match originals.first().filter(|original| is_same(original)).map(|original| original.fate) {
            Some(Fate::Visible | Fate::Marker) => Ok(()),
            Some(fate) => Err(format!("aborted read: the batch at offset {base} is {fate:?} at the source")),
            None => Err(format!("the source has another batch at offset {base}")),
        };
    }
    for original in originals {
        let (at, to) = (original.header.base_offset, original.header.next_offset());
        match original.fate {
            Fate::Aborted => counts.aborted_batches_left_out += 1,
            Fate::Marker | Fate::Empty => {}
            _ if at < excuses.deleted_to => {
                if excuses.skipped_to.is_some_and(|skipped_to| skipped_to < to.min(next)) {
                    return Err(format!("the batch at offset {at} is skipped, and not counted"));
                }
                counts.deleted_batches_left_out += 1;
            }
            Fate::Visible if excuses.is_compacted => counts.compacted_batches_left_out += 1,
            _ => return Err(format!("it lacks the batch at offset {at}")),
        }
    }
    Ok(())
}
