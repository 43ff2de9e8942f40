//! The routes that write records. A request is parsed and checked completely before its first record is sent.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Error, ErrorCode, Producer, Record, RecordMetadata};
use flowstone_notation::record_json::{self, Parsed};
use http::{HeaderName, StatusCode, header};
use serde::Serialize;
use serde_json::json;

use super::request::{RECORDS_MAX, items};
use crate::call::{Call, object_text};
use crate::clients::Connected;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;
use crate::visitor::Sharing;

/// Time after which a record without an acknowledgement fails. It may still be stored.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES_MIN: usize = 64 << 20;
/// Size above which parsing a body would hold up the broker's other tasks on the thread.
const PARSED_IN_PLACE_BYTES_MAX: usize = 256 << 10;
const COPIED_HEADERS_MAX: usize = 64;
const LINES_TYPES: [&str; 3] = ["application/x-ndjson", "application/jsonl", "application/x-jsonlines"];

#[derive(Serialize)]
struct Stored {
    partition: i32,
    offset: i64,
    timestamp: i64,
}

pub(super) async fn records(call: Call) -> Answer {
    #[derive(Serialize)]
    struct AllStored {
        results: Vec<Stored>,
    }

    call.visitor.check(Operation::Write, &Resource::topic(call.name("topic")))?;
    let records = records_in(&call, call.bytes().await?).await?;
    let results = send(&call, records).await?;
    let Some(first) = results.iter().find_map(|result| result.as_ref().err()) else {
        let results = results.iter().flatten().map(Stored::from).collect();
        return Ok(json(StatusCode::OK, &AllStored { results }));
    };
    let failure = Failure::from(first.clone());
    let results = results.into_iter().map(|result| match result {
        Ok(stored) => json!(Stored::from(&stored)),
        Err(error) => json!({"error": Failure::from(error).to_json()}),
    });
    let body = json!({"error": failure.to_json(), "results": results.collect::<Vec<_>>()});
    Ok(failure.respond_with(&body))
}

pub(super) async fn value(call: Call) -> Answer {
    call.visitor.check(Operation::Write, &Resource::topic(call.name("topic")))?;
    let record = Parsed {
        partition: call.query.get("partition")?,
        key: call.query.text("key")?.map(|key| Bytes::copy_from_slice(key.as_bytes())),
        headers: copied_headers(&call)?,
        value: Some(call.bytes().await?),
        ..Parsed::default()
    };
    let stored = send(&call, vec![record]).await?.pop().expect("one result for each record")?;
    Ok(json(StatusCode::OK, &Stored::from(&stored)))
}

/// Parses the records in a request's body.
pub(super) async fn records_in(call: &Call, body: Bytes) -> Result<Vec<Parsed>, Failure> {
    let media_type = call.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let has_lines = media_type.is_some_and(|given| LINES_TYPES.iter().any(|it| given.trim().eq_ignore_ascii_case(it)));
    if body.len() <= PARSED_IN_PLACE_BYTES_MAX {
        return parse(&body, has_lines);
    }
    let parsed = tokio::task::spawn_blocking(move || parse(&body, has_lines)).await;
    parsed.map_err(|error| Failure::new(ErrorCode::Internal, format!("parsing the body ended early: {error}")))?
}

fn parse(body: &[u8], has_lines: bool) -> Result<Vec<Parsed>, Failure> {
    let records: Result<Vec<_>, _> = if has_lines {
        let lines = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        record_json::parse_lines(lines).take(RECORDS_MAX + 1).collect()
    } else {
        record_json::parse_list(object_text(body)?).and_then(|records| records.take(RECORDS_MAX + 1).collect())
    };
    let records = records.map_err(|error| Failure::invalid(format!("the body is not valid: {error}")))?;
    match records.len() {
        0 => Err(Failure::invalid("the body has no records; send at least one")),
        1..=RECORDS_MAX => Ok(records),
        _ => {
            let message = format!("the body has more than {RECORDS_MAX} records; send them in several requests");
            Err(Failure::new(ErrorCode::MessageTooLarge, message))
        }
    }
}

/// Returns the request's headers that the parameter `header` names. A missing one is left out.
fn copied_headers(call: &Call) -> Result<Vec<(Bytes, Option<Bytes>)>, Failure> {
    let mut names: Vec<HeaderName> = Vec::new();
    let mut copied = Vec::new();
    for text in items(&call.query, "header") {
        let mistake = |why: &str| Err(Failure::invalid(format!("the parameter `header` is not valid: `{text}` {why}")));
        let Ok(name) = HeaderName::try_from(text) else { return mistake("is not the name of a header") };
        if [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE].contains(&name) {
            return mistake("holds credentials, which every reader of the topic would get");
        }
        if names.contains(&name) || names.len() == COPIED_HEADERS_MAX {
            return mistake(&format!("is one too many; name {COPIED_HEADERS_MAX} headers at most, each once"));
        }
        for value in call.headers.get_all(&name) {
            copied.push((Bytes::copy_from_slice(text.as_bytes()), Some(Bytes::copy_from_slice(value.as_bytes()))));
        }
        names.push(name);
    }
    Ok(copied)
}

/// Sends the records in their order, and returns a result for each. An outer error means that none was sent.
async fn send(call: &Call, records: Vec<Parsed>) -> Result<Vec<Result<RecordMetadata, Error>>, Failure> {
    let (topic, connected) = (call.name("topic"), call.connected(Sharing::User)?);
    let count = connected.client.partition_count(topic).await?;
    if let Some(unknown) = records.iter().filter_map(|record| record.partition).find(|it| !(0..count).contains(it)) {
        let message = format!("there is no partition {unknown}: {topic} has 0 to {}", count - 1);
        return Err(Failure::new(ErrorCode::UnknownPartition, message));
    }
    let producer = producer(&connected, call.shared.limits.request_bytes).await?;
    let (total, mut acks, mut refusal) = (records.len(), Vec::with_capacity(records.len()), None);
    for record in records {
        match producer.send(to_record(topic, record)).await {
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
    for (ack, polled) in acks.into_iter().zip(polled) {
        results.push(match polled {
            Poll::Ready(result) => result,
            Poll::Pending => ack.await,
        });
    }
    if let Some(error) = refusal {
        results.resize(total, Err(error));
    }
    Ok(results)
}

async fn producer(connected: &Connected, request_bytes: usize) -> Result<&Producer, Error> {
    let build = || {
        // A record's size is estimated generously, so it may exceed that of the body. The topic's limit decides.
        let record_bytes = request_bytes.saturating_mul(2).min(1 << 30);
        let builder = connected
            .client
            .producer()
            .record_bytes_max(record_bytes)
            .buffer_bytes(BUFFER_BYTES_MIN.max(2 * record_bytes));
        // A request is in memory already, so pacing it would only split its batches.
        builder.paced(false).delivery_timeout(DELIVERY_TIMEOUT).build()
    };
    connected.producer.0.get_or_try_init(build).await
}

fn to_record(topic: &str, parsed: Parsed) -> Record<'_> {
    let mut record = Record::to(topic).key(parsed.key).value(parsed.value);
    if let Some(partition) = parsed.partition {
        record = record.partition(partition);
    }
    if let Some(ms) = parsed.timestamp {
        record = record.timestamp_millis(ms);
    }
    parsed.headers.into_iter().fold(record, |record, (key, value)| record.header(key, value))
}

impl From<&RecordMetadata> for Stored {
    fn from(stored: &RecordMetadata) -> Self {
        Self { partition: stored.partition, offset: stored.offset, timestamp: stored.timestamp }
    }
}
