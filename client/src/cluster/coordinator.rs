//! Finds the coordinator of a consumer group, a transactional id or the schema registry, and follows it when it moves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_api::unary::Unary;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use flowstone_protocol::pb::CoordinatorKind;
use tokio::time::Instant;

use crate::address::ServerAddress;
use crate::cluster::Cluster;
use crate::connection::any_call::{AnyCall, AnyResponse};
use crate::error::rounding::rounded;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::retry::{REQUEST_DELAYS, jittered};
use crate::waiting::WaitFor;

/// The coordinator of one consumer group or transactional id, or of the schema registry.
#[derive(Debug)]
pub(crate) struct Coordinator {
    cluster: Arc<Cluster>,
    kind: CoordinatorKind,
    key: String,
    /// Last known address of the coordinator. The lock is held only to access the address.
    known: Mutex<Option<ServerAddress>>,
    /// Address at which a call to the coordinator last failed. The lock is held only to access the address.
    last_failed: Mutex<Option<ServerAddress>>,
}

impl Coordinator {
    pub(crate) fn new(cluster: Arc<Cluster>, kind: CoordinatorKind, key: impl Into<String>) -> Self {
        Self { cluster, kind, key: key.into(), known: Mutex::default(), last_failed: Mutex::default() }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Returns the coordinator's address. Asks the brokers if the address is not known.
    ///
    /// # Errors
    /// The brokers' error for this group or transactional id, such as `INVALID_GROUP`; `TIMED_OUT` if no broker
    /// answers.
    pub(crate) async fn address(&self) -> Result<ServerAddress> {
        if let Some(known) = locked(&self.known).clone() {
            return Ok(known);
        }
        let request = pb::FindCoordinatorsRequest { kind: self.kind.into(), keys: vec![self.key.clone()] };
        let answer = self.cluster.call(None, &request).await?;
        let found = answer.coordinators.into_iter().next().unwrap_or_default();
        if let Some(detail) = &found.error {
            return Err(Error::from_detail(detail));
        }
        let broker = found.broker.unwrap_or_default();
        let address = self.cluster.addressing().locate(broker.broker_id, &broker.address)?;
        *locked(&self.known) = Some(address.clone());
        Ok(address)
    }

    /// Returns the coordinator's most likely address without asking the brokers; `None` if it was never found.
    ///
    /// This may be an address at which a call failed: the coordinator is usually still there after a connection breaks.
    pub(crate) fn likely_address(&self) -> Option<ServerAddress> {
        let known = locked(&self.known).clone();
        known.or_else(|| locked(&self.last_failed).clone())
    }

    /// Updates the cached coordinator address after a call to `address` failed. Switches to the address that `error`
    /// names, if any; otherwise the next call looks the coordinator up again.
    pub(crate) fn failed(&self, address: &ServerAddress, error: &Error) {
        let hint = self.cluster.addressing().hinted(error);
        *locked(&self.last_failed) = Some(address.clone());
        let mut known = locked(&self.known);
        if known.as_ref() == Some(address) || hint.is_some() {
            *known = hint;
        }
    }

    /// Sends a request to the coordinator, retrying until it succeeds, fails with a non-retriable error or times out.
    pub(crate) async fn call<R: Unary>(&self, request: &R) -> Result<R::Response> {
        self.call_once(request, &mut false).await
    }

    /// Sends a non-idempotent request to the coordinator, and retries failed attempts. Sets `retried` to true if a
    /// failed attempt may have taken effect anyway.
    pub(crate) async fn call_once<R: Unary>(&self, request: &R, retried: &mut bool) -> Result<R::Response> {
        Ok(self.call_any(&AnyCall::of(request), retried).await?.answering::<R>())
    }

    /// Does the work of [`Coordinator::call_once`], for calls of every type.
    async fn call_any(&self, call: &AnyCall, retried: &mut bool) -> Result<AnyResponse> {
        let deadline = Instant::now() + self.cluster.request_timeout();
        let mut backoff = Backoff::default();
        // If the coordinator hangs for this long, another broker may have taken over.
        let mut share = self.cluster.request_timeout() / 3;
        if self.kind == CoordinatorKind::Schemas {
            // Confluent's routes give a call up after a few seconds, and the next call must not ask the same broker.
            share = share.min(Duration::from_secs(1));
        }
        let mut waiting = self.cluster.waits().begin();
        loop {
            let error = match self.address().await {
                Ok(address) => {
                    waiting.asks(&address);
                    let answer = self.cluster.connections().send(&address, call)?;
                    let error = match unless_moved(answer, share, deadline, || self.has_left(&address)).await {
                        Ok(Ok(response)) => return Ok(response),
                        Ok(Err(status)) => Error::from_status(&address, status),
                        Err(waited) => unanswered(&format!("the coordinator at {address}"), waited, share),
                    };
                    self.failed(&address, &error);
                    *retried |= error.may_have_taken_effect();
                    error
                }
                Err(error) => error,
            };
            if !error.is_retriable() {
                return Err(error);
            }
            waiting.failed(self.awaited(&error), &error);
            let wait = jittered(backoff.failed(REQUEST_DELAYS));
            if Instant::now() + wait >= deadline {
                return Err(error);
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Asks the brokers whether the coordinator is no longer at `address`.
    async fn has_left(&self, address: &ServerAddress) -> bool {
        self.failed(address, &Error::unreachable("the coordinator is slow"));
        self.address().await.is_ok_and(|now| now != *address)
    }

    /// Returns what the client is waiting for, given the retriable `error` of a call to the coordinator. For example,
    /// it may be waiting for the previous transaction to end. The application gets this as the reason for the delay.
    fn awaited(&self, error: &Error) -> WaitFor {
        let key = self.key.clone();
        match (self.kind, error.code()) {
            (CoordinatorKind::Transaction, ErrorCode::ConcurrentTransactions) => {
                WaitFor::PreviousTransaction { transactional_id: key }
            }
            (CoordinatorKind::Transaction, _) => WaitFor::TransactionCoordinator { transactional_id: key },
            (CoordinatorKind::Schemas, _) => WaitFor::SchemaRegistry {},
            (_, ErrorCode::UnstableOffsets) => WaitFor::GroupTransaction { group: key },
            _ => WaitFor::GroupCoordinator { group: key },
        }
    }

    /// Converts the optional error field of a coordinator's response into a `Result`.
    pub(crate) fn told(detail: Option<&pb::ErrorDetail>) -> Result<()> {
        match detail {
            Some(detail) if detail.code() != pb::ErrorCode::Unspecified => Err(Error::from_detail(detail)),
            _ => Ok(()),
        }
    }
}

/// Waits for a coordinator's `answer` until `deadline`. After each `share` of time, calls `has_moved`, and gives up if
/// that returns true. Sending the request to the same broker again would not help: it would be just as slow.
///
/// # Errors
/// Returns the time waited if there is no answer.
async fn unless_moved<T, M: Future<Output = bool>>(
    answer: impl Future<Output = T>,
    share: Duration,
    deadline: Instant,
    has_moved: impl Fn() -> M,
) -> std::result::Result<T, Duration> {
    let began = Instant::now();
    let moved = async {
        tokio::time::sleep(share).await;
        // Boxed, because the lookup is rare and would make every call's future larger.
        while !Box::pin(has_moved()).await {
            tokio::time::sleep(share).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => Ok(answer),
        _ = tokio::time::timeout_at(deadline, moved) => Err(began.elapsed()),
    }
}

/// A wait that is shorter than `share` was cut by the call's deadline, so its length says nothing about the broker.
fn unanswered(who: &str, waited: Duration, share: Duration) -> Error {
    let when =
        if waited < share { "before the call's timeout".to_owned() } else { format!("in {:?}", rounded(waited)) };
    Error::unreachable(format!("{who} did not answer {when}"))
}

/// Sends a request to all group coordinators or to all transaction coordinators, depending on `kind`. Returns one
/// response per broker. Failed calls are retried until the request timeout, following coordinators that move.
pub(crate) async fn ask_all_coordinators<R: Unary>(
    cluster: &Arc<Cluster>,
    kind: CoordinatorKind,
    request: &R,
) -> Result<Vec<R::Response>> {
    let answers = ask_all(cluster, kind, &AnyCall::of(request)).await?;
    Ok(answers.into_iter().map(AnyResponse::answering::<R>).collect())
}

async fn ask_all(cluster: &Arc<Cluster>, kind: CoordinatorKind, call: &AnyCall) -> Result<Vec<AnyResponse>> {
    let name = match kind {
        CoordinatorKind::Transaction => "__transaction_state",
        CoordinatorKind::Schemas => "__schemas",
        CoordinatorKind::Group | CoordinatorKind::Unspecified => "__consumer_offsets",
    };
    let deadline = Instant::now() + cluster.request_timeout();
    let share = cluster.request_timeout() / 3;
    let mut backoff = Backoff::default();
    let mut answers = Answers::default();
    let mut waiting = cluster.waits().begin();
    loop {
        let leaders = match cluster.topic(name).await {
            Ok(topic) => topic.leaders.clone(),
            // The internal topic does not exist: no key was ever coordinated.
            Err(error) if error.is_not_found() => return Ok(answers.into_responses()),
            // The client may not see which brokers are coordinators, so it asks all brokers.
            Err(error) if error.code() == ErrorCode::PermissionDenied => {
                cluster.reached().await?;
                cluster.snapshot().brokers.keys().copied().map(Some).collect()
            }
            Err(error) => return Err(error),
        };
        answers.forget_moved(&leaders);
        let mut failed = None;
        for (partition, leader) in leaders.iter().enumerate() {
            let Some(broker) = leader else {
                let error = Error::new(ErrorCode::NoLeader, "the coordinator's partition has no leader yet; try again")
                    .at(name, partition as i32);
                failed = Some(error);
                continue;
            };
            if answers.has(*broker) {
                continue;
            }
            let Some(address) = cluster.snapshot().address(*broker).cloned() else {
                let message = format!("the coordinator is broker {broker}, whose address is not known yet; try again");
                failed = Some(Error::new(ErrorCode::NoLeader, message));
                cluster.mark_stale(name);
                continue;
            };
            waiting.asks(&address);
            let has_moved = || {
                cluster.mark_stale(name);
                let leads = cluster.snapshot().topic(name).is_none_or(|topic| topic.leaders.contains(leader));
                std::future::ready(!leads)
            };
            let answer = cluster.connections().send(&address, call)?;
            let error = match unless_moved(answer, share, deadline, has_moved).await {
                Ok(Ok(response)) => {
                    answers.add(*broker, &leaders, response);
                    continue;
                }
                Ok(Err(status)) => Error::from_status(&address, status),
                Err(waited) => unanswered(&format!("the broker at {address}"), waited, share),
            };
            if !error.is_retriable() {
                return Err(error);
            }
            cluster.mark_stale(name);
            waiting.failed(WaitFor::Broker { address: address.to_string() }, &error);
            failed = Some(error);
        }
        if failed.is_none() && cluster.snapshot().topic(name).is_some_and(|topic| topic.leaders != leaders) {
            failed =
                Some(Error::new(ErrorCode::NoLeader, "a coordinator has moved meanwhile; try again").at_topic(name));
        }
        let Some(error) = failed else { return Ok(answers.into_responses()) };
        let wait = jittered(backoff.failed(REQUEST_DELAYS));
        if Instant::now() + wait >= deadline {
            return Err(error);
        }
        tokio::time::sleep(wait).await;
    }
}

/// The coordinators' answers so far. A broker lists only the partitions that it leads when it is asked, so its answer
/// is incomplete once it has got another one.
struct Answers<T>(Vec<Answer<T>>);

struct Answer<T> {
    broker: i32,
    partitions: Vec<usize>,
    response: T,
}

impl<T> Default for Answers<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Answers<T> {
    fn has(&self, broker: i32) -> bool {
        self.0.iter().any(|answer| answer.broker == broker)
    }

    fn add(&mut self, broker: i32, leaders: &[Option<i32>], response: T) {
        self.0.push(Answer { broker, partitions: led_by(broker, leaders), response });
    }

    /// Forgets the answers of the brokers that now lead other partitions.
    fn forget_moved(&mut self, leaders: &[Option<i32>]) {
        self.0.retain(|answer| answer.partitions == led_by(answer.broker, leaders));
    }

    fn into_responses(self) -> Vec<T> {
        self.0.into_iter().map(|answer| answer.response).collect()
    }
}

fn led_by(broker: i32, leaders: &[Option<i32>]) -> Vec<usize> {
    (0..leaders.len()).filter(|partition| leaders[*partition] == Some(broker)).collect()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::Semaphore;

    use super::*;

    const SHARE: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn slow_coordinator_is_awaited_until_it_moves_or_the_deadline_passes() {
        let far = Instant::now() + Duration::from_secs(3600);
        // The answer arrives after the third lookup.
        let lookups = Semaphore::new(0);
        let stays = || {
            lookups.add_permits(1);
            ready(false)
        };
        assert!(unless_moved(lookups.acquire_many(3), SHARE, far, stays).await.is_ok());
        assert!(unless_moved(pending::<()>(), SHARE, far, || ready(true)).await.is_err());
        assert!(unless_moved(pending::<()>(), SHARE, Instant::now() + 5 * SHARE, || ready(false)).await.is_err());
    }

    #[test]
    fn broker_is_asked_again_once_it_leads_another_partition() {
        let mut answers = Answers::default();
        for broker in [1, 2] {
            answers.add(broker, &[Some(1), Some(2), None], broker);
        }
        answers.forget_moved(&[Some(1), Some(2), Some(1)]);
        assert!(!answers.has(1));
        assert_eq!(answers.into_responses(), [2]);
    }
}
