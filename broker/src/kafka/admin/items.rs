//! Runs the items of a request, such as its topics or partitions. Each item succeeds or fails on its own.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use flowstone_kafka::ErrorCode;
use futures::{StreamExt, stream};

use super::refusal::Refusal;

/// Maximum number of items in a request. Kafka's controller has the same limit for the records of one request.
pub(super) const ITEMS_MAX: usize = 10_000;
/// Number of items that run at the same time, so that they share flushes of the metadata log.
const AT_ONCE: usize = 32;
/// Time for which items are started even if the request's timeout is shorter. Some clients send 0 for "do not wait".
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

/// The distinct items of a request, in its order, each with the key by which the response names it.
pub(super) struct Items<K, T>(Vec<(K, Result<T, Refusal>)>);

impl<K: Clone + Eq + Hash, T> Items<K, T> {
    /// Refuses keys that occur twice. If there are too many items, refuses the first [`ITEMS_MAX`] and drops the rest,
    /// so that the response stays small.
    pub(super) fn new(mut asked: impl Iterator<Item = (K, T)>) -> Self {
        let (mut items, mut positions) = (Vec::<(K, Result<T, Refusal>)>::new(), HashMap::new());
        for (key, item) in asked.by_ref().take(ITEMS_MAX) {
            let position = *positions.entry(key.clone()).or_insert(items.len());
            match items.get_mut(position) {
                Some((_, first)) => *first = Err(Refusal::invalid_request("named twice in the request; name it once")),
                None => items.push((key, Ok(item))),
            }
        }
        if asked.next().is_some() {
            let text = format!("the request has more than {ITEMS_MAX} items; split it");
            let refusal = Refusal::new(ErrorCode::POLICY_VIOLATION, text);
            for (_, item) in &mut items {
                *item = Err(refusal.clone());
            }
        }
        Self(items)
    }

    /// Takes items that the broker has listed itself. They need no checks.
    pub(super) fn listed(items: impl Iterator<Item = (K, T)>) -> Self {
        Self(items.map(|(key, item)| (key, Ok(item))).collect())
    }

    /// Calls `run` for each item. Starts no item after the timeout, but waits for the results of started ones.
    pub(super) async fn run<R, F>(self, timeout: Duration, run: impl Fn(K, T) -> F) -> Vec<(K, Result<R, Refusal>)>
    where
        F: Future<Output = Result<R, Refusal>>,
    {
        let (deadline, run) = (Instant::now() + timeout.max(TIMEOUT_MIN), &run);
        let results = stream::iter(self.0).map(|(key, item)| async move {
            let result = match item {
                Ok(item) if Instant::now() < deadline => run(key.clone(), item).await,
                Ok(_) => Err(Refusal::new(ErrorCode::REQUEST_TIMED_OUT, "not started within the timeout; try again")),
                Err(refusal) => Err(refusal),
            };
            (key, result)
        });
        results.buffered(AT_ONCE).collect().await
    }
}

/// Converts a request's field `timeout_ms`.
pub(super) fn timeout(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or_default())
}

/// Groups neighbouring rows that have the same topic.
pub(super) fn by_topic<R>(rows: impl Iterator<Item = (ByteString, R)>) -> impl Iterator<Item = (ByteString, Vec<R>)> {
    let mut topics: Vec<(ByteString, Vec<R>)> = Vec::new();
    for (topic, row) in rows {
        match topics.last_mut() {
            Some((last, rows)) if *last == topic => rows.push(row),
            _ => topics.push((topic, vec![row])),
        }
    }
    topics.into_iter()
}
