//! The routes that erase a key, and that tell how far that has got.

use flowstone_client::ErrorCode;
use flowstone_client::security::Operation;
use http::StatusCode;
use serde_json::json;

use super::Target;
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

pub(super) async fn erase(call: Call) -> Answer {
    let (Target { keys, key }, dry_run) = (Target::open(&call, &[Operation::Delete])?, call.query.flag("dry_run")?);
    call.has_no_body().await?;
    let erased = if dry_run { read(keys.check_erase(key)).await? } else { keys.erase(key).await? };
    Ok(json(StatusCode::OK, &json!({"had_records": erased.had_records, "dry_run": dry_run})))
}

pub(super) async fn erasure(call: Call) -> Answer {
    let Target { keys, key } = Target::open(&call, &[Operation::Delete])?;
    let never =
        || Failure::new(ErrorCode::UnknownKey, format!("this key was never erased from topic {}", keys.topic()));
    Ok(json(StatusCode::OK, &json!(read(keys.erasure(key)).await?.ok_or_else(never)?)))
}
