//! Answers a read with server-sent events. The id of an event is the cursor behind all records sent so far.

use std::io::Write as _;
use std::num::NonZero;
use std::time::Duration;

use axum::body::Body;
use http::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use super::reading::{Reading, Taken};
use super::slots::Slot;
use super::tasks::{CHUNK_BYTES, Chunks, Runner};
use crate::failure::Failure;
use crate::response::response;

/// Shortest time between two events of records that are not full. A record after a longer pause is sent at once.
const RECORDS_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// Time of silence after which a comment keeps proxies from closing the connection.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);
const RATE_PERIOD: Duration = Duration::from_secs(1);
const RECORDS_BEGINNING: &str = "event: records\ndata: {\"records\":";

pub(super) fn answer(reading: Reading, rate: Option<NonZero<u64>>, runner: Runner, slot: Slot) -> Response<Body> {
    let body = runner.stream(
        reading.memory.another(),
        |chunks| send(reading, rate.map_or(u64::MAX, NonZero::get), chunks, slot),
        // Without an id, the reader keeps that of the event before.
        |failure| Ok(format!("event: error\ndata: {}\n\n", json!({"error": failure.to_json()})).into()),
    );
    response(StatusCode::OK, "text/event-stream; charset=utf-8", body)
}

async fn send(mut reading: Reading, rate: u64, chunks: Chunks, _slot: Slot) -> Result<(), Failure> {
    let mut reported = reading.progress();
    let mut first = reported.clone();
    first.start = Some(reading.cursor());
    chunks.send(event("progress", &json!(first), &reading.cursor())).await?;

    let now = Instant::now();
    let (mut records_due, mut progress_due, mut comment_due) = (now, now + PROGRESS_INTERVAL, now + COMMENT_INTERVAL);
    let (mut allowance, mut period_end) = (rate, now + RATE_PERIOD);
    let mut taken = Taken::after(RECORDS_BEGINNING);
    loop {
        let now = Instant::now();
        if now >= period_end {
            (allowance, period_end) = (rate, now + RATE_PERIOD);
        }
        let is_full = reading.take(&mut taken, allowance, CHUNK_BYTES);
        let (ending, is_spent) = (reading.ending(), taken.records == allowance);
        if taken.records > 0 {
            if !(is_full || is_spent || ending.is_some() || now >= records_due) {
                reading.advance(records_due, &taken).await?;
                continue;
            }
            allowance -= taken.records;
            let mut text =
                std::mem::replace(&mut taken, Taken::after(RECORDS_BEGINNING)).into_array_after(RECORDS_BEGINNING);
            // Writing to memory cannot fail.
            let _ = write!(text, "}}\nid: {}\n\n", reading.cursor());
            chunks.send(text).await?;
            (records_due, comment_due) = (now + RECORDS_INTERVAL, now + COMMENT_INTERVAL);
        }
        // No taken record is unsent here, so the cursor may be an id.
        let progress = reading.progress();
        if let Some(reason) = ending {
            let cursor = reading.cursor();
            return chunks
                .send(event("end", &json!({"reason": reason, "cursor": cursor, "progress": progress}), &cursor))
                .await;
        }
        if progress != reported && now >= progress_due {
            chunks.send(event("progress", &json!(progress), &reading.cursor())).await?;
            (progress_due, comment_due) = (now + PROGRESS_INTERVAL, now + COMMENT_INTERVAL);
            reported = progress.clone();
        } else if now >= comment_due {
            chunks.send(b":\n\n".into()).await?;
            comment_due = now + COMMENT_INTERVAL;
        }
        if is_spent {
            sleep_until(period_end).await;
            reading.skip_ahead(rate).await?;
        } else {
            reading.advance(if progress == reported { comment_due } else { progress_due }, &taken).await?;
        }
    }
}

fn event(name: &str, data: &Value, cursor: &str) -> Vec<u8> {
    format!("event: {name}\ndata: {data}\nid: {cursor}\n\n").into()
}
