//! [`Lists`]: repeats the lists of erasures that the source's partitions have. Each erasure keeps its bound.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_client::Result;
use flowstone_protocol::pb;

use super::condition::Course;
use super::cursor::Cursor;
use super::sides::Sides;

/// Number of passes after which a partition without new erasures is asked whether it still has the old ones.
const PASSES_PER_CHECK: u64 = 6;

/// How far the partitions of one mirror topic have repeated their lists.
#[derive(Debug, Default)]
pub(super) struct Lists {
    /// The source's topic that has the lists. After a restore, it is not the copied one.
    topic_id: Bytes,
    partitions: BTreeMap<i32, List>,
}

#[derive(Debug, Default)]
struct List {
    cursor: Cursor,
    has_parted: bool,
    passes: u64,
}

/// One partition's list at the source.
struct Reading<'a> {
    sides: Sides<'a>,
    source: &'a pb::RegisteredMirror,
    partition: i32,
    course: Course,
}

impl Lists {
    /// Forgets the progress that `source` no longer justifies. One that has gone back uses its indexes again.
    pub(super) fn enter(&mut self, source: &pb::RegisteredMirror) {
        if self.topic_id != source.topic_id {
            *self = Self { topic_id: source.topic_id.clone(), ..Self::default() };
        }
        let latest: BTreeMap<i32, u64> =
            source.partitions.iter().map(|latest| (latest.partition, latest.index)).collect();
        self.partitions
            .retain(|partition, list| latest.get(partition).is_some_and(|index| *index >= list.cursor.begun_to));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Returns a number that changes when the mirror begins further erasures.
    pub(super) fn fingerprint(&self) -> u64 {
        self.partitions.values().fold(0, |sum, list| sum.wrapping_add(list.cursor.begun_to))
    }

    /// Returns what the source is told of `partition`. It is told nothing of one that has parted, since a bound need not
    /// cover the records that only the mirror has.
    pub(super) fn progress_in(&self, partition: i32) -> Option<pb::ErasureProgress> {
        let list = self.partitions.get(&partition).filter(|list| !list.has_parted)?;
        Some(pb::ErasureProgress { partition, ..list.cursor.progress })
    }

    pub(super) fn progress(&self) -> Vec<pb::ErasureProgress> {
        self.partitions.keys().filter_map(|partition| self.progress_in(*partition)).collect()
    }

    /// Takes the mirror's progress in its own indexes.
    pub(super) fn advance(&mut self, mirror: &[pb::ErasureProgress]) {
        for progress in mirror {
            if let Some(list) = self.partitions.get_mut(&progress.partition) {
                list.cursor.advance(progress);
            }
        }
    }

    /// Repeats the erasures of one partition, or only looks for them. Returns whether the mirror has them all.
    pub(super) async fn repeat(
        &mut self,
        sides: Sides<'_>,
        source: &pb::RegisteredMirror,
        latest: &pb::LatestErasure,
        course: Course,
    ) -> Result<bool> {
        let list = self.partitions.entry(latest.partition).or_default();
        let has_parted = course == Course::Parted;
        if list.has_parted != has_parted {
            *list = List { has_parted, ..List::default() };
        }

        // A mirror that returns from an older disk does not know what it has lost, and uses its indexes again. The check
        // also comes before each new erasure, which would hide the loss.
        let reading = Reading { sides, source, partition: latest.partition, course };
        list.passes += 1;
        let is_check_due = list.cursor.begun_to < latest.index || list.passes.is_multiple_of(PASSES_PER_CHECK);
        if is_check_due && reading.has_lost_newest(&list.cursor).await? {
            list.cursor = Cursor::default();
        }

        let cursor = &mut list.cursor;
        cursor.enter(latest.history, cursor.progress.mirror_history);
        if cursor.begun_to >= latest.index {
            return Ok(true);
        }
        reading.repeat_from(cursor).await
    }
}

impl Reading<'_> {
    /// Until a partition is checked, an erasure's bound and tombstone may stand for other records in the mirror.
    fn only_looks(&self) -> bool {
        !self.sides.erases() || self.course == Course::Unchecked
    }

    /// Returns whether the mirror no longer has the last erasure that it has begun for `cursor`.
    async fn has_lost_newest(&self, cursor: &Cursor) -> Result<bool> {
        let Some(newest) = cursor.newest() else { return Ok(false) };
        let repetition = self.sides.repetition(self.partition, vec![newest.clone()]);
        let answer = self.sides.repeat(&pb::RepeatErasuresRequest { validate_only: true, ..repetition }).await?;
        Ok(answer.indexes.contains(&0))
    }

    /// Sends the mirror all pages after `cursor`. Returns whether it has begun them in full.
    async fn repeat_from(&self, cursor: &mut Cursor) -> Result<bool> {
        let mut read = self.page_from(cursor.begun_to + 1);
        let mut first_lacking = None;
        let read_to = loop {
            let page = self.sides.from.admin().call_leader(&self.source.topic, self.partition, &read).await?;
            let latest = page.latest.unwrap_or_default();
            let request = self.repetition(page.erasures, cursor.shortened_to);
            let answer = self.sides.repeat(&request).await?;

            if !cursor.enter(latest.history, answer.history) {
                read = self.page_from(0);
                first_lacking = None;
                continue;
            }
            first_lacking = first_lacking.or(cursor.repeated(&request.erasures, &answer));

            // Behind a lacking erasure, further pages are only worth sending if the mirror can shorten new ones.
            let is_futile = first_lacking.is_some() && (self.only_looks() || cursor.shortened_to >= latest.index);
            let Some(last) = request.erasures.last().filter(|_| page.has_more && !is_futile) else {
                break latest.index;
            };
            read.from_index = last.index;
            read.after_hash = last.hash.clone();
        };

        cursor.begun_to = first_lacking.map_or(read_to, |index| index.saturating_sub(1));
        if !self.only_looks() {
            cursor.shortened_to = read_to;
        }
        Ok(first_lacking.is_none())
    }

    fn page_from(&self, from_index: u64) -> pb::ReadErasuresRequest {
        let topic_id = self.source.topic_id.clone();
        pb::ReadErasuresRequest { topic_id, partition: self.partition, from_index, ..Default::default() }
    }

    fn repetition(&self, mut erasures: Vec<pb::ErasedHash>, shortens_after: u64) -> pb::RepeatErasuresRequest {
        // At the offset of the source's tombstone, such a mirror may have a value of the key.
        if self.course == Course::Parted {
            for erasure in &mut erasures {
                erasure.has_tombstone = false;
            }
        }
        let request = self.sides.repetition(self.partition, erasures);
        pb::RepeatErasuresRequest { shortens_after, validate_only: self.only_looks(), ..request }
    }
}
