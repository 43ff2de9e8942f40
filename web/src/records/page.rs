//! Answers a read with one JSON object.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::reading::{Reading, Reason, Taken};
use super::slots::{Counted, Slot};
use super::tasks::Runner;
use crate::failure::Failure;
use crate::response::response;
use crate::route::Answer;

pub(super) const PAGE_BYTES_MAX: usize = 8 << 20;
/// Time after which a page is sent with the records that it has. Proxies tend to give up after a minute.
const PAGE_TIME: Duration = Duration::from_secs(30);
const BEGINNING: &str = "{\"records\":";

pub(super) async fn answer(reading: Reading, wait: Duration, runner: Runner, slot: Slot) -> Answer {
    let bytes = runner.run(fill(reading, wait)).result().await?;
    Ok(response(StatusCode::OK, "application/json", Bytes::from_owner(Counted(bytes, slot)).into()))
}

async fn fill(mut reading: Reading, wait: Duration) -> Result<Counted<Vec<u8>>, Failure> {
    let (began, start) = (Instant::now(), reading.cursor());
    let mut taken = Taken::after(BEGINNING);
    let reason = loop {
        if reading.take(&mut taken, u64::MAX, PAGE_BYTES_MAX) {
            break Reason::Size;
        }
        if let Some(reason) = reading.ending() {
            break reason;
        }
        let (deadline, reason) = match reading.is_caught_up() {
            true if taken.records > 0 => break Reason::End,
            true => (began + wait, Reason::End),
            false => (began + wait.max(PAGE_TIME), Reason::Time),
        };
        if Instant::now() >= deadline {
            break reason;
        }
        reading.advance(deadline, &taken).await?;
    };
    reading.leave_to_next_page().await;
    let mut text = taken.into_array_after(BEGINNING);
    let mut progress = reading.progress();
    progress.start = Some(start);
    // Writing to memory cannot fail.
    let _ = writeln!(
        text,
        ",\"cursor\":\"{}\",\"reason\":{},\"progress\":{}}}",
        reading.cursor(),
        json!(reason),
        json!(progress)
    );
    text.shrink_to(2 * text.len());
    reading.memory.resize(text.len())?;
    Ok(reading.memory.keep_with(text))
}
