//! Reads by key, and their results.

use bytes::Bytes;
use flowstone_protocol::pb::KeyLoss;
use flowstone_protocol::pb::key_request::{Call, Get, History, SoughtIds};
use futures::future::BoxFuture;

use super::calls::{Answer, Target, call};
use super::version::Version;
use crate::consumer::ConsumerRecord;
use crate::error::{Error, Result};

/// The newest record of a key; returned by [`Keys::get`](super::Keys::get).
#[derive(Clone, Debug)]
pub struct Newest(KeyHistory);

impl Newest {
    /// Returns the record; `None` if the key has none or is deleted.
    pub fn record(&self) -> Option<&ConsumerRecord> {
        self.0.records.last()
    }

    /// Like [`record`](Self::record), but gives the record away.
    pub fn into_record(mut self) -> Option<ConsumerRecord> {
        self.0.records.pop()
    }

    /// Returns the version on which to append.
    pub fn version(&self) -> Version {
        self.0.version
    }

    /// Returns the key's partition.
    pub fn partition(&self) -> i32 {
        self.0.partition
    }

    /// Returns the offset from which on retention, compaction and losses have removed no record of the partition.
    pub fn complete_from(&self) -> i64 {
        self.0.complete_from
    }

    /// Returns whether the partition may have lost a newer record of the key, and no operator has acknowledged that.
    /// Such a read fails with `RECORDS_LOST` unless the handle [ignores losses](super::Keys::ignore_losses).
    pub fn may_be_stale(&self) -> bool {
        self.0.loss.may_be_stale
    }
}

/// Records of one key, with its tombstones. A `for` loop over a reference visits them.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    records: Vec<ConsumerRecord>,
    version: Version,
    partition: i32,
    /// Lowest offset that was asked for.
    from: i64,
    complete_from: i64,
    erased_to: i64,
    next: Option<i64>,
    doubt: Option<Error>,
    loss: KeyLoss,
}

impl KeyHistory {
    /// Returns the records: oldest first, unless the page asked for the newest first.
    pub fn records(&self) -> &[ConsumerRecord] {
        &self.records
    }

    /// Like [`records`](Self::records), but gives the records away.
    pub fn into_records(self) -> Vec<ConsumerRecord> {
        self.records
    }

    /// Returns the version on which to append. The version of a page also covers the records of later pages.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the key's partition.
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns the offset from which on retention, compaction and losses have removed no record of the partition;
    /// `i64::MAX` if there is a [`doubt`](Self::doubt).
    pub fn complete_from(&self) -> i64 {
        self.complete_from
    }

    /// Returns whether retention, compaction and losses have removed none of the offsets that were asked for, and the key has
    /// no records in another partition.
    pub fn is_complete(&self) -> bool {
        self.complete_from <= self.from && self.doubt.is_none()
    }

    /// Returns whether the history is complete, apart from losses that an operator has
    /// [acknowledged](crate::Admin::acknowledge_loss). [`Keys::update`](super::Keys::update) decides on such a history.
    pub fn is_usable(&self) -> bool {
        self.loss.usable_from <= self.from && self.doubt.is_none()
    }

    /// Returns the offset below which the partition has lost records; `None` if none of them were asked for.
    pub fn lost_to(&self) -> Option<i64> {
        Some(self.loss.lost_to).filter(|to| *to > self.from)
    }

    pub(super) fn has_unacknowledged_loss(&self) -> bool {
        self.loss.unacknowledged_to > self.from
    }

    /// Returns why the history may lack records that lie in another partition: `INVALID_CONFIG` if there are such
    /// records, `INDEX_NOT_READY` if that partition cannot tell at present.
    pub fn doubt(&self) -> Option<&Error> {
        self.doubt.as_ref()
    }

    /// Returns [`from`](HistoryPage::from) for the next page, or its [`until`](HistoryPage::until) if the newest records
    /// come first. `None` if no page follows.
    pub fn next(&self) -> Option<i64> {
        self.next
    }

    fn new(target: &Target, key: &Bytes, from: i64, Answer { partition, version, result }: Answer) -> Self {
        let records = result.records.into_iter().map(|record| ConsumerRecord {
            topic: target.topic.clone(),
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: Some(key.clone()),
            value: record.value,
            headers: record.headers.into_iter().map(|header| (header.name, header.value)).collect(),
        });
        let (complete_from, erased_to, next) = (result.complete_from, result.erased_to, result.next);
        let doubt = result.doubt.map(|doubt| Error::from_detail(&doubt).at(&target.topic, partition));
        let loss = result.loss.unwrap_or(KeyLoss { usable_from: complete_from, ..KeyLoss::default() });
        Self { records: records.collect(), version, partition, from, complete_from, erased_to, next, doubt, loss }
    }
}

impl<'a> IntoIterator for &'a KeyHistory {
    type Item = &'a ConsumerRecord;
    type IntoIter = std::slice::Iter<'a, ConsumerRecord>;

    fn into_iter(self) -> Self::IntoIter {
        self.records.iter()
    }
}

/// Which records [`Keys::history_page`](super::Keys::history_page) returns; by default the oldest ones.
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub struct HistoryPage(History);

impl HistoryPage {
    /// Returns the first page of the whole history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Leaves out the records below this offset.
    pub fn from(self, offset: i64) -> Self {
        Self(History { from: offset, ..self.0 })
    }

    /// Leaves out the records from this offset on.
    pub fn until(self, offset: i64) -> Self {
        Self(History { until: Some(offset), ..self.0 })
    }

    /// Sets whether the page begins with the newest record.
    pub fn newest_first(self, newest_first: bool) -> Self {
        Self(History { newest_first, ..self.0 })
    }

    /// Sets the most records that the page has; 0 is no limit.
    pub fn limit(self, records: u32) -> Self {
        Self(History { records_max: records, ..self.0 })
    }

    /// Lets the broker leave out records that have neither of these ids, of a request and of an append. The page's
    /// completeness then says nothing about those. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn seeking(self, request_id: [u8; 16], append_id: [u8; 16]) -> Self {
        let [request, append] = [request_id, append_id].map(|id| u128::from_be_bytes(id) as u64);
        Self(History { sought: Some(SoughtIds { request, append }), ..self.0 })
    }
}

#[inline(never)]
pub(super) fn newest<'a>(target: &'a Target, key: &'a Bytes) -> BoxFuture<'a, Result<Newest>> {
    Box::pin(async move {
        let answer = call(target, key, &mut false, &|_, _| Ok(Call::Get(Get {}))).await?;
        Ok(Newest(KeyHistory::new(target, key, 0, answer)))
    })
}

/// Like [`newest`], but no open transaction hides a record of `key` that was acknowledged before.
#[inline(never)]
pub(super) fn current<'a>(target: &'a Target, key: &'a Bytes) -> BoxFuture<'a, Result<Newest>> {
    Box::pin(async move {
        let answer = call(target, key, &mut false, &|_, _| Ok(Call::GetCurrent(Get {}))).await?;
        Ok(Newest(KeyHistory::new(target, key, 0, answer)))
    })
}

#[inline(never)]
pub(super) fn page<'a>(target: &'a Target, key: &'a Bytes, page: HistoryPage) -> BoxFuture<'a, Result<KeyHistory>> {
    Box::pin(async move {
        let answer = call(target, key, &mut false, &|_, _| Ok(Call::History(page.0))).await?;
        Ok(KeyHistory::new(target, key, page.0.from, answer))
    })
}

/// Adds all pages that follow `history`.
#[inline(never)]
pub(super) fn to_end<'a>(
    target: &'a Target,
    key: &'a Bytes,
    mut history: KeyHistory,
) -> BoxFuture<'a, Result<KeyHistory>> {
    Box::pin(async move {
        while let Some(next) = history.next {
            let mut more = page(target, key, HistoryPage::new().from(next)).await?;
            if !more.version.is_of_same_topic(&history.version) || more.erased_to > history.erased_to {
                // The topic was deleted and created again, or the key was erased.
                history = page(target, key, HistoryPage::new().from(history.from)).await?;
                continue;
            }
            history.records.append(&mut more.records);
            history.complete_from = history.complete_from.max(more.complete_from);
            history.doubt = history.doubt.or(more.doubt);
            history.loss = KeyLoss {
                lost_to: history.loss.lost_to.max(more.loss.lost_to),
                unacknowledged_to: history.loss.unacknowledged_to.max(more.loss.unacknowledged_to),
                usable_from: history.loss.usable_from.max(more.loss.usable_from),
                ..more.loss
            };
            (history.version, history.next) = (more.version, more.next);
        }
        Ok(history)
    })
}

/// Adds the records that the key has got since `history` was read to its end.
pub(super) async fn refreshed(target: &Target, key: &Bytes, history: KeyHistory) -> Result<KeyHistory> {
    to_end(target, key, KeyHistory { next: Some(history.version.since()), ..history }).await
}
