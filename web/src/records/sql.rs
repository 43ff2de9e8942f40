//! The route that answers an SQL query, as the request's user.
//!
//! A query counts as a search: it takes one of their slots, and runs on their threads. It has a client of its own, so
//! that no other request's connections end up there. It ends when the request is dropped.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flowstone_client::ErrorCode;
use flowstone_client::security::{Operation, Resource};
use flowstone_registry::Remote;
use flowstone_sql::{Error, ErrorKind, Limits, Mode, Query, Row, Rows};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::memory::Memory;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::response;
use crate::route::Answer;
use crate::visitor::Visitor;

const TIME_MAX: Duration = Duration::from_secs(30);
const ROWS_MAX: usize = 10_000;
/// Size of an answer, and of what expressions make of one record.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// What follows the last row, at most.
const END_BYTES: usize = 32;
/// Memory for groups, joins and sorting.
const STATE_BYTES_MAX: usize = 64 << 20;
/// Size of the temporary folder for groups and joins beyond that.
const DISK_BYTES_MAX: u64 = 256 << 20;
/// What a query counts against the memory of reads: its state, its answer, and the batches on their way.
const MEMORY_BYTES: usize = STATE_BYTES_MAX + ANSWER_BYTES_MAX + (40 << 20);
const WITHOUT_LIMITS: &str = "`flowstone sql` runs larger queries";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    sql: String,
    #[serde(default = "rows_by_default")]
    limit: usize,
    /// JSON has no type for a timestamp, and many of its parsers round a decimal.
    #[serde(default)]
    as_text: bool,
}

fn rows_by_default() -> usize {
    1000
}

pub(super) async fn query(call: Call) -> Answer {
    let request: Request = call.json().await?;
    if !(1..=ROWS_MAX).contains(&request.limit) {
        return Err(Failure::invalid(format!("`limit` must be from 1 to {ROWS_MAX}; {WITHOUT_LIMITS}")));
    }
    let (state, principal) = (&call.shared.records, call.visitor.principal());
    let search = state.searches.take(principal, 1)?;
    let mut memory = Memory(state.memory.take(principal, 0)?);
    memory.resize(MEMORY_BYTES)?;

    let (visitor, registry) = (Arc::clone(&call.visitor), state.other_registry.get().map(|(it, _)| it.clone()));
    // The query's thread ends only between two records. So the task outlives the request, with the slot and the memory.
    let (mut sender, answering) = oneshot::channel::<Result<Bytes, Failure>>();
    state.search_threads.handle()?.spawn(async move {
        let answered = answer(&*visitor, registry, &request, sender.closed()).await;
        drop(search);
        let _ = sender.send(answered.and_then(move |body| {
            memory.resize(body.len())?;
            Ok(Bytes::from_owner(memory.keep_with(body)))
        }));
    });
    let too_long = |_| {
        let message = format!("the query has not ended in {TIME_MAX:?}; {WITHOUT_LIMITS}");
        Failure::invalid(message).with_status(StatusCode::UNPROCESSABLE_ENTITY)
    };
    let answered = tokio::time::timeout(TIME_MAX, answering).await.map_err(too_long)?;
    let answer = answered.unwrap_or_else(|_| Err(ended_early()))?;
    Ok(response(StatusCode::OK, "application/json", Body::from(answer)))
}

fn ended_early() -> Failure {
    Failure::new(ErrorCode::Internal, "the query has ended early; run it again")
}

/// `dropped` is ready once nobody waits for the answer.
async fn answer(
    visitor: &dyn Visitor,
    registry: Option<Remote>,
    request: &Request,
    dropped: impl Future<Output = ()>,
) -> Result<Vec<u8>, Failure> {
    let (client, mut dropped) = (visitor.connect()?, Box::pin(dropped));
    let query = tokio::select! {
        () = &mut dropped => return Err(ended_early()),
        query = flowstone_sql::compile_with(&client, registry, &request.sql, Mode::Once) => query?,
    };
    let mut revocations = FuturesUnordered::new();
    for topic in query.topics().into_iter().map(Resource::topic) {
        visitor.check(Operation::Read, &topic)?;
        revocations.push(visitor.revoked(Operation::Read, topic));
    }
    let limits = Limits {
        memory_bytes: STATE_BYTES_MAX,
        disk_bytes: Some(DISK_BYTES_MAX),
        record_bytes: Some(ANSWER_BYTES_MAX),
        threads: Some(1),
        ..Limits::default()
    };
    let mut rows = tokio::select! {
        () = &mut dropped => return Err(ended_early()),
        rows = query.rows(&client, limits) => rows?,
    };
    let answer = tokio::select! {
        biased;
        () = &mut dropped => Err(ended_early()),
        Some(reason) = revocations.next() => Err(reason.into()),
        answer = gather(&query, &mut rows, request) => answer,
    };
    // The slot is free only when the query's threads have ended.
    rows.stop().await;
    answer
}

/// Returns the body of the answer.
async fn gather(query: &Query, rows: &mut Rows, request: &Request) -> Result<Vec<u8>, Failure> {
    let columns =
        Value::from_iter(query.columns().iter().map(|it| json!({"name": it.name, "type": it.kind.to_string()})));
    let mut body = format!("{{\"columns\":{columns},\"rows\":[").into_bytes();
    let mut count = 0;
    let is_cut = 'rows: loop {
        let Some(batch) = rows.next().await? else { break false };
        for row in &batch {
            if count == request.limit {
                break 'rows true;
            }
            let Some(json) = written(row, query, request, ANSWER_BYTES_MAX.saturating_sub(body.len() + END_BYTES))
            else {
                if count > 0 {
                    break 'rows true;
                }
                let message = format!("the first row has more than {} MiB; {WITHOUT_LIMITS}", ANSWER_BYTES_MAX >> 20);
                return Err(Failure::invalid(message).with_status(StatusCode::UNPROCESSABLE_ENTITY));
            };
            body.extend((count > 0).then_some(b','));
            body.extend(json);
            count += 1;
        }
    };
    body.extend_from_slice(format!("],\"is_cut\":{is_cut}}}\n").as_bytes());
    Ok(body)
}

/// Returns a row's JSON, unless it has more than `bytes_max`.
fn written(row: &Row, query: &Query, request: &Request, bytes_max: usize) -> Option<Vec<u8>> {
    if row.json_bytes_min() > bytes_max {
        return None;
    }
    let mut json = Vec::new();
    if request.as_text {
        let texts = Vec::from_iter((0..query.columns().len()).map(|column| row.text(column)));
        serde_json::to_writer(&mut json, &texts).expect("texts are written to memory");
    } else {
        row.write_json_array(&mut json);
    }
    (json.len() <= bytes_max).then_some(json)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.message();
        let unanswerable =
            |code, message: &str| Failure::new(code, message).with_status(StatusCode::UNPROCESSABLE_ENTITY);
        let failure = match (error.kind(), error.client_error()) {
            (ErrorKind::Refused, _) => Failure::invalid(message),
            (ErrorKind::NotFound, _) => Failure::new(ErrorCode::UnknownTopic, message),
            (ErrorKind::Denied, _) => Failure::new(ErrorCode::PermissionDenied, message),
            (ErrorKind::BadRecord, _) => unanswerable(ErrorCode::InvalidRecord, message),
            (ErrorKind::Limit, _) => unanswerable(ErrorCode::InvalidRequest, &format!("{message}; {WITHOUT_LIMITS}")),
            (ErrorKind::Cluster, Some(cause)) => cause.clone().into(),
            (ErrorKind::Cluster, None) => Failure::new(ErrorCode::Overloaded, message),
            (ErrorKind::Failed, _) => Failure::new(ErrorCode::Internal, message),
        };
        match error.place() {
            Some(it) => failure.with(
                "place",
                json!({"line": it.line, "column": it.column, "length": it.length, "excerpt": it.excerpt}),
            ),
            None => failure,
        }
    }
}
