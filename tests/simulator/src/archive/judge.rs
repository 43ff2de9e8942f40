//! Compares what a backup restores with what the cluster had committed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_archive::backup::Loaded;
use flowstone_checker::{TransactionEnd, TransactionWrite, TransactionWrites, ValueId};
use flowstone_protocol::record::records;
use flowstone_protocol::{Offset, Record, TopicPartition};

use super::contents::Records;
use crate::World;
use crate::clients::keyed::parse_written;
use crate::clients::members::GROUP;
use crate::invariants::Held;
use crate::names::Kind;
use crate::time::moment_of_wall;

/// What a restore of a backup gives, by the partitions of the cluster that made the backup.
#[derive(Debug, Default)]
pub(crate) struct Restored {
    /// The partitions whose records the backup has.
    pub(crate) partitions: BTreeMap<TopicPartition, Records>,
    /// The consumer group's offsets.
    pub(super) offsets: BTreeMap<TopicPartition, Offset>,
}

impl Records {
    pub(crate) fn visible(&self) -> impl Iterator<Item = Record> {
        let batches = self.batches.iter().filter(|batch| batch.is_visible);
        let all = batches.flat_map(|batch| records(batch.bytes.clone(), 1 << 20).into_iter().flatten().flatten());
        all.filter(|record| record.offset >= self.start)
    }
}

impl World {
    /// Judges every backup that was ever offered, by the content of its files.
    pub(crate) fn judge_backups(&mut self, transactions: &[TransactionWrites]) {
        for loaded in std::mem::take(&mut self.archive.offered) {
            let restored = self.contents_of(&loaded);
            let mut held = self.judge(&loaded, &restored, transactions);
            if self.plan.combined.is_some() {
                held = held.and(self.judge_effects(&loaded, &restored)).and(self.judge_losses_in(&loaded));
            }
            if let Err(what) = held {
                return self.fail(&format!("backup {}: {what}", loaded.manifest.summary.id.number));
            }
        }
    }

    /// Reads a backup from its files as they were written.
    pub(crate) fn contents_of(&self, loaded: &Loaded) -> Restored {
        let cuts = loaded.cuts.iter().filter_map(|(tp, cut)| Some((*tp, cut.checkpoint.as_deref()?)));
        let offsets = loaded.groups.iter().filter(|it| it.group == GROUP).flat_map(|it| &it.offsets);
        Restored {
            partitions: cuts.map(|(tp, cut)| (tp, Records::of_cut(&self.archive.store.ever, cut))).collect(),
            offsets: offsets.map(|(tp, committed)| (*tp, committed.offset)).collect(),
        }
    }

    /// Returns the true time of a backup's recovery point; zero if the controller's wall clock may have jumped.
    pub(crate) fn recovery_point(&self, loaded: &Loaded) -> Duration {
        if self.counts.clock_jumps == 0 { moment_of_wall(loaded.manifest.summary.at) } else { Duration::ZERO }
    }

    pub(crate) fn judge(&self, loaded: &Loaded, restored: &Restored, transactions: &[TransactionWrites]) -> Held {
        let summary = &loaded.manifest.summary;
        let point = self.recovery_point(loaded);
        for (topic, tp, _) in loaded.table.entries().filter(|(topic, ..)| !topic.internal) {
            let is_own = loaded.cuts.get(&tp).is_some_and(|cut| cut.backup == summary.id);
            let is_kept = !self.groups[self.group_of(tp)].was_recovered && Kind::of(tp.topic) != Kind::Temporary;
            let is_promised = summary.is_complete() && loaded.table.is_archived(topic) && is_kept;
            let records = restored.partitions.get(&tp);
            let end = self.archive.ledger.end_before(tp, point);
            if is_promised && !records.is_some_and(|records| is_own && records.end >= end) {
                let has = records.map(|records| records.end);
                return Err(format!(
                    "recovery point: {tp} had committed up to offset {end}, and is restored to {has:?}"
                ));
            }
            records
                .map_or(Ok(()), |records| self.judge_records(tp, records))
                .map_err(|what| format!("{what} ({tp})"))?;
        }
        let main: Vec<_> = self.groups[..self.plan.groups].iter().map(|group| group.tp).collect();
        let visible = main.iter().filter_map(|tp| restored.partitions.get(tp)).flat_map(Records::visible);
        let visible: BTreeSet<ValueId> = match transactions.is_empty() {
            true => BTreeSet::new(),
            false => visible.filter_map(|record| self.run_id().decode(&record.value?).ok()).collect(),
        };
        for it in transactions.iter().filter(|it| it.end == Some(TransactionEnd::Aborted)) {
            if let Some(write) = it.writes.iter().find(|write| visible.contains(&write.value)) {
                return Err(format!("aborted read: {write:?} of the aborted {:?} is restored", it.id));
            }
        }
        let is_archived = loaded.table.topic(main[0].topic).is_some_and(|topic| loaded.table.is_archived(topic));
        if !summary.is_complete() || !is_archived {
            return Ok(());
        }
        self.judge_offsets(restored, point)?;
        transactions.iter().try_for_each(|it| self.judge_transaction(it, restored, &visible, point))
    }

    /// Checks that a partition has the committed batches, without a gap.
    pub(super) fn judge_records(&self, tp: TopicPartition, records: &Records) -> Held {
        let kind = Kind::of(tp.topic);
        let copied = self.plan.archive.as_ref().filter(|_| kind == Kind::Copy).map(|plan| plan.copied);
        let origin = TopicPartition::new(copied.map_or(tp.topic, |kind| self.plan.topic_id(kind)), tp.partition);
        let trimmed_to =
            self.groups[self.group_of(origin)].trimmed_to.max(self.transcripts.of(tp).start_at(self.now).get());
        let is_compacted = kind == Kind::Keyed || self.is_compacted(tp);
        let mut next = records.start;
        for (at, batch) in records.batches.iter().enumerate() {
            let header = &batch.header;
            // Compaction may have joined the empty batches around `next` between two reads.
            if header.base_offset > next || (header.base_offset < next && at > 0 && !header.is_gap()) {
                return Err(format!("gap: the batch after offset {next} begins at {}", header.base_offset));
            }
            if !is_compacted && header.data_records() > 0 && !self.archive.ledger.has(origin, header) {
                return Err(format!("phantom: the batch at offset {} was never committed", header.base_offset));
            }
            next = header.next_offset();
        }
        if next != records.end {
            return Err(format!("gap: the batches end at offset {next}, and the log at {}", records.end));
        }
        // A topic that was not archived is restored empty, and may be backed up afterwards.
        if records.start.get() > trimmed_to && kind != Kind::Copy {
            return Err(format!("gap: the log starts at offset {}, and was trimmed to {trimmed_to}", records.start));
        }
        if kind == Kind::Keyed { self.judge_keys(records) } else { Ok(()) }
    }

    /// Checks that each key has the value that it had at the end of the restored records.
    fn judge_keys(&self, records: &Records) -> Held {
        let mut found = BTreeMap::new();
        for record in records.visible() {
            let (offset, written) = (record.offset.get(), parse_written(&record));
            let Some((key, number)) = written.filter(|written| self.keyed.written.get(&offset) == Some(written)) else {
                return Err(format!("keyed: {written:?} at offset {offset} was never committed"));
            };
            found.insert(key, number);
        }
        let expected: BTreeMap<_, _> = self.keyed.written.range(..records.end.get()).map(|(_, it)| *it).collect();
        for (key, number) in expected {
            match (number, found.get(&key).copied().flatten()) {
                (None, Some(old)) => return Err(format!("keyed: the deleted key {key} returns with {old}")),
                (number, found) if number != found => {
                    return Err(format!("keyed: key {key} is {found:?}, not {number:?}"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn judge_offsets(&self, restored: &Restored, point: Duration) -> Held {
        for (tp, offset) in &restored.offsets {
            if let Some(records) = restored.partitions.get(tp).filter(|records| *offset > records.end) {
                return Err(format!("offset ahead: the group is at {offset} in {tp}, which ends at {}", records.end));
            }
        }
        for (_, tp, offset) in self.archive.ledger.offsets.iter().filter(|(at, ..)| *at < point) {
            let has = restored.offsets.get(tp);
            if has < Some(offset) {
                return Err(format!("recovery point: the group had committed {offset} in {tp}, and is at {has:?}"));
            }
        }
        Ok(())
    }

    /// Checks that a transaction is whole or absent, with its offset.
    fn judge_transaction(
        &self,
        it: &TransactionWrites,
        restored: &Restored,
        visible: &BTreeSet<ValueId>,
        point: Duration,
    ) -> Held {
        let tp_of = |log| self.groups[self.logs.iter().position(|it| *it == log).unwrap_or_default()].tp;
        let is_trimmed = |write: &TransactionWrite| {
            write.offset.zip(restored.partitions.get(&tp_of(write.log))).is_some_and(|(offset, it)| offset < it.start)
        };
        let present = it.writes.iter().find(|write| visible.contains(&write.value));
        let absent = it.writes.iter().find(|write| !visible.contains(&write.value) && !is_trimmed(write));
        let has_offset = it.input.map(|(log, to)| restored.offsets.get(&tp_of(log)) >= Some(&to));
        let is_committed = it.end == Some(TransactionEnd::Committed);
        match (present, absent) {
            (Some(present), Some(absent)) => Err(format!("torn transaction: {present:?} is restored, not {absent:?}")),
            (Some(_), None) if has_offset == Some(false) => Err(format!("torn transaction: {it:?} lacks its offset")),
            (None, Some(_)) if has_offset == Some(true) && is_committed => {
                Err(format!("torn transaction: {it:?} has only its offset"))
            }
            (None, Some(_)) if self.archive.ledger.commits.get(&it.id).is_some_and(|at| *at < point) => {
                Err(format!("recovery point: {it:?} was committed before, and is absent"))
            }
            _ => Ok(()),
        }
    }
}
