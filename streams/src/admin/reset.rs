//! Deletes an app's state and positions, so that its next start reads its sources from their beginning.
//!
//! The order is: the group, shuffles and changelogs, `APP.tasks`, the manifest. If a reset is interrupted, the manifest
//! still names what is left, and the app refuses to start while `APP.tasks` has positions that the group lacks.
//!
//! The groups of sinks stay. Their topics stay too, so a sink would otherwise write all old results once more.

use std::time::Duration;

use flowstone_client::{ErrorCode, GroupDescription, Position};
use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Failure, Outcome};
use crate::plan::{manifest_topic, sink_group, tasks_topic};

#[derive(Debug, Serialize)]
pub struct Reset {
    pub app: String,
    pub dry_run: bool,
    pub steps: Vec<Step>,
}

#[derive(Debug, Serialize)]
pub struct Step {
    /// `group` or `topic`.
    pub kind: &'static str,
    pub name: String,
    /// `deleted`, `rewound` or `kept`. In a dry run, what would be done.
    pub result: &'static str,
}

pub async fn reset(access: &Access, name: &str, wait: Duration, dry_run: bool) -> Outcome<Reset> {
    let app = StoredApp::open(access, name).await?;
    check_may_delete(&app).await?;
    app.wait_until_stopped(wait).await?;
    let steps = delete(&app, dry_run).await.map_err(|failure| {
        if dry_run { failure } else { failure.advising("the reset is not finished: run it again") }
    })?;
    Ok(Reset { app: name.to_owned(), dry_run, steps })
}

/// Fails if the cluster would refuse to delete one of the app's topics, so that no reset stops halfway for that.
async fn check_may_delete(app: &StoredApp<'_>) -> Outcome<()> {
    for topic in internal_topics(app) {
        // The reset itself reports a topic that cannot be described.
        if let Ok(described) = app.access.client.admin().describe_topic(&topic).await {
            described.check_may_delete().map_err(Failure::from)?;
        }
    }
    Ok(())
}

async fn delete(app: &StoredApp<'_>, dry_run: bool) -> Outcome<Vec<Step>> {
    let (access, mut steps) = (app.access, Vec::new());
    if let Some(group) = access.group(app.name).await? {
        let result = if dry_run { "deleted" } else { delete_group(app, &group).await? };
        steps.push(Step { kind: "group", name: group.group, result });
    }
    for topic in internal_topics(app) {
        if access.partitions(&topic).await? == 0 {
            continue;
        }
        if !dry_run
            && let Err(error) = access.client.admin().delete_topic(&topic).await
            && !error.is_not_found()
        {
            return Err(Failure::from(error));
        }
        steps.push(Step { kind: "topic", name: topic, result: "deleted" });
    }
    for (sink, _) in app.sinks() {
        steps.push(Step { kind: "group", name: sink_group(app.name, sink), result: "kept" });
    }
    Ok(steps)
}

/// Returns the topics to delete, in their order. The app's user writes the manifest, and an administrator may run the
/// reset. So only names that the app itself could have made count.
fn internal_topics(app: &StoredApp<'_>) -> Vec<String> {
    let (prefix, tasks, mut topics) = (format!("{}.", app.name), tasks_topic(app.name), Vec::new());
    for topic in app.manifest.topics.iter().filter(|topic| **topic != tasks) {
        let rest = topic.strip_prefix(prefix.as_str()).unwrap_or_default();
        if rest.ends_with(".changelog") || rest.ends_with(".shuffle") {
            topics.push(topic.clone());
        } else {
            (app.access.say)(&format!("warning: the manifest names `{topic}`, which is no internal topic; it stays"));
        }
    }
    topics.extend([tasks, manifest_topic(app.name)]);
    topics
}

/// Deletes the group. The app's own user may not do that, and moves its positions to the starts of the logs instead.
async fn delete_group(app: &StoredApp<'_>, group: &GroupDescription) -> Outcome<&'static str> {
    let admin = app.access.client.admin();
    match admin.delete_group(app.name).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => {}
        Err(error) if error.code() != ErrorCode::UnknownGroup => return Err(error.into()),
        _ => return Ok("deleted"),
    }
    let mut starts = Vec::new();
    for offsets in group.offsets.chunk_by(|a, b| a.topic == b.topic) {
        let topic = &offsets[0].topic;
        let extents = app.access.extents(topic).await?;
        starts.extend((0..).zip(extents).map(|(partition, extent)| Position::new(topic, partition, extent.start)));
    }
    admin.reset_offsets(app.name, &starts, false).await?;
    Ok("rewound")
}
