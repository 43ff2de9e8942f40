//! The routes that write records. A request is parsed and checked completely before its first record is sent.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use flowstone_client::internal::Request;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Error, ErrorCode, Producer, Record, RecordMetadata};
use flowstone_notation::record_json::Parsed;
use http::StatusCode;
use serde::Serialize;
use serde_json::json;

use super::body::{DELIVERY_TIMEOUT, records_in, value_in};
use super::copies::Copies;
use super::keys::append_lone;
use super::once::{Once, Results, Scope};
use super::producer::producer;
use super::proxy::Embedded;
use super::{delay, schemas, webhook};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;
use crate::visitor::Sharing;

/// A broker's first warning about the records of a request.
type Warning = Option<String>;

#[derive(Serialize)]
struct Stored {
    partition: i32,
    offset: i64,
    timestamp: i64,
}

/// The outcome of each record of a request, and who would recognize its repetition.
struct Written {
    results: Vec<Result<Stored, Error>>,
    scope: Option<Scope>,
    warning: Warning,
}

pub(super) async fn records(call: Call) -> Answer {
    #[derive(Serialize)]
    struct AllStored<'a> {
        results: &'a [&'a Stored],
        /// Where programs for Confluent's REST proxy look for the results.
        #[serde(skip_serializing_if = "Option::is_none")]
        offsets: Option<&'a [&'a Stored]>,
        #[serde(skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    }

    call.visitor.check(Operation::Write, &Resource::topic(call.name("topic")))?;
    let (body, is_for_proxy) = (call.bytes().await?, Embedded::of(&call.media_type())?.is_some());
    let (bytes, mut records) = (body.len(), records_in(&call, body).await?);
    let copies = Copies::of(&call, &mut records)?;
    let once = Once::of(call.visitor.principal(), &call.headers, &records)?;
    // A repetition has the same JSON, although the clock, the latest version or the order of a map may change its bytes.
    delay::apply(&call.query, &mut records)?;
    let records = schemas::encode(&call, records).await?;
    let Written { results, scope, warning } = write(call, records, bytes, once).await?;
    let moved = copies.warning(results.iter().map(|result| result.as_ref().ok().map(|stored| stored.partition)));
    let warning = moved.into_iter().chain(warning).reduce(|first, second| format!("{first}; {second}"));
    let mut response = match results.iter().find_map(|result| result.as_ref().err()) {
        None => {
            let results: &[_] = &results.iter().flatten().collect::<Vec<_>>();
            json(StatusCode::OK, &AllStored { results, offsets: is_for_proxy.then_some(results), warning })
        }
        Some(first) => {
            let failure = Failure::from(first.clone());
            let results = results.into_iter().map(|result| match result {
                Ok(stored) => json!(stored),
                Err(error) => json!({"error": Failure::from(error).to_json()}),
            });
            let mut body = json!({"error": failure.to_json(), "results": results.collect::<Vec<_>>()});
            if let Some(warning) = warning {
                body["warning"] = warning.into();
            }
            failure.respond_with(&body)
        }
    };
    if let Some(scope) = scope {
        scope.tell(&mut response);
    }
    Ok(response)
}

pub(super) async fn value(call: Call) -> Answer {
    #[derive(Serialize)]
    struct ValueStored {
        #[serde(flatten)]
        stored: Stored,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        ignored_parameters: Vec<String>,
    }

    let ignored_parameters = webhook::ignored_parameters(&call.query)?;
    call.visitor.check(Operation::Write, &Resource::topic(call.name("topic")))?;
    let headers = [webhook::copied_headers(&call.query, &call.headers)?, webhook::copied_parameters(&call.query)?];
    let mut records = vec![Parsed {
        partition: call.query.get("partition")?,
        key: call.query.text("key")?.map(|key| Bytes::copy_from_slice(key.as_bytes())),
        value: Some(value_in(&call).await?),
        ..Parsed::default()
    }];
    // The headers are no part of the fingerprint: a sender signs and counts each attempt anew.
    let (once, bytes) =
        (Once::of(call.visitor.principal(), &call.headers, &records)?, records[0].value.as_ref().map_or(0, Bytes::len));
    records[0].headers = headers.concat();
    let Written { mut results, scope, .. } = write(call, records, bytes, once).await?;
    let stored = results.pop().expect("one result for each record")?;
    let mut response = json(StatusCode::OK, &ValueStored { stored, ignored_parameters });
    if let Some(scope) = scope {
        scope.tell(&mut response);
    }
    Ok(response)
}

/// Fails if a partition knows the request's `Idempotency-Key` with other records.
fn check_not_reused(results: &Results) -> Result<(), Failure> {
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    let Some(reused) = errors.find(|error| error.code() == ErrorCode::ProducerFenced) else { return Ok(()) };
    let outcome = match results.iter().flatten().count() {
        0 => "nothing was written now".to_owned(),
        stored => format!("{stored} record(s) went to partitions that do not know the key, and are stored"),
    };
    Err(Failure::invalid(format!("{}; {outcome}", reused.message())).with_status(StatusCode::UNPROCESSABLE_ENTITY))
}

/// Writes the records of a body with this many `bytes`, but not those that an earlier request is known to have stored.
async fn write(call: Call, records: Vec<Parsed>, bytes: usize, once: Option<Once>) -> Result<Written, Failure> {
    let ((results, warning), scope) = match once {
        None => (send(&call, &records, None).await?, None),
        Some(once) => match append_lone(&call, &once, &records).await? {
            Some((partition, offset, timestamp)) => {
                let results = vec![Ok(Stored { partition, offset, timestamp })];
                return Ok(Written { results, scope: Some(Scope::Cluster), warning: None });
            }
            None => {
                let scope = if call.visitor.may_store_requests() { Scope::Cluster } else { Scope::Broker };
                (send_and_remember(call, records, bytes, once).await?, Some(scope))
            }
        },
    };
    check_not_reused(&results)?;
    Ok(Written {
        results: results.into_iter().map(|result| result.map(|it| Stored::from(&it))).collect(),
        scope,
        warning,
    })
}

async fn send_and_remember(
    call: Call,
    mut records: Vec<Parsed>,
    bytes: usize,
    once: Once,
) -> Result<(Results, Warning), Failure> {
    let topic_id = call.connected(Sharing::User)?.client.topic_id(call.name("topic")).await?;
    let request = call.shared.records.remembered.find(&once, &topic_id, records.len());
    let mut request = tokio::time::timeout(DELIVERY_TIMEOUT, request.lock_owned()).await.map_err(|_| {
        Failure::new(ErrorCode::Overloaded, "an earlier request with this `Idempotency-Key` is under way; try again")
    })?;
    let unsent = request.begin(&once, records.len())?;
    call.keep_body(bytes).await?;
    // A sender that gives up closes its connection, which drops this future. Its records may be stored all the same.
    let sending = tokio::spawn(async move {
        let (sent, warning) = if unsent.is_empty() {
            (Vec::new(), None)
        } else if call.visitor.may_store_requests() {
            // Partitions know a record by its place among all those of the request.
            let (all, warning) = send(&call, &records, Some(once.request())).await?;
            (unsent.iter().map(|index| all[*index].clone()).collect(), warning)
        } else {
            let rest: Vec<_> = unsent.iter().map(|index| std::mem::take(&mut records[*index])).collect();
            send(&call, &rest, None).await?
        };
        Ok::<_, Failure>((request.end(&once, sent), warning))
    });
    sending.await.map_err(|error| Failure::new(ErrorCode::Internal, format!("sending ended early: {error}")))?
}

/// Sends the records in their order, and returns a result for each. An outer error means that none was sent.
/// With a `request`, partitions do not store again what they have of it.
async fn send(call: &Call, records: &[Parsed], request: Option<Request>) -> Result<(Results, Warning), Failure> {
    let (topic, connected) = (call.name("topic"), call.connected(Sharing::User)?);
    let count = connected.client.partition_count(topic).await?;
    if let Some(unknown) = records.iter().filter_map(|record| record.partition).find(|it| !(0..count).contains(it)) {
        let message = format!("there is no partition {unknown}: {topic} has 0 to {}", count - 1);
        return Err(Failure::new(ErrorCode::UnknownPartition, message));
    }
    let producer = producer(&connected, call.shared.limits.request_bytes).await?;
    let (results, warning) = send_with(producer, topic, records, request).await?;

    // The producer outlives requests, so it may still have known a deleted topic of this name.
    let is_unknown = |result: &Result<_, Error>| result.as_ref().is_err_and(|it| it.code() == ErrorCode::UnknownTopic);
    if results.iter().all(is_unknown) && connected.client.partition_count(topic).await.is_ok() {
        return send_with(producer, topic, records, request).await;
    }
    Ok((results, warning))
}

async fn send_with(
    producer: &Producer,
    topic: &str,
    records: &[Parsed],
    request: Option<Request>,
) -> Result<(Results, Warning), Failure> {
    let Some(request) = request else { return Ok(send_each(producer, topic, records).await) };
    let records: Vec<_> = records.iter().map(|record| to_record(topic, record)).collect();
    producer.send_request(request, topic, &records, DELIVERY_TIMEOUT).await.map_err(|error| {
        if error.code() != ErrorCode::ProducerFenced {
            return Failure::from(error);
        }
        let message = "nothing was written now, since an earlier request with this `Idempotency-Key` has stored records: \
                       either it came before the topic got more partitions or another partitioner, or it had other \
                       records; read the topic to see which are stored";
        Failure::new(ErrorCode::TimedOut, message).with_status(StatusCode::CONFLICT)
    })
}

async fn send_each(producer: &Producer, topic: &str, records: &[Parsed]) -> (Results, Warning) {
    let arrived_at = Instant::now();
    let (total, mut acks, mut refusal) = (records.len(), Vec::with_capacity(records.len()), None);
    for record in records {
        let queued = match record.value {
            Some(_) => producer.send(to_record(topic, record)).await,
            None => producer.send_deletion(to_record(topic, record), arrived_at).await,
        };
        match queued {
            Ok(ack) => acks.push(ack),
            // The topic is gone or out of reach, and asking for it again would take long for each further record.
            Err(error) => {
                refusal = Some(error);
                break;
            }
        }
    }
    // A batch stops lingering when one of its acknowledgements is polled. So all partitions are sent now, at once.
    let polled: Vec<_> =
        acks.iter_mut().map(|ack| Pin::new(ack).poll(&mut Context::from_waker(Waker::noop()))).collect();
    let mut results = Vec::with_capacity(total);
    for (ack, polled) in acks.iter_mut().zip(polled) {
        results.push(match polled {
            Poll::Ready(result) => result,
            Poll::Pending => ack.await,
        });
    }
    if let Some(error) = refusal {
        results.resize(total, Err(error));
    }
    (results, acks.iter().find_map(|ack| ack.warning()).map(str::to_owned))
}

fn to_record<'a>(topic: &'a str, parsed: &Parsed) -> Record<'a> {
    let mut record = Record::to(topic).key(parsed.key.clone()).value(parsed.value.clone());
    if let Some(partition) = parsed.partition {
        record = record.partition(partition);
    }
    if let Some(ms) = parsed.timestamp {
        record = record.timestamp_millis(ms);
    }
    parsed.headers.iter().cloned().fold(record, |record, (key, value)| record.header(key, value))
}

impl From<&RecordMetadata> for Stored {
    fn from(stored: &RecordMetadata) -> Self {
        Self { partition: stored.partition, offset: stored.offset, timestamp: stored.timestamp }
    }
}
