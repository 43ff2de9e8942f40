//! Applies quotas as Kafka does (KIP-219), except where that lets a client escape or lose its work.
//!
//! A request that exceeds a quota is answered without delay, and its response says how long the client has to pause.
//! The connection starts no further request during that time, so a client gains nothing by ignoring the pause. Unlike
//! in Kafka:
//!
//! - A new connection's first write waits for the debt of earlier ones.
//! - A reader over its rate gets no records, but its connection is not paused.
//! - Heartbeats, commits and acknowledgements wait for [`URGENT_WAIT_MAX`] at most.

use std::time::Duration;

use flowstone_broker_node::access::{Caller, Load, ReadTurn, THROTTLE_MAX, TopicRef, Usage};
use flowstone_broker_node::node::Node;
use flowstone_kafka::ApiKey;
use flowstone_kafka::messages::ProduceRequest;
use flowstone_protocol::TopicId;
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::topic_names::TopicName;

/// Longest wait of a request on which a lock, a membership or a transaction depends.
const URGENT_WAIT_MAX: Duration = Duration::from_secs(1);
/// Longest time for which a fetch over its rate is held before it is answered without records. This paces the clients
/// that ignore a throttle time, such as librdkafka, and the requests behind the fetch wait no longer than usual.
pub(super) const FETCH_HOLD_MAX: Duration = Duration::from_millis(500);
/// A fetch gets at most the bytes of so many seconds of its client's quota, as in Kafka, or of a space's rate.
const FETCH_SECONDS_MAX: u64 = 10;
/// Size below which a quota shortens no response.
const FETCH_BYTES_MIN: usize = 256 << 10;

/// The time until which a client has to pause because of its quotas. The default is no pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Throttle(Option<Instant>);

impl Throttle {
    /// Creates a client's quota pause that begins now, for the `throttle_time_ms` of a response.
    pub(super) fn from_ms(ms: i32) -> Self {
        Self::lasting(Duration::from_millis(u64::try_from(ms).unwrap_or_default()).min(THROTTLE_MAX))
    }

    pub(super) fn lasting(pause: Duration) -> Self {
        Self((!pause.is_zero()).then(|| Instant::now() + pause))
    }

    /// Returns the part of this pause that applies to a request to `api` that has arrived at `arrived`.
    pub(super) fn of_request(self, api: ApiKey, arrived: std::time::Instant) -> Self {
        if is_urgent(api) { self.min(Self(Some(Instant::from_std(arrived) + URGENT_WAIT_MAX))) } else { self }
    }

    /// Returns the remaining time for which the client is throttled, as a value for `throttle_time_ms`.
    pub(super) fn ms(self) -> i32 {
        throttle_ms(self.0.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now())))
    }

    /// Returns whether a quota has imposed a pause on the client, even if that pause is already over.
    pub(super) const fn is_set(self) -> bool {
        self.0.is_some()
    }

    pub(super) fn is_over(self) -> bool {
        self.0.is_none_or(|until| until <= Instant::now())
    }

    /// Waits until the client is no longer throttled for exceeding a quota.
    pub(super) async fn passed(self) {
        if let Some(until) = self.0 {
            tokio::time::sleep_until(until).await;
        }
    }
}

/// Converts a pause to a value for `throttle_time_ms`, rounded up.
pub(super) fn throttle_ms(pause: Duration) -> i32 {
    i32::try_from(pause.as_micros().div_ceil(1_000)).unwrap_or(i32::MAX)
}

/// Returns whether a client loses a lock, its membership or its transaction if its requests to `api` are late.
const fn is_urgent(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::ShareFetch
            | ApiKey::ShareAcknowledge
            | ApiKey::Heartbeat
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::OffsetCommit
            | ApiKey::TxnOffsetCommit
            | ApiKey::EndTxn
    )
}

/// Returns a topic that a request names by one of `name` and `id`.
pub(super) fn topic_ref(name: &str, id: Uuid) -> TopicRef<'_> {
    if id.is_nil() { TopicRef::Name(name) } else { TopicRef::Id(TopicId::from_bytes(id.into_bytes())) }
}

/// Returns the load of a `Produce` request that has `bytes`.
pub(super) fn produced(node: &Node, caller: &Caller, request: &ProduceRequest, bytes: usize) -> Load {
    let topics = request.topic_data.iter().map(|topic| {
        let batches = topic.partition_data.iter().filter_map(|partition| partition.records.as_ref());
        (topic_ref(&topic.name, topic.topic_id), batches.map(|batch| batch.len()).sum::<usize>())
    });
    caller.load(&node.table, Usage::BytesIn, bytes, topics)
}

/// Keeps the fetches of one connection within the client's quota and the rates of spaces.
#[derive(Debug, Default)]
pub(super) struct ReadPace {
    /// A connection has one fetch at a time, which does not await with the lock.
    state: Mutex<ReadState>,
}

#[derive(Debug, Default)]
struct ReadState {
    turn: ReadTurn,
    /// The topics for whose spaces the next fetch waits: those of the last response. `None` on a new connection, which
    /// waits for all that it asks for.
    unpaid: Option<Vec<TopicName>>,
    /// The lowest rate among the spaces of the last response; before that, among those that the connection asks for.
    space_rate: Option<u64>,
}

impl ReadPace {
    /// Returns how long the connection gets no records. `asked` is read only on a new connection.
    pub(super) fn wait<'a>(&self, node: &Node, caller: &Caller, asked: impl Iterator<Item = TopicRef<'a>>) -> Duration {
        let mut state = self.state.lock();
        let load = match &state.unpaid {
            Some(topics) if topics.is_empty() => Load::new(Usage::BytesOut, 0),
            Some(topics) => {
                let topics = topics.iter().map(|topic| (topic_ref(&topic.name, topic.id), 0));
                caller.load(&node.table, Usage::BytesOut, 0, topics)
            }
            None => caller.load(&node.table, Usage::BytesOut, 0, asked.map(|topic| (topic, 0))),
        };
        state.space_rate = load.lowest_space_rate().or(state.space_rate);
        let wait = state.turn.wait(caller.owed(&load), std::time::Instant::now());
        if wait.is_zero() {
            state.unpaid = Some(Vec::new());
        }
        wait
    }

    /// Returns the most bytes that a fetch may get if it asks for `asked`. The debt of a larger response would be
    /// forgiven.
    pub(super) fn bytes_max(&self, caller: &Caller, asked: i32) -> usize {
        let (asked, space_rate) = (usize::try_from(asked).unwrap_or_default(), self.state.lock().space_rate);
        let Some(rate) = caller.limit(Usage::BytesOut).into_iter().chain(space_rate).min() else { return asked };
        asked.min(usize::try_from(rate.saturating_mul(FETCH_SECONDS_MAX)).unwrap_or(usize::MAX).max(FETCH_BYTES_MIN))
    }

    /// Charges a response, given the bytes of each of its topics. Returns how long the connection gets no records.
    pub(super) fn charge(&self, node: &Node, caller: &Caller, mut sent: Vec<(TopicName, usize)>) -> Duration {
        sent.retain(|(_, bytes)| *bytes > 0);
        if sent.is_empty() {
            return Duration::ZERO;
        }
        let topics = sent.iter().map(|(topic, bytes)| (topic_ref(&topic.name, topic.id), *bytes));
        let load = caller.load(&node.table, Usage::BytesOut, sent.iter().map(|(_, bytes)| bytes).sum(), topics);
        let (pause, mut state) = (caller.charge(&load), self.state.lock());
        state.turn.pause(pause, std::time::Instant::now());
        state.space_rate = load.lowest_space_rate();
        state.unpaid = Some(sent.into_iter().filter(|_| load.has_spaces()).map(|(topic, _)| topic).collect());
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_request_waits_for_one_second_of_a_pause() {
        let arrived = std::time::Instant::now();
        let until = |seconds| Throttle(Some(Instant::from_std(arrived) + Duration::from_secs(seconds)));
        assert_eq!(until(30).of_request(ApiKey::ShareAcknowledge, arrived), until(1));
        assert_eq!(until(30).of_request(ApiKey::Metadata, arrived), until(30));
        assert!(!Throttle::default().of_request(ApiKey::Heartbeat, arrived).is_set());
    }
}
