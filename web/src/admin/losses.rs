//! Acknowledges the records that a topic has lost.

use serde_json::json;

use super::answers::ok;
use super::asking::Id;
use crate::call::Call;
use crate::route::Answer;

pub(super) async fn acknowledge(call: Call) -> Answer {
    call.has_no_body().await?;
    call.has_no_empty(&["partition"])?;
    let (topic, dry_run) = (call.name("topic"), call.is_dry_run()?);
    let partition = call.query.get::<Id>("partition")?.map(|partition| partition.0);
    let lost = call.admin()?.acknowledge_loss(topic, partition, dry_run).await?;
    ok(&json!({ "topic": topic, "lost": lost, "dry_run": dry_run }))
}
