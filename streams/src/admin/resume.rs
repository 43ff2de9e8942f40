//! Makes an app's group, `APP.tasks` and changelogs agree again, so that the app starts.
//!
//! The order of the writes is: the manifest, the group, `APP.tasks`. If the command is interrupted, the differences
//! that led to them are still there, and a second run ends the same.

use std::time::Duration;

use flowstone_client::{ErrorCode, GroupDescription, Position};
use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Exit, Failure, Outcome};
use crate::engine::{Extent, InputRecord, Ledger, StoreRecord, tag};
use crate::origins::Origins;
use crate::plan::{manifest_topic, tasks_topic};
use crate::store::Pair;

/// Whose positions count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum At {
    /// Go on where the state is: no record is counted twice or skipped
    State,
    /// Go on where the group is, with the state that is there: records may be counted twice or skipped
    Group,
}

#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    pub at: At,
    /// Whether local state is thrown away even if no changelog shows a loss.
    pub restore: bool,
    pub wait: Duration,
    pub dry_run: bool,
}

#[derive(Debug, Serialize)]
pub struct Resumed {
    pub app: String,
    pub at: At,
    pub dry_run: bool,
    pub positions: Vec<Moved>,
    pub stores: Vec<Accepted>,
    /// The stores that may return, although a version without them has read their sources.
    pub gaps: Vec<String>,
    /// Whether every process throws its local state away at its next start.
    pub restores: bool,
}

/// A partition in which state, group and log did not agree.
#[derive(Debug, Serialize)]
pub struct Moved {
    pub topic: String,
    pub partition: i32,
    pub state: Option<i64>,
    pub group: Option<i64>,
    /// The offset at which the app goes on.
    pub to: i64,
    pub reason: &'static str,
}

/// A changelog's partition whose number of commits is not that in `APP.tasks`.
#[derive(Debug, Serialize)]
pub struct Accepted {
    pub store: String,
    pub partition: i32,
    pub commits_expected: u64,
    pub commits_found: u64,
}

/// What the cluster holds for one partition of an input.
struct Facts<'a> {
    topic: &'a str,
    topic_id: String,
    /// Whether the task's position is in this topic, or in one that this topic continues at least up to there.
    is_same_topic: bool,
    partition: i32,
    is_shuffle: bool,
    extent: Extent,
    record: Option<&'a InputRecord>,
    group: Option<i64>,
}

pub async fn resume(access: &Access, name: &str, wanted: Wanted) -> Outcome<Resumed> {
    let Wanted { at, restore, wait, dry_run } = wanted;
    StoredApp::open(access, name).await?.wait_until_stopped(wait).await?;
    // A process may have changed the manifest during the wait.
    let app = StoredApp::open(access, name).await?;
    // This waits for the last transactions, so the group's positions are read after it.
    let ledgers = app.ledgers(|extent| extent.end).await?;
    let group = access.group(name).await?;

    let (mut positions, mut offsets, mut records) = (Vec::new(), Vec::new(), Vec::<(i32, Pair)>::new());
    for facts in facts(&app, &ledgers, group.as_ref()).await? {
        let decided = match at {
            At::State => facts.at_state(&app).await?,
            At::Group => facts.at_group(),
        };
        let Some((to, reason)) = decided else { continue };
        let (topic, partition) = (facts.topic, facts.partition);
        if facts.group != Some(to) || facts.record.is_some_and(|it| it.offset != to || !facts.is_same_topic) {
            let (state, group) = (facts.record.map(|record| record.offset), facts.group);
            positions.push(Moved { topic: topic.to_owned(), partition, state, group, to, reason });
        }
        // Also where the offsets agree: the leader epochs must go, because a log may have diverged below its end.
        offsets.push(Position::new(topic, partition, to));
        if let Some(old) = facts.record.filter(|old| at == At::Group || old.offset != to) {
            let new = InputRecord { topic_id: facts.topic_id.clone(), offset: to, leader_epoch: -1, ..old.clone() };
            records.extend((new != *old).then(|| (partition, new.encode(topic))));
        }
    }
    let stores = if at == At::Group { differing_stores(&app, &ledgers).await? } else { Vec::new() };
    records.extend(stores.iter().map(|it| (it.partition, StoreRecord { commits: None }.encode(&it.store))));
    // The app no longer counts the commits of an accepted store, so it would not notice a local copy that is ahead.
    let restores = restore || !stores.is_empty() || at == At::Group && has_recovered_changelog(&app).await?;

    let mut next = app.manifest.clone();
    next.generation = next.generation.wrapping_add(restores.into());
    // A store that comes back may lack records, as any state at the group's positions may.
    let accepted = next.stores.iter_mut().filter(|_| at == At::Group);
    let gaps = accepted.filter_map(|(name, store)| std::mem::take(&mut store.has_gap).then(|| name.clone())).collect();
    if !dry_run {
        let changed = next.records_since(&app.manifest).into_iter().map(|record| (0, record)).collect();
        access.write(&manifest_topic(name), changed).await?;
    }
    if !offsets.is_empty() {
        access.client.admin().reset_offsets(name, &offsets, dry_run).await?;
    }
    if !dry_run {
        access.write(&tasks_topic(name), records).await?;
    }
    Ok(Resumed { app: name.to_owned(), at, dry_run, positions, stores, gaps, restores })
}

async fn facts<'a>(
    app: &'a StoredApp<'_>,
    ledgers: &'a [Ledger],
    group: Option<&GroupDescription>,
) -> Outcome<Vec<Facts<'a>>> {
    let mut all = Vec::new();
    for input in &app.manifest.app.inputs {
        let (topic, is_shuffle) = (input.topic.as_str(), input.is_shuffle);
        let extents = app.access.extents(topic).await?;
        if extents.is_empty() {
            let remedy = if is_shuffle { "start the app once, which creates it" } else { "create it" };
            let message = format!("app `{}` reads `{topic}`, which does not exist; {remedy}, and try again", app.name);
            return Err(Failure::new(Exit::NotFound, message));
        }
        let topic_id = app.access.client.topic_id(topic).await?;
        let origins = Origins::of(&app.access.client, topic).await?;
        for (partition, extent) in (0_i32..).zip(extents) {
            let record = ledgers.get(partition as usize).and_then(|ledger| ledger.inputs.get(topic));
            let mut offsets = group.into_iter().flat_map(|group| &group.offsets);
            let group = offsets.find(|it| it.topic == topic && it.partition == partition).map(|it| it.offset);
            let is_same_topic = record.is_none_or(|it| {
                it.topic_id == topic_id || origins.end(&it.topic_id, partition).is_some_and(|end| it.offset <= end)
            });
            all.push(Facts {
                topic,
                topic_id: topic_id.clone(),
                is_same_topic,
                partition,
                is_shuffle,
                extent,
                record,
                group,
            });
        }
    }
    Ok(all)
}

impl Facts<'_> {
    /// Returns the state's position, or `None` if the app has committed nothing here.
    async fn at_state(&self, app: &StoredApp<'_>) -> Outcome<Option<(i64, &'static str)>> {
        let (Some(record), Extent { start, end, .. }) = (self.record, self.extent) else { return Ok(None) };
        let what = if !self.is_same_topic {
            "the topic was deleted and created again, or restored from an older backup".to_owned()
        } else if record.offset < start && self.has_missed_nothing(app.access, record.offset).await? {
            return Ok(Some((start, "the log's start, because no record was before it")));
        } else if !(start..=end).contains(&record.offset) {
            format!("the state is at offset {}, but the log goes from {start} to {end}", record.offset)
        } else {
            return Ok(Some((record.offset, "the state's position")));
        };
        let message = format!(
            "app `{app}` cannot go on where its state is in partition {} of `{}`: {what}; go on with what is there: \
             `flowstone streams resume {app} --at group`; or start over: `flowstone streams reset {app}`",
            self.partition,
            self.topic,
            app = app.name
        );
        Err(Failure::new(Exit::Failed, message))
    }

    /// Returns whether only markers were between an offset and the log's start. The broker serves such an offset.
    async fn has_missed_nothing(&self, access: &Access, offset: i64) -> Outcome<bool> {
        match access.read(self.topic, self.partition, offset..self.extent.start, |_| Ok(())).await {
            Err(failure) if failure.exit == Exit::Failed => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Returns the position in the log that is nearest to the group's. Returns `None` if neither the group nor the
    /// task has a position here.
    fn at_group(&self) -> Option<(i64, &'static str)> {
        let Extent { start, end, .. } = self.extent;
        let (offset, reason) = match (self.group, self.record) {
            (Some(offset), _) => (offset, "the group's position"),
            (None, None) => return None,
            (None, Some(_)) if !self.is_same_topic => (start, "the start of the new topic"),
            // A shuffle starts wherever it was trimmed last, which would count an arbitrary part of it once more.
            (None, Some(record)) if self.is_shuffle => (record.offset, "the state's position in a shuffle"),
            (None, Some(_)) => (start, "the log's start, because the group has no position"),
        };
        Some(if offset < start {
            (start, "the log's start, because the position is before it")
        } else if offset > end {
            (end, "the log's end, because the position is beyond it")
        } else {
            (offset, reason)
        })
    }
}

async fn differing_stores(app: &StoredApp<'_>, ledgers: &[Ledger]) -> Outcome<Vec<Accepted>> {
    let mut differing = Vec::new();
    for (name, store) in app.manifest.stores.iter().filter(|(name, _)| app.manifest.app.stores.contains(*name)) {
        let partitions = app.access.partitions(&store.changelog).await?;
        for (partition, ledger) in (0..store.partitions).zip(ledgers) {
            let Some(commits_expected) = ledger.stores.get(name).map_or(Some(0), |it| it.commits) else { continue };
            let counter = match partition < partitions {
                true => app.access.value(&store.changelog, partition, &[tag::COMMITS]).await?,
                false => None,
            };
            let commits_found = counter.and_then(|bytes| <[u8; 8]>::try_from(bytes).ok()).map_or(0, u64::from_be_bytes);
            if commits_found != commits_expected {
                differing.push(Accepted { store: name.clone(), partition, commits_expected, commits_found });
            }
        }
    }
    Ok(differing)
}

/// Returns whether a changelog was recovered with loss in this generation. Counting commits misses that if `APP.tasks`
/// has lost the same ones. Returns false if the user may not describe the cluster.
async fn has_recovered_changelog(app: &StoredApp<'_>) -> Outcome<bool> {
    let recoveries = match app.access.client.admin().describe_cluster().await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => return Ok(false),
        cluster => cluster?.recoveries,
    };
    let is_changelog = |topic: &str| app.manifest.stores.values().any(|store| store.changelog == topic);
    Ok(recoveries.iter().any(|recovery| recovery.at > app.generation_at && is_changelog(&recovery.topic)))
}
