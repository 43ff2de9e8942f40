//! Tells how far an app and its sinks are behind, and for which partition its windows wait.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flowstone_client::OffsetSpec;
use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Outcome};
use crate::plan::sink_group;
use crate::timestamp::NO_TIME;

#[derive(Debug, Serialize)]
pub struct Lag {
    pub app: String,
    pub inputs: Vec<InputLag>,
    pub sinks: Vec<SinkLag>,
    /// The source partition with the earliest time. `None` if no step waits for time.
    pub windows_wait_for: Option<InputLag>,
    /// The source partition with the earliest firm time, if it is quiet. State is kept for corrections by its records.
    pub state_kept_for: Option<InputLag>,
}

/// How far a group has read a partition.
#[derive(Clone, Debug, Serialize)]
pub struct Progress {
    pub topic: String,
    pub partition: i32,
    /// `None` if the group has no position.
    pub committed: Option<i64>,
    pub end: i64,
    /// Records that are still to be read.
    pub lag: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct InputLag {
    #[serde(flatten)]
    pub progress: Progress,
    /// The partition's time at its last commit, in milliseconds since 1970. `None` if it has shown none.
    pub time: Option<i64>,
    /// The time that its records have shown. It is behind `time` while the partition is quiet.
    pub firm_time: Option<i64>,
}

impl InputLag {
    pub fn is_quiet(&self) -> bool {
        self.time > self.firm_time && self.progress.lag == 0
    }
}

#[derive(Debug, Serialize)]
pub struct SinkLag {
    pub sink: String,
    #[serde(flatten)]
    pub progress: Progress,
}

pub async fn lag(access: &Access, name: &str) -> Outcome<Lag> {
    let app = StoredApp::open(access, name).await?;
    let ledgers = app.ledgers(|extent| extent.stable_end).await?;
    let mut inputs = Vec::new();
    for progress in of_inputs(&app).await? {
        let record = ledgers.get(progress.partition as usize).and_then(|ledger| ledger.inputs.get(&progress.topic));
        inputs.push(InputLag {
            time: record.map(|it| it.provisional.unwrap_or(it.time)).filter(|time| *time > NO_TIME),
            firm_time: record.map(|it| it.jump.unwrap_or(it.time)).filter(|time| *time > NO_TIME),
            progress,
        });
    }
    let is_awaited =
        |topic: &str| app.manifest.app.inputs.iter().any(|it| it.topic == topic && it.is_timed && !it.is_shuffle);
    let awaited = inputs.iter().filter(|input| is_awaited(&input.progress.topic));
    let windows_wait_for = awaited.clone().min_by_key(|input| (input.time, Reverse(input.progress.lag))).cloned();
    let state_kept_for =
        awaited.min_by_key(|input| (input.firm_time, !input.is_quiet())).filter(|it| it.is_quiet()).cloned();
    Ok(Lag { app: name.to_owned(), inputs, sinks: of_sinks(&app).await?, windows_wait_for, state_kept_for })
}

pub(super) async fn of_inputs(app: &StoredApp<'_>) -> Outcome<Vec<Progress>> {
    let topics: Vec<&str> = app.manifest.app.inputs.iter().map(|input| input.topic.as_str()).collect();
    of_group(app.access, app.name, &topics).await
}

pub(super) async fn of_sinks(app: &StoredApp<'_>) -> Outcome<Vec<SinkLag>> {
    let mut lags = Vec::new();
    for (sink, topic) in app.sinks() {
        let partitions = of_group(app.access, &sink_group(app.name, sink), &[topic.as_str()]).await?;
        lags.extend(partitions.into_iter().map(|progress| SinkLag { sink: sink.clone(), progress }));
    }
    Ok(lags)
}

/// Returns a group's progress in every partition of the topics, also where it has never read.
async fn of_group(access: &Access, group: &str, topics: &[&str]) -> Outcome<Vec<Progress>> {
    let (admin, mut known) = (access.client.admin(), BTreeMap::new());
    if let Some(mut group) = access.group(group).await? {
        group.offsets.retain(|offset| topics.contains(&offset.topic.as_str()));
        for it in admin.lag_of(&group).await? {
            known.insert((it.topic, it.partition), (it.committed, it.end, it.lag));
        }
    }
    let mut all = Vec::new();
    for topic in topics {
        let ends = match admin.topic_offsets(topic, OffsetSpec::End).await {
            Err(error) if error.is_not_found() => continue,
            ends => ends?,
        };
        for it in ends {
            let unread = (None, it.high_watermark, it.records);
            let (committed, end, lag) = known.remove(&(it.topic.clone(), it.partition)).unwrap_or(unread);
            all.push(Progress { topic: it.topic, partition: it.partition, committed, end, lag });
        }
    }
    Ok(all)
}
