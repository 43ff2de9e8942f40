//! Answers a read with all records of its range, as JSON, lines of JSON, or CSV.

use std::time::Duration;

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode};
use tokio::time::Instant;

use super::csv;
use super::download::attach;
use super::range::LeftOut;
use super::reading::{Reading, Taken};
use super::scan::Form;
use super::slots::Slot;
use super::tasks::{CHUNK_BYTES, Chunks, Runner};
use crate::failure::Failure;
use crate::response::response;

/// Longest time for which found records wait for more.
const CHUNK_TIME: Duration = Duration::from_secs(1);

/// `file` is the name of an attachment, without its extension.
pub(super) fn answer(reading: Reading, form: Form, file: Option<&str>, runner: Runner, slot: Slot) -> Response<Body> {
    let (media_type, extension) = match form {
        Form::Json => ("application/json", "json"),
        Form::Lines => ("application/x-ndjson", "jsonl"),
        Form::Csv => ("text/csv; charset=utf-8", "csv"),
    };
    let left_out = reading.progress().left_out;
    // These formats have no place for an error. A broken connection keeps a part from passing for the whole.
    let break_off = |failure: Failure| Err(std::io::Error::other(failure.message()));
    let body = runner.stream(reading.memory.another(), |chunks| send(reading, form, chunks, slot), break_off);
    let mut response = response(StatusCode::OK, media_type, body);
    if left_out != LeftOut::default() {
        let LeftOut { after_until, behind_transaction } = left_out;
        let counts = format!("after_until={after_until}, behind_transaction={behind_transaction}");
        response.headers_mut().insert("flowstone-left-out", HeaderValue::try_from(counts).expect("the text is ASCII"));
    }
    if let Some(file) = file {
        attach(&mut response, &format!("{file}.{extension}"));
    }
    response
}

async fn send(mut reading: Reading, form: Form, chunks: Chunks, _slot: Slot) -> Result<(), Failure> {
    match form {
        Form::Json => chunks.send(b"[".into()).await?,
        Form::Lines => {}
        Form::Csv => chunks.send(csv::heading(reading.has_marks()).into()).await?,
    }
    let (mut taken, mut due) = (Taken::default(), Instant::now() + CHUNK_TIME);
    let mut drops_comma = form == Form::Json;
    loop {
        let is_full = reading.take(&mut taken, u64::MAX, CHUNK_BYTES);
        let has_ended = reading.ending().is_some();
        if is_full || has_ended || Instant::now() >= due {
            let mut text = std::mem::take(&mut taken).text;
            if !text.is_empty() {
                text.drain(..usize::from(std::mem::take(&mut drops_comma)));
                chunks.send(text).await?;
            }
            due = Instant::now() + CHUNK_TIME;
        }
        if has_ended {
            return if form == Form::Json { chunks.send(b"]\n".into()).await } else { Ok(()) };
        }
        reading.advance(due, &taken).await?;
    }
}
