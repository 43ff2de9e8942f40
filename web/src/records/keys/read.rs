//! The routes that read a key's newest record and its history.

use std::io::Write as _;
use std::num::NonZero;

use axum::body::Body;
use bytes::Bytes;
use flowstone_client::keys::HistoryPage;
use flowstone_client::security::Operation;
use flowstone_client::{ConsumerRecord, ErrorCode, Version};
use flowstone_notation::record_json::{self, Shown};
use flowstone_notation::{Decoding, RecordView};
use flowstone_registry::{Decoder, Part};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::json;

use super::Target;
use super::condition::{is_known_to_reader, tag};
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::records::memory::Memory;
use crate::records::request::{RECORDS_MAX, shown};
use crate::records::schemas;
use crate::records::slots::{Counted, Slot};
use crate::response::response;
use crate::route::Answer;

/// Marks a record of which a newer one may be lost.
const STALE_HEADER: HeaderName = HeaderName::from_static("flowstone-may-be-stale");

pub(super) async fn newest(call: Call) -> Answer {
    let (shown, mut target) = (shown(&call.query)?, Target::open(&call, &[Operation::Read])?);
    if call.query.flag("ignore_losses")? {
        target.keys = target.keys.ignore_losses();
    }
    let slot = take_slot(&call)?;
    let newest = read(target.keys.get(&target.key)).await?;
    let Some(record) = newest.record() else { return Err(unknown_key(&target, newest.version())) };
    let tag = tag(newest.version(), newest.complete_from());
    let stale = newest.may_be_stale().then_some((STALE_HEADER, HeaderValue::from_static("true")));
    if is_known_to_reader(&call.headers, newest.version()) {
        let mut unchanged = Response::new(Body::empty());
        *unchanged.status_mut() = StatusCode::NOT_MODIFIED;
        unchanged.headers_mut().insert(header::ETAG, tag);
        unchanged.headers_mut().extend(stale);
        return Ok(unchanged);
    }
    let mut text = Vec::new();
    write_records(&call, std::slice::from_ref(record), shown, &mut text).await?;
    text.push(b'\n');
    let mut response = answer(&call, text, Some(tag), slot)?;
    response.headers_mut().extend(stale);
    Ok(response)
}

pub(super) async fn history(call: Call) -> Answer {
    let from = call.query.text("from")?.map_or(Ok(0), flowstone_notation::position::offset);
    let from = from.map_err(|why| Failure::invalid(format!("the parameter `from` is not valid: {why}")))?;
    let limit = call.query.get("limit")?.map_or(RECORDS_MAX as u32, NonZero::get);
    if limit as usize > RECORDS_MAX {
        return Err(Failure::invalid(format!("`limit` takes 1 to {RECORDS_MAX}")));
    }
    let (shown, target) = (shown(&call.query)?, Target::open(&call, &[Operation::Read])?);
    let slot = take_slot(&call)?;
    let page = read(target.keys.history_page(&target.key, HistoryPage::new().from(from).limit(limit))).await?;
    let mut text = b"{\"records\":[".to_vec();
    write_records(&call, page.records(), shown, &mut text).await?;
    let (next, complete, complete_from) = (json!(page.next()), page.is_complete(), page.complete_from());
    let doubt = json!(page.doubt().map(flowstone_client::Error::message));
    let (lost_to, usable) = (json!(page.lost_to()), page.is_usable());
    // Writing to memory cannot fail.
    let _ = writeln!(
        text,
        "],\"next\":{next},\"complete\":{complete},\"complete_from\":{complete_from},\"doubt\":{doubt},\
         \"lost_to\":{lost_to},\"usable\":{usable}}}"
    );
    // With a tag of an earlier page, a caller could append without having seen the newest records.
    answer(&call, text, page.next().is_none().then(|| tag(page.version(), complete_from)), slot)
}

/// Appends the records' objects with commas between them.
async fn write_records(
    call: &Call,
    records: &[ConsumerRecord],
    shown: Shown,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let mut decoder = Decoder::new(schemas::registry(call)?);
    records.iter().for_each(|record| Decoding::note_view(&mut decoder, &record.into(), &Part::ALL));
    // Each record whose schema is missing tells why.
    let _ = decoder.load().await;
    for (at, record) in records.iter().enumerate() {
        let record = RecordView::from(record);
        out.extend((at > 0).then_some(b','));
        record_json::write_shown(&record, shown, out);
        record_json::add_decoded(&Decoding::new(&record, Some(&decoder)), shown, out);
    }
    Ok(())
}

/// The failure has a tag too, so that a caller can create the key on the condition that it has stayed absent.
pub(super) fn unknown_key(target: &Target, version: Version) -> Failure {
    let message = format!("this key has no record in topic {}, or is deleted", target.keys.topic());
    Failure::new(ErrorCode::UnknownKey, message).with_header(header::ETAG, tag(version, 0))
}

fn take_slot(call: &Call) -> Result<Slot, Failure> {
    call.shared.records.streams.take(call.visitor.principal(), 1)
}

/// The body counts against the limits of reads until it is sent.
fn answer(call: &Call, text: Vec<u8>, tag: Option<HeaderValue>, slot: Slot) -> Answer {
    let mut memory = Memory(call.shared.records.memory.take(call.visitor.principal(), 0)?);
    memory.resize(text.len())?;
    let body = Bytes::from_owner(Counted(memory.keep_with(text), slot)).into();
    let mut response = response(StatusCode::OK, "application/json", body);
    response.headers_mut().extend(tag.map(|tag| (header::ETAG, tag)));
    Ok(response)
}
