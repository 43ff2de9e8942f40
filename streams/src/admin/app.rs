//! An app as the cluster knows it: its manifest, its ledgers, and whether it runs.

use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};

use super::{Access, Exit, Failure, Outcome};
use crate::engine::{Extent, Ledger, OwnedRecord};
use crate::manifest::Manifest;
use crate::plan::{is_app_name, manifest_topic, sink_group, tasks_topic};

const LEDGERS_AT_ONCE: usize = 8;
const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(super) struct StoredApp<'a> {
    pub(super) access: &'a Access,
    pub(super) name: &'a str,
    pub(super) manifest: Manifest,
    /// When the generation was raised last, in milliseconds since 1970; 0 if never.
    pub(super) generation_at: i64,
}

impl<'a> StoredApp<'a> {
    pub(super) async fn open(access: &'a Access, name: &'a str) -> Outcome<Self> {
        let remedy = "`flowstone streams list` shows the apps";
        if !is_app_name(name) {
            let message = format!("`{name}` is no name of an app, which has only letters, digits, `-`, `_` and dots");
            return Err(Failure::new(Exit::Usage, message).advising(remedy));
        }
        let topic = manifest_topic(name);
        let records = match access.extents(&topic).await?.first() {
            Some(extent) => access.newest(&topic, 0, extent.start..extent.stable_end).await?,
            None => Vec::new(),
        };
        let manifest = Manifest::of(records.iter().map(OwnedRecord::raw))?;
        if manifest.app.format == 0 {
            return Err(Failure::new(Exit::NotFound, format!("there is no app `{name}`")).advising(remedy));
        }
        let generation = records.iter().find(|record| record.key.as_deref() == Some(&b"generation"[..]));
        Ok(Self { access, name, manifest, generation_at: generation.map_or(0, |record| record.timestamp) })
    }

    /// Returns the ledger of each number, read up to the offset that `end` chooses.
    pub(super) async fn ledgers(&self, end: fn(Extent) -> i64) -> Outcome<Vec<Ledger>> {
        let topic = tasks_topic(self.name);
        let extents = self.access.extents(&topic).await?;
        let reads = (0..).zip(extents).map(|(number, extent)| self.ledger(&topic, number, extent.start, end(extent)));
        futures::stream::iter(reads).buffered(LEDGERS_AT_ONCE).try_collect().await
    }

    async fn ledger(&self, topic: &str, number: i32, from: i64, to: i64) -> Outcome<Ledger> {
        let records = self.access.newest(topic, number, from..to).await?;
        let remedy = format!("start over with `flowstone streams reset {}`", self.name);
        Ledger::of(records.iter().map(OwnedRecord::raw)).map_err(|error| Failure::from(error).advising(&remedy))
    }

    /// Returns the name and the topic of each sink of the version that has started last.
    pub(super) fn sinks(&self) -> Vec<(&String, &String)> {
        self.manifest.sinks.iter().filter(|(name, _)| self.manifest.app.sinks.contains(*name)).collect()
    }

    /// Waits until no group of the app has members. A process that has stopped may be a member until its session ends.
    pub(super) async fn wait_until_stopped(&self, wait: Duration) -> Outcome {
        let (began, mut has_said) = (Instant::now(), false);
        while let Some((group, members)) = self.group_with_members().await? {
            let fact = format!("group `{group}` has {members} member(s)");
            if began.elapsed() >= wait {
                let message = format!(
                    "app `{}` is not stopped: {fact}; stop all its processes. If its `session_timeout` is longer than \
                     {wait:?}, try again with a longer --wait",
                    self.name
                );
                return Err(Failure::new(Exit::Failed, message));
            }
            if !std::mem::replace(&mut has_said, true) {
                let why = "a process that has stopped keeps its place until its session ends";
                (self.access.say)(&format!("{fact}; waiting for up to {wait:?}, because {why}"));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    async fn group_with_members(&self) -> Outcome<Option<(String, usize)>> {
        let sinks = self.manifest.sinks.keys();
        let sinks = sinks.map(|sink| (sink_group(self.name, sink), self.manifest.app.sinks.contains(sink)));
        for (name, is_current) in std::iter::once((self.name.to_owned(), true)).chain(sinks) {
            let members = match self.access.group(&name).await {
                // The app's user may have lost the permission together with the sink.
                Err(failure) if failure.exit == Exit::Denied && !is_current => 0,
                group => group?.map_or(0, |group| group.members.len()),
            };
            if members > 0 {
                return Ok(Some((name, members)));
            }
        }
        Ok(None)
    }
}
