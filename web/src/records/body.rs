//! The records in the body of a request that writes, and the time that they have to be stored.

use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::text::without_mark;
use flowstone_client::ErrorCode;
use flowstone_notation::record_json::{self, Parsed};

use super::proxy::{self, Embedded};
use super::request::RECORDS_MAX;
use crate::call::{Call, object_text};
use crate::failure::Failure;

/// Time after which a record without an acknowledgement fails. It may still be stored.
pub(super) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Size above which parsing a body would hold up the broker's other tasks on the thread.
const PARSED_IN_PLACE_BYTES_MAX: usize = 256 << 10;
const LINES_TYPES: [&str; 3] = ["application/x-ndjson", "application/jsonl", "application/x-jsonlines"];

/// Returns a request's body, which is to be stored as one value.
pub(super) async fn value_in(call: &Call) -> Result<Bytes, Failure> {
    let body = call.bytes().await?;
    proxy::refuse_as_value(&call.media_type(), &body).map(|()| body)
}

/// Parses the records in a request's body.
pub(super) async fn records_in(call: &Call, body: Bytes) -> Result<Vec<Parsed>, Failure> {
    let media_type = call.media_type();
    if body.len() <= PARSED_IN_PLACE_BYTES_MAX {
        return parse(&body, &media_type);
    }
    let parsed = tokio::task::spawn_blocking(move || parse(&body, &media_type)).await;
    parsed.map_err(|error| Failure::new(ErrorCode::Internal, format!("parsing the body ended early: {error}")))?
}

fn parse(body: &[u8], media_type: &str) -> Result<Vec<Parsed>, Failure> {
    let embedded = Embedded::of(media_type)?;
    proxy::refuse_v3(body)?;
    let records: Result<Option<Vec<_>>, _> = if let Some(embedded) = embedded {
        embedded.parse(object_text(body)?, RECORDS_MAX)
    } else if LINES_TYPES.contains(&media_type) {
        let lines = without_mark(body);
        record_json::parse_lines(lines).take(RECORDS_MAX + 1).collect::<Result<_, _>>().map(Some)
    } else {
        let list = record_json::parse_list(object_text(body)?);
        list.and_then(|records| records.take(RECORDS_MAX + 1).collect()).map(Some)
    };
    let refusal = |error: String| match error.ends_with(record_json::HEADERS_TOO_LARGE) {
        true => Failure::new(ErrorCode::MessageTooLarge, error),
        false => Failure::invalid(format!("the body is not valid: {error}")),
    };
    match records.map_err(refusal)? {
        Some(records) if records.is_empty() => Err(Failure::invalid("the body has no records; send at least one")),
        Some(records) if records.len() <= RECORDS_MAX => Ok(records),
        _ => {
            let message = format!("the body has more than {RECORDS_MAX} records; send them in several requests");
            Err(Failure::new(ErrorCode::MessageTooLarge, message))
        }
    }
}
