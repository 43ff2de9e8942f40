//! The topics that an outward pipe reads: which they are, when they change, and how far the pipe is behind.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Cursor, ErrorCode, OffsetInfo, OffsetSpec};
use flowstone_tool_file::Table;
use flowstone_tool_file::names::{self, Names};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::pipe::Pipe;
use crate::{bad_records, own_topic};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time in which a broker refuses a fetch that is not allowed.
const REFUSAL_TIME: Duration = Duration::from_millis(200);
/// The part of a pipe that is held up while the cluster does not answer.
const CLUSTER: &str = "the cluster";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Input {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) partitions: i32,
}

/// The first offset of each partition that is not passed on yet.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<HashMap<(String, i32), i64>>>);

impl Progress {
    pub(crate) fn set(&self, topic: &str, partition: i32, offset: i64) {
        self.0.lock().insert((topic.to_owned(), partition), offset);
    }

    fn lag(&self, ends: Vec<OffsetInfo>) -> u64 {
        let offsets = self.0.lock();
        let lags = ends.into_iter().map(|end| {
            let next = offsets.get(&(end.topic, end.partition)).copied().unwrap_or(end.log_start);
            u64::try_from(end.high_watermark - next).unwrap_or(0)
        });
        lags.sum()
    }
}

/// Reads `from` of an outward pipe. `outer` are the keys of the top level.
pub(crate) fn read(from: &Table<'_>, outer: &[&str]) -> Option<Names> {
    from.allow(&["topics", "exclude_topics"], outer);
    let excluded = from.list("exclude_topics", names::topic).unwrap_or_default();
    if from.is_empty_list("topics") {
        return from.wrong("topics", "list names or patterns, as in [\"orders\", 'shop\\..*']".to_owned());
    }
    Some(Names::from_items(from.list("topics", names::topic)?).without(excluded))
}

/// Returns the topics that `names` select now, sorted by name.
pub(crate) async fn list(pipe: &Pipe, names: &Names) -> Result<Vec<Input>> {
    // A pattern such as `shop\..*` does not mean the state of the pipe `shop`, and no pipe reads its own dead letters.
    let is_input = |name: &str| {
        names.matches(name)
            && (!name.ends_with(own_topic::SUFFIX) || names.spells_out(name))
            && name != bad_records::topic(&pipe.name)
    };
    let topics = pipe.client.admin().list_topics().await?.into_iter().filter(|topic| is_input(&topic.name));
    Ok(topics.map(|topic| Input { name: topic.name, id: topic.topic_id, partitions: topic.partitions }).collect())
}

/// Returns the present bounds of every partition.
pub(crate) async fn bounds(pipe: &Pipe, inputs: &[Input]) -> Result<Vec<OffsetInfo>> {
    let partitions = inputs.iter().flat_map(|it| (0..it.partitions).map(|at| (it.name.as_str(), at, OffsetSpec::End)));
    let queries = Vec::from_iter(partitions);
    pipe.client.admin().list_offsets(&queries).await.map_err(explain)
}

/// Checks that the topics exist, and may be read.
pub(crate) async fn check(pipe: &Pipe, names: &Names, inputs: &[Input]) -> Result<Vec<Finding>> {
    let found = Vec::from_iter(inputs.iter().map(|input| input.name.as_str()));
    let unmatched =
        |item| Finding::warning(format!("no topic that you can see matches `{item}`; the pipe waits for one"));
    let mut findings = Vec::from_iter(names.unmatched(&found).into_iter().map(unmatched));

    let mut reader = pipe.client.consumer().prefetch_bytes(1).reader()?;
    for end in bounds(pipe, inputs).await?.iter().filter(|end| end.partition == 0) {
        reader
            .add(&end.topic, 0, Cursor { offset: end.last_stable_offset, leader_epoch: -1 })
            .await
            .map_err(explain)?;
    }
    let refusals = async {
        loop {
            match reader.next().await {
                Err(error) if error.code() == ErrorCode::PermissionDenied => {
                    findings.push(Finding::refused(error.to_string()));
                }
                _ => tokio::task::yield_now().await,
            }
        }
    };
    drop(timeout(REFUSAL_TIME, refusals).await);
    Ok(findings)
}

/// Keeps the lag current. Returns when the selected topics are no longer `inputs`.
pub(crate) async fn watch(pipe: &Pipe, names: &Names, inputs: &[Input], progress: &Progress) {
    loop {
        let ends = match list(pipe, names).await {
            Ok(present) if present != inputs => return,
            Ok(_) => bounds(pipe, inputs).await,
            Err(error) => Err(error),
        };
        // One partition without a leader must not hold up the others, so this ends nothing.
        pipe.obstacle(CLUSTER, ends.as_ref().err().map(Error::to_string).as_deref());
        let lag = ends.ok().map(|ends| progress.lag(ends));
        pipe.update(|status| status.lag_offsets = lag);
        sleep(LOOK_EVERY).await;
    }
}

/// Returns the error for a failure to read an input.
pub(crate) fn explain(error: flowstone_client::Error) -> Error {
    match error.code() {
        ErrorCode::OffsetOutOfRange | ErrorCode::LogDiverged => lost(&error.to_string()),
        // The next attempt lists the topics again.
        _ if error.is_not_found() => Error::passing(error.to_string()),
        _ => error.into(),
    }
}

/// Returns the error for a topic that cannot be continued at the pipe's position.
pub(crate) fn lost(cause: &str) -> Error {
    Error::stop(format!(
        "the pipe cannot go on without a gap: {cause}. `flowstone pipe reset` makes it start over with the oldest records"
    ))
}
