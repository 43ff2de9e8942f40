//! Delays for the workers of queues: of a new record, and of a released job.

use std::time::Duration;

use bytes::Bytes;
use flowstone_client::queue::{DELAY_MAX, DELIVER_AT_HEADER};
use flowstone_notation::moment::{now_ms, parse_span};
use flowstone_notation::record_json::Parsed;

use crate::failure::Failure;
use crate::query::Query;

/// Parses a `delay`, such as `10m`.
pub(super) fn parse(text: &str) -> Result<Duration, String> {
    match parse_span(text) {
        Ok(delay) if delay <= DELAY_MAX => Ok(delay),
        Ok(_) => Err(format!("`delay` is {} days at most", DELAY_MAX.as_secs() / 86_400)),
        Err(why) => Err(format!("`delay` is not valid: {why}")),
    }
}

/// Gives each record the time of delivery that the parameter `delay` asks for, in place of any that it has.
pub(super) fn apply(query: &Query, records: &mut [Parsed]) -> Result<(), Failure> {
    let Some(delay) = query.text("delay")?.map(parse).transpose().map_err(Failure::invalid)? else { return Ok(()) };
    let due = Bytes::from((now_ms() + delay.as_millis() as i64).to_string());
    for Parsed { headers, .. } in records {
        headers.retain(|(name, _)| name != DELIVER_AT_HEADER);
        headers.push((DELIVER_AT_HEADER.into(), Some(due.clone())));
    }
    Ok(())
}
