//! Deletes a whole standby's copies of the groups that a Flowstone source has deleted.
//!
//! A listing may lack groups, so only the answer of a group's coordinator counts. The offsets in a topic that the source
//! has deleted stay, like the topic.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::mirror::MirrorTopic;
use flowstone_client::{Client, ErrorCode};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::LOG_TARGET;
use super::destination_calls::DestinationCalls;
use super::gate::Gate;
use super::moved_groups::has_moved;
use crate::file::MirrorFile;
use crate::settings::{Mode, Settings};
use crate::source::Source;

/// The passes of a running copier. They end when this is dropped.
pub(super) struct DeletedGroups {
    problem: watch::Receiver<Option<String>>,
    _task: JoinSet<()>,
}

impl DeletedGroups {
    pub(super) fn start(
        file: &MirrorFile,
        (settings, mode): (&Settings, &Mode),
        destination: Arc<DestinationCalls>,
        gate: Gate,
        timeout: Duration,
    ) -> Self {
        let (tell, problem) = watch::channel(None);
        let mut task = JoinSet::new();
        if file.everything && matches!(mode, Mode::Run | Mode::Promote(_)) {
            let file = file.clone();
            let source = Source::new(file.from.clone());
            let interval = settings.follow_interval;
            task.spawn(async move {
                loop {
                    // The copier reports a destination that it cannot reach.
                    if let Ok(to) = destination.client().await {
                        let error =
                            pass(&file, &source, to, &gate, timeout).await.err().inspect(|_| source.forget_client());
                        tell.send_replace(error.map(|why| format!("cannot follow the deletion of groups: {why}")));
                    }
                    tokio::time::sleep(interval).await;
                }
            });
        }
        Self { problem, _task: task }
    }

    /// Returns why the last pass has failed, if it has.
    pub(super) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }
}

type Failure = Box<dyn Error + Send + Sync>;

async fn pass(file: &MirrorFile, source: &Source, to: &Client, gate: &Gate, timeout: Duration) -> Result<(), Failure> {
    let mut extra = names(to).await?;
    extra.retain(|group| file.groups.matches(group));
    if extra.is_empty() {
        return Ok(());
    }
    let cluster = source.cluster(&|name| file.topics.matches(name)).await?;
    let Some(from) = source.client(&cluster, timeout).await? else { return Ok(()) };
    let listed = names(&from).await?;
    let mut failure = None;
    for group in extra.difference(&listed) {
        if from.admin().describe_group(group).await.is_err_and(|error| error.code() == ErrorCode::UnknownGroup) {
            failure = delete_copy(file, source, to, gate, group).await.err().or(failure);
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Deletes a group that the source lacks, if all its offsets are copies in topics that still follow the source.
async fn delete_copy(file: &MirrorFile, source: &Source, to: &Client, gate: &Gate, group: &str) -> Result<(), Failure> {
    let Some(mirror) = to.mirrors().describe(&file.name).await? else { return Ok(()) };
    if has_moved(to, &mirror, group).await? {
        return Ok(());
    }
    let offsets = to.admin().describe_group(group).await?.offsets;
    let cluster = source.cluster(&|name| file.topics.matches(name)).await?;
    let follows = |MirrorTopic { origin, partitions_stopped, .. }: &MirrorTopic| {
        let is_at_source = cluster.topics.iter().any(|topic| origin.source_topic_id.parse().ok() == Some(topic.id));
        is_at_source && origin.promoted_at_ms.is_none() && *partitions_stopped == 0
    };
    let is_copy =
        offsets.iter().all(|offset| mirror.topics.iter().any(|topic| topic.name == offset.topic && follows(topic)));
    if is_copy && !offsets.is_empty() && gate.is_open().await {
        to.admin().delete_group(group).await?;
        tracing::info!(target: LOG_TARGET, mirror = file.name, group, "deleted a group, as the source has");
    }
    Ok(())
}

async fn names(client: &Client) -> flowstone_client::Result<BTreeSet<String>> {
    Ok(client.admin().list_groups().await?.into_iter().map(|group| group.group).collect())
}
