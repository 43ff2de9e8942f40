//! The latest requests with an `Idempotency-Key` that this broker has written without the key index.
//!
//! Partitions remember them too, from feature level 7 on. But each knows only its own part, so they may miss an attempt
//! with other records, and cannot give the first answer once the records belong in other partitions.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use flowstone_client::{Error, ErrorCode, RecordMetadata};
use parking_lot::Mutex;

use super::{Once, reused};
use crate::failure::Failure;

/// Number of records in all remembered requests. Beyond it, the oldest requests are forgotten.
const RECORDS_MAX: usize = 100_000;

/// The outcome of each record of a request.
pub(in crate::records) type Results = Vec<Result<RecordMetadata, Error>>;
type Id = [u8; 16];

/// The lock of the table is never held while waiting. That of a request is held while its records are sent.
#[derive(Default)]
pub(in crate::records) struct Remembered(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// Each with the number of records that it counts for.
    requests: HashMap<Id, (Arc<tokio::sync::Mutex<Request>>, usize)>,
    oldest_first: VecDeque<Id>,
    records: usize,
}

/// What the attempts with one `Idempotency-Key` have stored.
#[derive(Debug, Default)]
pub(in crate::records) struct Request {
    /// Set once a record is or may be stored. Until then, the key is free for other records.
    fingerprint: Option<u64>,
    stored: Vec<Option<RecordMetadata>>,
}

impl Remembered {
    /// Returns whether an attempt with this `Idempotency-Key` is under way, or may have stored a record.
    pub(in crate::records) fn knows(&self, once: &Once, topic_id: &str) -> bool {
        let table = self.0.lock();
        let request = table.requests.get(&once.id(&[topic_id.as_bytes()]));
        request.is_some_and(|(request, _)| request.try_lock().ok().is_none_or(|it| it.fingerprint.is_some()))
    }

    /// Returns what is known of a request with this many `records`, to the topic with this id.
    pub(in crate::records) fn find(
        &self,
        once: &Once,
        topic_id: &str,
        records: usize,
    ) -> Arc<tokio::sync::Mutex<Request>> {
        let (id, table) = (once.id(&[topic_id.as_bytes()]), &mut *self.0.lock());
        let (request, counted) = table.requests.entry(id).or_insert_with(|| {
            table.oldest_first.push_back(id);
            Default::default()
        });
        table.records += records.saturating_sub(*counted);
        *counted = records.max(*counted);
        let request = Arc::clone(request);
        while table.records > RECORDS_MAX
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.records -= table.requests.remove(&oldest).map_or(0, |(_, counted)| counted);
        }
        request
    }
}

impl Request {
    /// Begins an attempt. Returns the indexes of those of its `records` that are not known to be stored.
    pub(in crate::records) fn begin(&mut self, once: &Once, records: usize) -> Result<Vec<usize>, Failure> {
        if self.fingerprint.is_some_and(|earlier| earlier != once.fingerprint) {
            return Err(reused(&match self.stored.iter().flatten().next() {
                Some(first) => format!("stored from offset {} of partition {} on", first.offset, first.partition),
                None => "which may be stored".to_owned(),
            }));
        }
        self.stored.resize(records, None);
        Ok((0..records).filter(|index| self.stored[*index].is_none()).collect())
    }

    /// Ends an attempt with the results of the records that [`Self::begin`] returned. Returns the results of all.
    pub(in crate::records) fn end(&mut self, once: &Once, sent: Results) -> Results {
        let mut sent = sent.into_iter();
        let result =
            |known: &Option<RecordMetadata>| known.clone().map(Ok).or_else(|| sent.next()).expect("a result for each");
        let results: Results = self.stored.iter().map(result).collect();
        self.stored = results.iter().map(|result| result.as_ref().ok().cloned()).collect();
        if results.iter().any(|result| result.as_ref().err().is_none_or(|error| error.code() == ErrorCode::TimedOut)) {
            self.fingerprint = Some(once.fingerprint);
        }
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_kept_by_topic_user_and_key_until_the_limit() {
        let remembered = Remembered::default();
        let find = |topic, user: &str, text: &str, records| {
            remembered.find(&Once { user: user.into(), text: text.into(), fingerprint: 0 }, topic, records)
        };
        let first = find("t", "ann", "k", 1);
        let is_first = |found| Arc::ptr_eq(&found, &first);
        assert!(
            ![find("u", "ann", "k", 1), find("t", "bob", "k", 1), find("t", "ann", "l", 1)].into_iter().any(is_first)
        );
        find("t", "ann", "large", RECORDS_MAX - 4);
        assert!(is_first(find("t", "ann", "k", 1)));
        find("t", "ann", "one too many", 1);
        assert!(!is_first(find("t", "ann", "k", 1)));
        assert_eq!(remembered.0.lock().records, RECORDS_MAX);
    }
}
