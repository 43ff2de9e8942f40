//! The routes that give the key or the value of one record as a file.

use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flowstone_client::security::Operation;
use flowstone_client::{ConsumerRecord, ErrorCode, Isolation, OffsetSpec};
use http::{HeaderValue, Response, StatusCode, header};
use tokio::time::Instant;

use super::feed::Feed;
use super::page::Counted;
use super::range::readable_end;
use super::topic::{Topic, check_within};
use crate::call::{Call, response};
use crate::failure::Failure;
use crate::route::Answer;

pub(super) const PARAMETERS: &[&str] = &["partition", "offset", "isolation"];
const FETCH_TIME_MAX: Duration = Duration::from_secs(30);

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
    let slot = call.shared.records.streams.take(call.visitor.principal())?;
    let record = fetch(topic, partition, offset, isolation).await?.ok_or_else(|| {
        let message = format!("partition {partition} of {name} has no readable record at offset {offset}");
        Failure::new(ErrorCode::OffsetOutOfRange, message).with_status(StatusCode::NOT_FOUND)
    })?;
    let Some(bytes) = choose(record) else {
        let mut null = Response::new(Body::empty());
        *null.status_mut() = StatusCode::NO_CONTENT;
        return Ok(null);
    };
    let body = Bytes::from_owner(Counted { bytes, _slot: slot }).into();
    let mut response = response(StatusCode::OK, "application/octet-stream", body);
    attach(&mut response, &format!("{name}-{partition}-{offset}.{part}"));
    Ok(response)
}

async fn fetch(
    topic: Topic,
    partition: i32,
    offset: i64,
    isolation: Isolation,
) -> Result<Option<ConsumerRecord>, Failure> {
    let logs = topic.look_up(&[partition], OffsetSpec::End).await?;
    let Some(log) = logs.iter().find(|log| offset < readable_end(log, isolation)) else { return Ok(None) };
    check_within([(offset, log)], "choose one of these")?;
    let mut feed = Feed::new(topic, isolation)?;
    feed.start(partition, offset).await?;
    let Some(slice) = feed.next(Instant::now() + FETCH_TIME_MAX).await? else {
        return Err(Failure::new(ErrorCode::TimedOut, format!("the leader of partition {partition} does not answer")));
    };
    Ok(slice.records().next().filter(|record| record.offset() == offset).map(|record| record.to_record()))
}
