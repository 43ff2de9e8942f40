//! The route that tells which partitioner a topic's records follow, or in which partition one key belongs.

use flowstone_client::security::{Operation, Resource};
use http::StatusCode;
use serde_json::json;

use super::keys::address;
use crate::admin::read;
use crate::call::Call;
use crate::response::json;
use crate::route::{Answer, NAMED_IN_QUERY};

pub(super) async fn placement(call: Call) -> Answer {
    let topic = call.name("topic");
    if call.query.text("key")?.is_none() && call.query.text("key_base64")?.is_none() {
        call.visitor.check(Operation::Read, &Resource::topic(topic))?;
        let _slot = call.shared.records.streams.take(call.visitor.principal(), 1)?;
        return Ok(json(StatusCode::OK, &read(call.client()?.admin().placement(topic)).await?));
    }
    let key = address::key(NAMED_IN_QUERY, &call.query)?;
    call.visitor.check(Operation::Describe, &Resource::topic(topic))?;
    let client = call.client()?;
    let partitioner = read(client.admin().key_partitioner(topic)).await?;
    let partition = partitioner.partition(&key, read(client.partition_count(topic)).await?.max(1));
    Ok(json(StatusCode::OK, &json!({"partitioner": partitioner, "partition": partition})))
}
