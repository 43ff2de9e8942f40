//! `ShareFetch`: opens, continues or closes a share session. It settles the records that the request acknowledges, and
//! locks further ones.
//!
//! A response never has more than `max_records` records, so both acquire modes are served alike.

mod response;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Operation, TopicRef};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{ShareFetchRequest, ShareFetchResponse};
use flowstone_protocol::{ErrorCode, TopicPartition};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use self::response::Outcome;
use super::acknowledge::lock_ms;
use super::acknowledgements::Acknowledgements;
use super::coordinator::known_queue;
use super::partitions::{Faults, faults, partition_of};
use super::refusals::{Refused, check_group, session_key};
use crate::call::Call;
use crate::share::sessions::{CLOSES, OPENS, Refusal, Resumed, Session, SessionKey};
use crate::share::worker::{Wanted, Worker};
use crate::throttle::{FETCH_HOLD_MAX, throttle_ms};

/// Maximum size of a response's records, unless a single record is larger.
const BYTES_MAX: usize = 16 << 20;
/// Shortest wait for records. A queue reads only while a worker has credit, so a fetch without a wait would get none.
const WAIT_MIN: Duration = Duration::from_millis(10);
/// Longest wait for records.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest wait of a session with a partition whose error the client knows. That error may have ended by then.
const WAIT_WITH_ERRORS_MAX: Duration = Duration::from_millis(500);

pub(super) async fn share_fetch(call: &Call, request: ShareFetchRequest) -> ShareFetchResponse {
    let refused = match handled(call, &request).await {
        Ok(response) => return response,
        Err(refused) => refused,
    };
    // As in Kafka, this paces the clients that try again at once.
    if refused.code == Code::SHARE_SESSION_LIMIT_REACHED {
        timeout(asked_wait(&request), call.node.drained()).await.ok();
    }
    ShareFetchResponse { error_code: refused.code, error_message: refused.message, ..ShareFetchResponse::default() }
}

async fn handled(call: &Call, request: &ShareFetchRequest) -> Result<ShareFetchResponse, Refused> {
    let rules = call.node.access.rules();
    let key = session_key(call, request.group_id.as_ref(), request.member_id.as_ref())?;
    check_form(request)?;
    let mut resumed = entered(call, &key, request).await.map_err(|refusal| Refused::of_session(call, refusal))?;
    let (epoch, interrupted) = (request.share_session_epoch, resumed.interrupted());
    let session = &mut *resumed.session;
    session.worker.take_if(|worker| worker.has_ended());

    // A client over its quota may acknowledge, but gets no records.
    let owed = call.reads.wait(&call.node, &call.caller, session.partitions.keys().map(|tp| TopicRef::Id(tp.topic)));
    let wants_records = request.max_bytes > 0 && request.max_records > 0 && epoch != CLOSES;
    let records = u32::try_from(request.max_records).ok().filter(|_| wants_records && owed.is_zero());
    let (queue, mut faults) = match records {
        Some(_) => examined(call, &key, session).await,
        None => (known_queue(&call.node, &key.group), Faults::new()),
    };
    let acknowledgements =
        Acknowledgements::parse(call, queue.as_deref(), &request.topics, request.is_renew_ack).closing(epoch == CLOSES);
    let (mut wanted, mut held) = (None, None);
    if let Some(records) = records {
        let partitions = joined(call, &key, session, &mut faults).await?;
        wanted = Some(Wanted {
            partitions,
            records,
            bytes_min: usize::try_from(request.min_bytes).unwrap_or_default(),
            bytes_max: call.reads.bytes_max(&call.caller, request.max_bytes).min(BYTES_MAX),
            lock: queue.as_ref().map_or(Duration::ZERO, |queue| queue.settings.lock),
            until: Instant::now() + wait(request, session, &faults),
            stop: stop(call, interrupted),
        });
    } else if wants_records {
        held = Some((Instant::now() + owed.min(FETCH_HOLD_MAX), stop(call, interrupted)));
    }
    if let Some(Wanted { until, stop, .. }) = wanted.take_if(|_| session.worker.is_none()) {
        tokio::time::timeout_at(until, stop).await.ok();
    }
    let (acknowledged, collected) = acknowledgements.exchange(session.worker.as_mut(), wanted).await;
    if let Some((until, stop)) = held {
        tokio::time::timeout_at(until, stop).await.ok();
    }

    let mut outcome = Outcome { acknowledged, deliveries: collected.deliveries, faults };
    outcome.faults.extend(collected.troubles.into_iter().map(|(tp, error)| (tp, Refused::of(call, error))));
    outcome.faults.retain(|tp, _| session.partitions.contains_key(tp) && !outcome.deliveries.contains_key(tp));
    if !Arc::ptr_eq(&rules, &call.node.access.rules()) || call.caller.still_valid().is_err() {
        withhold_denied(call, &key, queue.as_deref(), session, &mut outcome);
    }
    let mut listed = BTreeSet::new();
    for (tp, code) in session.partitions.iter_mut().filter(|_| records.is_some()) {
        *code = outcome.faults.get(tp).map_or(Code::NONE, |fault| fault.code);
        listed.extend((epoch == OPENS).then_some(*tp));
    }
    resumed.finish(epoch);
    let response = outcome.into_response(call, listed);
    Ok(ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms(queue.as_deref()),
        throttle_time_ms: response.throttle_time_ms.max(throttle_ms(owed)),
        ..response
    })
}

fn check_form(request: &ShareFetchRequest) -> Result<(), Refused> {
    let ShareFetchRequest { max_wait_ms, min_bytes, max_bytes, max_records, .. } = *request;
    if request.is_renew_ack && [max_wait_ms, min_bytes, max_bytes, max_records] != [0; 4] {
        return Err(Refused::invalid("a fetch that renews locks must set its wait, its bytes and its records to 0"));
    }
    if !matches!(request.share_acquire_mode, 0 | 1) {
        return Err(Refused::invalid("the acquire mode is unknown"));
    }
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    if request.share_session_epoch == OPENS && partitions.any(|it| !it.acknowledgement_batches.is_empty()) {
        return Err(Refused::invalid("a fetch that opens a share session cannot acknowledge records"));
    }
    Ok(())
}

/// Opens or continues the request's session, and changes its partitions.
async fn entered<'a>(call: &'a Call, key: &'a SessionKey, request: &ShareFetchRequest) -> Result<Resumed<'a>, Refusal> {
    let (sessions, epoch) = (&call.shares().sessions, request.share_session_epoch);
    let mut resumed = match epoch {
        OPENS => sessions.open(key, call.share_connection.as_owner()).await?,
        _ => sessions.resume(key, epoch).await?,
    };
    if epoch != CLOSES {
        let added = request.topics.iter();
        let added =
            added.flat_map(|it| it.partitions.iter().map(|asked| partition_of(it.topic_id, asked.partition_index)));
        let forgotten = request.forgotten_topics_data.iter().filter(|_| epoch != OPENS);
        let forgotten = forgotten.flat_map(|it| it.partitions.iter().map(|index| partition_of(it.topic_id, *index)));
        resumed.update(added, forgotten)?;
    }
    Ok(resumed)
}

/// Returns the session's queue, and its partitions that this broker cannot serve.
async fn examined(call: &Call, key: &SessionKey, session: &Session) -> (Option<Arc<Queue>>, Faults) {
    let examine = || {
        let queue = known_queue(&call.node, &key.group);
        let faults = faults(call, queue.as_deref(), &mut session.partitions.keys());
        (queue, faults)
    };
    let (queue, faults) = examine();
    let is_unknown = |code| code == Code::UNKNOWN_TOPIC_OR_PARTITION || code == Code::UNKNOWN_TOPIC_ID;
    if !faults.iter().any(|(tp, fault)| is_unknown(fault.code) && session.partitions[tp] != fault.code) {
        return (queue, faults);
    }
    // The coordinator may have assigned partitions that this broker's metadata does not have yet.
    call.node.control.caught_up_soon().await;
    examine()
}

/// Gives the session a worker if it needs one, and returns the partitions from which that may get records. They include
/// those of other leaders, since this broker may be elected during the wait.
async fn joined(
    call: &Call,
    key: &SessionKey,
    session: &mut Session,
    faults: &mut Faults,
) -> Result<BTreeSet<TopicPartition>, Refused> {
    let is_usable = |tp: &TopicPartition| faults.get(tp).is_none_or(|fault| fault.code == Code::NOT_LEADER_OR_FOLLOWER);
    let partitions: BTreeSet<_> = session.partitions.keys().copied().filter(is_usable).collect();
    if session.worker.is_none() && !partitions.is_empty() {
        match Worker::join(&call.shares().queues, &call.caller, &key.group, &key.member).await {
            Ok(worker) => session.worker = Some(worker),
            Err(error) if error.code == ErrorCode::GroupFull => {
                call.log_refusal(&error.message);
                return Err(Refused::new(Code::SHARE_SESSION_LIMIT_REACHED, error.message));
            }
            Err(error) => {
                let refused = Refused::of(call, error);
                faults.extend(partitions.iter().map(|tp| (*tp, refused.clone())));
            }
        }
    }
    Ok(partitions)
}

/// Returns a future that completes when a fetch must end its wait: for the session's next request, for the broker's
/// shutdown, or because the client's login has ended.
fn stop(call: &Call, interrupted: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    let (caller, drained) = (call.caller.clone(), call.node.drained());
    Box::pin(async move {
        tokio::select! {
            () = interrupted => {}
            () = drained => {}
            _ = caller.revoked() => {}
        }
    })
}

/// Returns how long a fetch waits for records. The client learns of a new error without a wait.
fn wait(request: &ShareFetchRequest, session: &Session, faults: &Faults) -> Duration {
    if faults.is_empty() {
        asked_wait(request)
    } else if faults.iter().all(|(tp, fault)| session.partitions[tp] == fault.code) {
        asked_wait(request).min(WAIT_WITH_ERRORS_MAX)
    } else {
        WAIT_MIN
    }
}

fn asked_wait(request: &ShareFetchRequest) -> Duration {
    Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or_default()).clamp(WAIT_MIN, WAIT_MAX)
}

/// Gives back the records of a client that has lost its login or a permission during the wait.
fn withhold_denied(call: &Call, key: &SessionKey, queue: Option<&Queue>, session: &Session, outcome: &mut Outcome) {
    let mut denied = faults(call, queue, &mut outcome.deliveries.keys());
    if call.caller.still_valid().is_err() || check_group(call, Operation::Read, &key.group).is_err() {
        // The next request gets the cause. Clients do not expect its code for a partition.
        let refused = Refused::new(Code::NOT_LEADER_OR_FOLLOWER, "the client's permissions have changed; fetch again");
        denied.extend(outcome.deliveries.keys().map(|tp| (*tp, refused.clone())));
    }
    for tp in denied.keys() {
        if let Some((worker, delivery)) = session.worker.as_ref().zip(outcome.deliveries.remove(tp)) {
            worker.give_back(&delivery);
        }
    }
    outcome.faults.append(&mut denied);
}
