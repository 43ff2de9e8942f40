//! Restores a whole cluster.
//!
//! `RestoreBegan` names the hold, and the hold has the backup's manifest. Every later step skips what is done, so any
//! controller can run all of them again.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::access::Mode;
use flowstone_coordination::metadata::archive::HoldId;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand, MetadataReply, RestoreCommand};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_inventory::some_of;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::{StreamExt, stream};

use super::history::{Choice, Which};
use super::plan::{self, Plan};
use super::salvage::{Salvage, Scope};
use super::source::Care;
use super::{Restorer, is_of_request, left_out, offsets, own_cluster, parse_cluster, schemas, source, step};
use crate::backup::{self, HoldFile, Report};
use crate::env::blocking;

/// Number of topics that are submitted at once, so that they share a flush of the metadata log.
const TOPICS_AT_ONCE: usize = 32;
/// Time without a new leader after which the restore ends nevertheless. One dead broker must not block all clients.
const LEADERS_WAIT_MAX: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// The commands of a restore, and their description.
struct Steps {
    settings: RestoreCommand,
    /// One command for each topic that does not exist yet.
    topics: Vec<RestoreCommand>,
    summary: pb::Restore,
}

impl Restorer {
    /// Checks the request, holds the backup, and commits `RestoreBegan`. [`Self::finish_cluster`] does the rest. If the
    /// same restore has begun already, only describes it.
    ///
    /// # Errors
    /// Why the backup cannot be restored here. Nothing has changed then, unless the error is retriable.
    pub async fn begin_cluster(
        &self,
        request: &pb::RestoreClusterRequest,
        progress: &Report,
    ) -> Result<pb::Restore, Error> {
        let table = self.controller.table();
        let me = own_cluster(&table)?;
        let old = parse_cluster(&request.cluster_id, me)?;
        if old == me {
            let text = "a cluster cannot be restored from its own backup; start a new cluster with the same `archive.url`, \
                        or restore single topics with `flowstone topic restore`";
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        if let Some(begun) = table.archive().restore().filter(|_| !request.validate_only)
            && begun.hold.backup.cluster == old
            && [0, begun.hold.backup.number].contains(&request.backup)
            && (!begun.is_done || is_of_request(begun.hold.random, &request.request_id))
        {
            let (hold, held) = self.load_held(begun.hold).await?;
            return Ok(pb::Restore { hold: hold.name(), ..self.steps(&table, &held).summary });
        }

        let pb::RestoreClusterRequest { backup: number, at_ms, read, skip_lost, validate_only, .. } = *request;
        let which = Which { cluster: old, number, at_ms, skip_lost };
        let Choice { number, skipped, .. } = self.choose_for_cluster(which).await?;
        let mut salvage = self.load(old, number, progress).await?;
        salvage.omissions.warnings = [self.doubts(&salvage.loaded, None).await, skipped].concat();
        let id = HoldId { backup: salvage.loaded.manifest.summary.id, random: self.hold_random(&request.request_id) };
        let Steps { settings, topics, .. } = self.steps(&table, &salvage);
        let enable = ArchiveCommand::Enable { id: table.archive().id().unwrap_or(0), validate_only: false };
        let early = if is_injected(Bug::TopicsBeforeRestoreBegan) { topics.clone() } else { Vec::new() };
        let registry = schemas::command(&salvage.loaded, id, 0);
        let queues = RestoreCommand::Queues(Arc::clone(salvage.loaded.table.queue_table()));
        let spaces = RestoreCommand::Spaces(Arc::clone(salvage.loaded.table.spaces()));
        let commands =
            [RestoreCommand::Begin { hold: id }, settings, spaces, queues, registry].into_iter().chain(topics);
        let commands = [MetadataCommand::Archive(enable)].into_iter().chain(commands.map(MetadataCommand::Restore));
        let commands = commands.collect();
        let copy = table.clone();
        blocking(&*self.env, move || plan::rehearse(copy, commands)).await?;
        let scope = Scope { topic: None, groups: true };
        let care = Care { read, skip_lost, without_erasures: request.without_erasures };
        self.examine(&mut salvage, (scope, care), validate_only, progress).await?;
        self.check_is_complete(which, &salvage.loaded, None).await?;
        salvage.omissions.later_ends = self.later_ends(&salvage.loaded, None).await?;
        let summary = self.steps(&table, &salvage).summary;
        self.check_registry_is_unused(&salvage.loaded, id).await?;
        if validate_only {
            return Ok(summary);
        }

        let hold = HoldFile::new(&salvage.loaded, id.random, me, None, self.env.now());
        let hold = HoldFile { omissions: salvage.omissions.clone(), ..hold };
        self.hold(&salvage, scope, &hold, progress).await?;
        progress(step("testing the archive", 0, 0));
        let prepared = async {
            self.controller.enable().await?;
            // Again, since checking the objects may have taken long.
            self.check_registry_is_unused(&salvage.loaded, id).await
        };
        if let Err(error) = prepared.await {
            source::abandon(&*self.store, &hold).await;
            return Err(error);
        }
        self.create_topics(early).await?;
        self.submit_held(RestoreCommand::Begin { hold: hold.id }, &hold).await?;
        tracing::info!(cluster = %old, backup = hold.id.backup.number, "restoring the cluster from a backup");
        Ok(pb::Restore { hold: hold.name(), ..summary })
    }

    /// Runs the remaining steps of the restore that has begun, if there is one.
    ///
    /// # Errors
    /// Why a step has failed. The restore then stays unfinished, and this may be called again.
    pub async fn finish_cluster(&self) -> Result<(), Error> {
        let _alone = self.finishing.lock().await;
        let table = self.controller.table();
        let Some(restore) = table.archive().restore().filter(|restore| !restore.is_done) else { return Ok(()) };
        let finished = self.run_steps(&table, restore.hold).await;
        if let Err(error) = &finished {
            self.report(&format!("trying again after an error: {}", error.message), 0, 0);
        }
        finished
    }

    async fn run_steps(&self, table: &MetadataTable, hold: HoldId) -> Result<(), Error> {
        let (_, held) = self.load_held(hold).await?;
        let (Steps { settings, topics, .. }, loaded) = (self.steps(table, &held), &held.loaded);
        self.report("restoring settings, users and permissions", 0, 0);
        self.submit(settings).await?;
        let access = RestoreCommand::Access(Arc::clone(loaded.table.access()));
        while matches!(self.submit(access.clone()).await?, MetadataReply::More) {}
        let spaces = RestoreCommand::Spaces(Arc::clone(loaded.table.spaces()));
        while matches!(self.submit(spaces.clone()).await?, MetadataReply::More) {}
        let queues = RestoreCommand::Queues(Arc::clone(loaded.table.queue_table()));
        while matches!(self.submit(queues.clone()).await?, MetadataReply::More) {}
        self.restore_schemas(loaded, hold).await?;
        self.create_topics(topics).await?;
        self.remember_mirrors(&loaded.table, None).await?;
        self.restore_offsets(loaded, None).await?;
        self.wait_for_leaders().await;
        self.submit(RestoreCommand::Lineage(loaded.table.lineage().changes.clone())).await?;
        // Permissions are enforced last, so that the user who began the restore can follow it.
        self.submit(RestoreCommand::End { access: loaded.table.config().access_mode() }).await?;
        tracing::info!(cluster = %hold.backup.cluster, backup = hold.backup.number, "the cluster is restored");
        Ok(())
    }

    async fn load_held(&self, id: HoldId) -> Result<(HoldFile, Salvage), Error> {
        let hold = backup::read_hold(&*self.store, id).await?.ok_or_else(|| {
            let text = format!(
                "the archive no longer has the hold on backup {} of cluster {}; check `archive.url`, or restore into a \
                 new cluster",
                id.backup.number, id.backup.cluster
            );
            Error::new(ErrorCode::CorruptLog, text)
        })?;
        let held = self.load_from(&hold).await?;
        Ok((hold, held))
    }

    fn steps(&self, table: &MetadataTable, source: &Salvage) -> Steps {
        let loaded = &source.loaded;
        let (old, settings) = (&loaded.table, plan::settings(table, &loaded.table));
        let mut plan = Plan::new(table, settings.topic_defaults(), (loaded, &source.omissions), self.env.now());
        let mut topics = Vec::new();
        for topic in old.topics().filter(|topic| !topic.internal) {
            let id = self.controller.topic_id(&topic.name, TopicId::new(self.env.random()));
            let command = plan.topic(topic, &topic.name, id, self.env.random() as u64);
            // A user's topic `__schemas` takes the place of this cluster's unused registry.
            if table.topic_named(&topic.name).is_none_or(|own| own.internal) {
                topics.push(RestoreCommand::Topic(Box::new(command)));
            }
        }
        let access = old.access();
        let groups = offsets::restored_groups(loaded, None) as u32;
        let mut summary = pb::Restore {
            groups,
            groups_in_backup: groups,
            users: access.principals().filter(|(name, _)| name.starts_with("User:")).count() as u32,
            acls: access.acls().count() as u32,
            quotas: access.quotas().len() as u32,
            settings: old
                .config()
                .entries()
                .filter(|(key, _, is_set)| *is_set && key != flowstone_coordination::config::cluster::NAME)
                .count() as u32,
            ..plan.summary()
        };
        if let Some(earlier) = old.archive().restore().map(|restore| restore.hold.backup.cluster) {
            summary.warnings.push(format!(
                "that cluster was itself restored, from cluster {earlier}; if it was only a drill, restore {earlier} instead"
            ));
        }
        if access.mode() == Mode::Enforce && table.access().mode() != Mode::Enforce {
            summary
                .warnings
                .push("permissions are enforced after the restore: log in as one of the old users".to_owned());
        }
        summary.warnings.extend(spaces_beyond_limits(old));
        summary.warnings.extend(left_out::of_cluster(table, old, &settings));
        Steps { settings: RestoreCommand::Settings(settings.settings().clone()), topics, summary }
    }

    async fn create_topics(&self, topics: Vec<RestoreCommand>) -> Result<(), Error> {
        let total = topics.len();
        let submitted: Vec<_> = topics.into_iter().map(|topic| self.submit(topic)).collect();
        let mut created = stream::iter(submitted).buffered(TOPICS_AT_ONCE);
        for done in 0..total {
            self.report("creating topics", done, total);
            match created.next().await {
                // An earlier attempt has created it meanwhile. Clients cannot create topics during a restore.
                Some(Err(error)) if error.code == ErrorCode::TopicAlreadyExists => {}
                Some(Err(error)) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn wait_for_leaders(&self) {
        let (mut most, mut since) = (0, self.env.elapsed());
        while self.env.elapsed().saturating_sub(since) < LEADERS_WAIT_MAX {
            let table = self.controller.table();
            let led = table
                .entries()
                .filter(|(topic, tp, entry)| !topic.internal && self.controller.is_led(*tp, entry))
                .count();
            if led == table.partition_count() {
                return;
            }
            if led > most {
                (most, since) = (led, self.env.elapsed());
            }
            self.report("opening partitions", led, table.partition_count());
            self.env.sleep(LOOK_EVERY).await;
        }
        tracing::warn!("some restored partitions have no leader yet; see `flowstone cluster health`");
    }

    pub(super) fn report(&self, what: &str, done: usize, total: usize) {
        *self.progress.lock() = step(what, done, total);
    }
}

/// Returns the warning about the spaces of the backup that have used up a limit, or whose topics break a rule.
fn spaces_beyond_limits(old: &MetadataTable) -> Option<String> {
    let beyond = old.spaces().all().filter(|space| {
        space.fill != Default::default()
            || space.limits.partitions.is_some_and(|limit| old.partitions_in(space) > limit)
            || old.breaches_in(space).next().is_some()
    });
    let names = some_of(beyond.map(|space| &space.name))?;
    Some(format!(
        "some spaces were beyond a limit or a rule, and are restored whole: {names}; see `flowstone space list`"
    ))
}
