//! The route that stores a cursor as the offsets of a group.

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{ErrorCode, OffsetSpec, Position};
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::cursor::Cursor;
use super::topic::{Topic, check_within};
use crate::admin::naming_members;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Commit {
    cursor: String,
}

pub(super) async fn cursor(call: Call) -> Answer {
    let cursor: Cursor = call.json::<Commit>().await?.cursor.parse().map_err(Failure::invalid)?;
    let group = call.name("group");
    call.visitor.check(Operation::Read, &Resource::group(group))?;
    let topic = Topic::open(&call, &cursor.topic, Operation::Read).await?;
    topic.check_id(&cursor.topic_id).await?;
    let positions: Vec<_> =
        cursor.positions.iter().map(|&(partition, offset)| Position::new(&topic.name, partition, offset)).collect();
    // The audit log has the caller's address of this change.
    let admin = call.client()?.admin();
    match admin.reset_offsets(group, &positions, false).await {
        Ok(()) => {}
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => {
            let (partitions, offsets): (Vec<_>, Vec<_>) = cursor.positions.into_iter().unzip();
            let logs = topic.look_up(&partitions, OffsetSpec::Start).await?;
            check_within(offsets.into_iter().zip(&logs), "read again, and commit the new cursor")?;
            return Err(error.into());
        }
        Err(error) => return Err(naming_members(&admin, group, error).await),
    }
    let offsets: Vec<_> = positions.iter().map(|at| json!({"partition": at.partition, "offset": at.offset})).collect();
    Ok(json(StatusCode::OK, &json!({"group": group, "topic": topic.name, "offsets": offsets})))
}
