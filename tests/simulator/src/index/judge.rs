//! Compares the answers of the key index, and the appends that were stored, with the transcript of the log.

use flowstone_keys::{Newest, Page, PageRequest, Version};
use flowstone_protocol::{ErrorCode, Offset};

use super::batches::{Conditional, Stored, written};
use crate::World;
use crate::invariants::Held;
use crate::names::Kind;
use crate::transcript::Transcript;

impl World {
    fn indexed(&self) -> &Transcript {
        self.transcripts.of(Kind::Indexed.first())
    }

    /// Returns whether the transcript has the log from which all answers have come.
    fn has_one_indexed_log(&self) -> bool {
        !self.indexed().has_gap && !self.may_have_lost(Kind::Indexed.first())
    }

    fn records_of(&self, key: u64) -> Vec<Stored> {
        self.visible_records().filter(|record| record.written.0 == key).collect()
    }

    /// Returns the offset below which retention or compaction may have removed records.
    fn thinned_to(&self) -> Offset {
        let is_compacted = self.plan.index.as_ref().is_some_and(|plan| plan.tombstones_kept().is_some());
        if is_compacted { self.indexed().end() } else { self.indexed().start_at(self.now) }
    }

    /// Checks that a key with these `records` had `version` at its `since`.
    fn had_version(&self, records: &[Stored], version: Version) -> Held {
        let newest = records.iter().rfind(|record| record.offset < version.since);
        let last = newest.filter(|record| record.written.1.is_some()).map(|record| record.offset);
        if version.last == last || (version.last.is_none() && last < Some(self.indexed().start_at(self.now))) {
            return Ok(());
        }
        Err(format!("wrong answer: {version:?}, but the newest record there is {newest:?}"))
    }

    /// Checks that a read is linearizable. `stable` was the last stable offset when it began.
    fn judge_version(&self, records: &[Stored], version: Version, stable: Offset) -> Held {
        if version.since > self.indexed().stable() {
            return Err(format!("{version:?} is beyond the last stable offset {}", self.indexed().stable()));
        }
        if let Some(missed) = records.iter().find(|record| (version.since..stable).contains(&record.offset)) {
            return Err(format!("stale read: {version:?} lacks {missed:?}, which was stable before the call"));
        }
        self.had_version(records, version)
    }

    pub(super) fn judge_newest(&self, key: u64, newest: &Newest, stable: Offset) -> Held {
        if !self.has_one_indexed_log() {
            return Ok(());
        }
        let records = self.records_of(key);
        self.judge_version(&records, newest.version, stable)?;
        let expected =
            records.iter().find(|it| Some(it.offset) == newest.version.last).map(|it| (it.offset, it.written));
        let found = newest.record.as_ref().map(|record| (record.offset, written(record)));
        if found == expected { Ok(()) } else { Err(format!("wrong answer: {found:?}, not {expected:?}")) }
    }

    pub(super) fn judge_page(&self, key: u64, request: &PageRequest, page: &Page, stable: Offset) -> Held {
        if !self.has_one_indexed_log() {
            return Ok(());
        }
        let records = self.records_of(key);
        self.judge_version(&records, page.version, stable)?;
        if page.complete_from > self.thinned_to() {
            return Err(format!("it is complete only from {}, but nothing there was removed", page.complete_from));
        }
        let mut offsets = request.from..request.until.map_or(page.version.since, |until| until.min(page.version.since));
        let mut found: Vec<_> = page.records.iter().map(|record| (record.offset, written(record))).collect();
        if request.is_newest_first {
            offsets.start = page.next.unwrap_or(offsets.start);
            found.reverse();
        } else {
            offsets.end = page.next.unwrap_or(offsets.end);
        }
        let expected = records.iter().map(|it| (it.offset, it.written)).filter(|it| offsets.contains(&it.0));
        let expected: Vec<_> = expected.filter(|it| it.0 >= page.complete_from || found.contains(it)).collect();
        if found == expected {
            return Ok(());
        }
        Err(format!("wrong answer: {found:?}, complete from {}, not {expected:?}", page.complete_from))
    }

    /// Checks each conditional append against the whole log. Every transaction must have ended.
    pub(super) fn judge_appends(&self) -> Held {
        if !self.has_one_indexed_log() {
            return Ok(());
        }
        let all: Vec<_> = self.visible_records().collect();
        self.key_log.appends.iter().enumerate().try_for_each(|(id, append)| {
            let records: Vec<_> = all.iter().copied().filter(|record| record.written.0 == append.key).collect();
            self.judge_append(id, append, &records).map_err(|what| format!("{what}: append {id} is {append:?}"))
        })
    }

    fn judge_append(&self, id: usize, append: &Conditional, records: &[Stored]) -> Held {
        let Version { last, since } = append.version;
        let stored = records.iter().filter_map(|it| Some(it.offset).zip(it.append.filter(|(of, _)| *of == id)));
        let stored: Vec<_> = stored.map(|(first, (_, last))| (first, last)).collect();
        let next = records.iter().find(|record| record.offset >= since);
        // Two appends with one version cannot both be the next record.
        let stored = match stored[..] {
            [] => None,
            [(first, last)] if next.is_some_and(|next| next.offset == first) => Some(last),
            [(first, _)] => return Err(format!("second winner: stored at offset {first}, after {next:?}")),
            _ => return Err(format!("stored twice: at {stored:?}")),
        };
        let may_be_forgotten = last.unwrap_or(since) < self.thinned_to();
        match &append.result {
            Some(Ok(offset)) if stored != Some(*offset) => Err(format!("acknowledged, but stored at {stored:?}")),
            Some(Err(error)) if error.code == ErrorCode::KeyChanged => match stored {
                Some(offset) => Err(format!("conflict for a stored append: it ends at offset {offset}")),
                None if next.is_none() && !may_be_forgotten => Err("conflict without a change".to_owned()),
                None => Ok(()),
            },
            Some(Err(_)) if !may_be_forgotten => Err("unknown outcome, although the history is whole".to_owned()),
            _ => Ok(()),
        }
    }
}
