//! The routes that give the key or the value of one record as a file.

use axum::body::Body;
use bytes::Bytes;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{ConsumerRecord, ErrorCode, Isolation, OffsetSpec};
use http::{HeaderValue, Response, StatusCode, header};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::feed::{CHECK_INTERVAL, Feed};
use super::memory::Memory;
use super::range::readable_end;
use super::slots::Counted;
use super::tasks::Runner;
use super::topic::{Topic, check_within};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::response;
use crate::route::Answer;

pub(super) const PARAMETERS: &[&str] = &["partition", "offset", "isolation"];

pub(super) async fn key(call: Call) -> Answer {
    download(&call, "key", |record| record.key).await
}

pub(super) async fn value(call: Call) -> Answer {
    download(&call, "value", |record| record.value).await
}

/// Makes browsers save the body instead of showing it.
pub(super) fn attach(response: &mut Response<Body>, file: &str) {
    let file = file.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
    let disposition = HeaderValue::try_from(format!("attachment; filename=\"{file}\"")).expect("the name is ASCII");
    response.headers_mut().insert(header::CONTENT_DISPOSITION, disposition);
}

async fn download(call: &Call, part: &str, choose: fn(ConsumerRecord) -> Option<Bytes>) -> Answer {
    let (Some(partition @ 0..), Some(offset @ 0..)) =
        (call.query.get::<i32>("partition")?, call.query.get::<i64>("offset")?)
    else {
        return Err(Failure::invalid("name the record with the parameters `partition` and `offset`, each 0 or more"));
    };
    let isolation = call.query.get("isolation")?.unwrap_or_default();
    let name = call.name("topic");
    let topic = Topic::open(call, name, Operation::Read).await?;
    let (state, principal) = (&call.shared.records, call.visitor.principal());
    let (slot, memory) = (state.streams.take(principal, 1)?, Memory(state.memory.take(principal, 0)?));
    let runner =
        Runner { threads: Handle::current(), revoked: call.visitor.revoked(Operation::Read, Resource::topic(name)) };
    let feed = Feed::new(topic, isolation, state.shelf.of(&*call.visitor)?)?;
    let (record, memory) =
        runner.run(fetch(feed, partition, offset, isolation, memory)).result().await?.ok_or_else(|| {
            let message = format!("partition {partition} of {name} has no readable record at offset {offset}");
            Failure::new(ErrorCode::OffsetOutOfRange, message).with_status(StatusCode::NOT_FOUND)
        })?;
    let Some(bytes) = choose(record) else {
        let mut null = Response::new(Body::empty());
        *null.status_mut() = StatusCode::NO_CONTENT;
        return Ok(null);
    };
    let body = Bytes::from_owner(Counted(memory.keep_with(bytes), slot)).into();
    let mut response = response(StatusCode::OK, "application/octet-stream", body);
    attach(&mut response, &format!("{name}-{partition}-{offset}.{part}"));
    Ok(response)
}

/// Returns the record with the memory of its batch, which the record keeps allocated.
async fn fetch(
    mut feed: Feed,
    partition: i32,
    offset: i64,
    isolation: Isolation,
    mut memory: Memory,
) -> Result<Option<(ConsumerRecord, Memory)>, Failure> {
    let logs = feed.topic.look_up(&[partition], OffsetSpec::End).await?;
    let Some(log) = logs.iter().find(|log| offset < readable_end(log, isolation)) else { return Ok(None) };
    check_within([(offset, log)], "choose one of these")?;
    memory.admit().await?;
    feed.start(partition, offset..offset + 1);
    let record = loop {
        feed.check()?;
        if let Some(slice) = feed.next(Instant::now() + CHECK_INTERVAL).await? {
            break slice.records().next().filter(|record| record.offset() == offset).map(|record| record.to_record());
        }
    };
    memory.resize(feed.memory_bytes())?;
    Ok(record.map(|record| (record, memory)))
}
