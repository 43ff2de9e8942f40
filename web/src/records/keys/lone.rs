//! Writes a lone keyed record of the plain routes through the key index, so that every broker recognizes a repetition.

use flowstone_client::ErrorCode;
use flowstone_client::keys::HistoryPage;
use flowstone_client::security::{Operation, Resource};
use flowstone_notation::moment::now_ms;
use flowstone_notation::record_json::Parsed;

use super::Target;
use super::condition::Wanted;
use super::write::Append;
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::records::body::DELIVERY_TIMEOUT;
use crate::records::once::Once;
use crate::records::producer::producer;
use crate::visitor::Sharing;

/// Number of the key's newest records among which a repetition is searched. All of a sender's events may have one key.
const SEARCHED_RECORDS_MAX: u32 = 1_000;

/// Stores the record unless it is stored, and returns its partition, offset and timestamp. Returns `None`, and stores
/// nothing, if the key index cannot serve the request.
pub(in crate::records) async fn append_lone(
    call: &Call,
    once: &Once,
    records: &[Parsed],
) -> Result<Option<(i32, i64, i64)>, Failure> {
    let topic = call.name("topic");
    let [Parsed { key: Some(key), partition: None, timestamp, value, headers, .. }] = records else { return Ok(None) };
    if !call.visitor.may(Operation::Read, &Resource::topic(topic)) {
        return Ok(None);
    }
    let connected = call.connected(Sharing::User)?;
    // An attempt from before the index was turned on has left no mark.
    let topic_id = connected.client.topic_id(topic).await?;
    if call.shared.records.remembered.knows(once, &topic_id) {
        return Ok(None);
    }
    let producer = producer(&connected, call.shared.limits.request_bytes).await?;
    if producer.has_earlier_request(once.request(), topic, key.clone(), DELIVERY_TIMEOUT).await? {
        return Ok(None);
    }
    let keys = connected.client.keys(topic);
    let (partition, timestamp) = (keys.partition(key).await?, timestamp.unwrap_or_else(now_ms));
    let (value, headers) = (value.clone(), headers.clone());
    let record = Parsed { timestamp: Some(timestamp), value, headers, has_value: true, ..Parsed::default() };
    let (target, id) = (Target { keys: keys.clone(), key: key.to_vec() }, once.id(&[once.mark().as_bytes()]));
    let mut append = Append::new(target, Wanted::Any, vec![record], Some((once, id)))?;
    append.searched_max = SEARCHED_RECORDS_MAX;
    let appended = match append.store().await {
        Err(failure) if failure.code() == ErrorCode::InvalidConfig => return Ok(None),
        stored => stored?,
    };
    let offset = appended.version.since() - 1;
    if appended.keeps_timestamps {
        return Ok(Some((partition, offset, timestamp)));
    }
    // An earlier attempt, or the leader, may have chosen the timestamp. An open transaction can hide the record.
    let page = read(keys.history_page(key, HistoryPage::new().from(offset).until(offset + 1))).await.ok();
    let stored = page.and_then(|page| page.records().first().map(|record| record.timestamp));
    Ok(Some((partition, offset, stored.unwrap_or(timestamp))))
}
