//! Answers a read with one JSON object.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::reading::{Reading, Reason, Taken};
use super::slots::Slot;
use super::tasks::Runner;
use crate::call::response;
use crate::failure::Failure;
use crate::route::Answer;

const PAGE_BYTES_MAX: usize = 8 << 20;
/// Time after which a page is sent with the records that it has. Proxies tend to give up after a minute.
const PAGE_TIME: Duration = Duration::from_secs(30);
const BEGINNING: &str = "{\"records\":";

/// The body of an answer. It counts as a read until the connection has sent it.
pub(super) struct Counted<T> {
    pub(super) bytes: T,
    pub(super) _slot: Slot,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Counted<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

pub(super) async fn answer(reading: Reading, wait: Duration, runner: Runner, slot: Slot) -> Answer {
    let bytes = runner.run(fill(reading, wait)).result().await?;
    Ok(response(StatusCode::OK, "application/json", Bytes::from_owner(Counted { bytes, _slot: slot }).into()))
}

async fn fill(mut reading: Reading, wait: Duration) -> Result<Vec<u8>, Failure> {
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
        reading.advance(deadline).await?;
    };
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
    Ok(text)
}
