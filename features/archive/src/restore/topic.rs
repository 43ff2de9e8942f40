//! Restores one topic into a living cluster.

use std::sync::Arc;

use flowstone_coordination::access::Resource;
use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_coordination::metadata::commands::{MetadataCommand, RestoreCommand, RestoreTopic, check_keeps_denials};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicName, pb};

use super::history::{Choice, Which, named};
use super::plan::{self, Plan};
use super::salvage::{Salvage, Scope};
use super::source::Care;
use super::{Restorer, is_of_request, left_out, offsets, own_cluster, parse_cluster};
use crate::backup::{self, HoldFile, Report};

/// The topic that a request creates.
struct Target<'a> {
    request: &'a pb::RestoreTopicRequest,
    table: MetadataTable,
    name: &'a str,
    id: TopicId,
}

impl Target<'_> {
    /// Keeps from an owner why the backup is partial, because that can name another team's topic.
    fn hide_reason(&self, source: &Salvage, text: &mut String) {
        if !self.request.owner.is_empty() {
            hide_reason(&source.loaded.manifest.summary.partial, text);
        }
    }

    fn old(&self, source: &Salvage) -> Result<Arc<Topic>, Error> {
        let name = &self.request.topic;
        let owner = source.loaded.table.space_of_topic(name).map_or("", |space| space.owner.as_str());
        if !self.request.owner.is_empty() && self.request.owner != owner {
            let text = format!(
                "{} did not own `{name}` when backup {} was made; this is for administrators, so ask one",
                self.request.owner, source.loaded.manifest.summary.id.number
            );
            return Err(Error::new(ErrorCode::PermissionDenied, text));
        }
        named(&source.loaded.table, name).cloned().ok_or_else(|| {
            let text = format!(
                "backup {} has no topic `{name}`; leave the backup's number out to use the newest one that has it, or \
                 see `flowstone backup list --topic {name}`",
                source.loaded.manifest.summary.id.number
            );
            Error::new(ErrorCode::UnknownTopic, text)
        })
    }

    fn scope(&self, old: &Topic) -> (Scope, Care) {
        let pb::RestoreTopicRequest { with_groups, read, skip_lost, without_erasures, .. } = *self.request;
        (Scope { topic: Some(old.id), groups: with_groups }, Care { read, skip_lost, without_erasures })
    }
}

impl Restorer {
    /// Creates a topic with the records and settings that it has in a backup. The request's id becomes the topic's id,
    /// so the request may be repeated.
    ///
    /// # Errors
    /// Why the topic cannot be restored. Nothing has changed then, unless the error is retriable or says so.
    pub async fn topic(&self, request: &pb::RestoreTopicRequest, progress: &Report) -> Result<pb::Restore, Error> {
        let name = if request.new_name.is_empty() { &request.topic } else { &request.new_name };
        for name in [&request.topic, name] {
            TopicName::new(name.as_str()).map_err(|why| Error::new(ErrorCode::InvalidTopicName, why.to_string()))?;
        }
        let id = TopicId::from_slice(&request.request_id).unwrap_or_else(|| TopicId::new(self.env.random()));
        let target = Target { request, table: self.controller.table(), name, id: self.controller.topic_id(name, id) };
        let repeated = target.table.topic(target.id).and_then(|topic| topic.origins.first()).map(|it| it.backup);
        let (source, summary) = match repeated {
            Some(backup) => self.describe_again(&target, backup, progress).await?,
            None => self.create(&target, progress).await?,
        };
        if !request.validate_only {
            let old = target.old(&source)?.id;
            self.remember_mirrors(&source.loaded.table, Some(old)).await?;
        }
        if request.with_groups && !request.validate_only {
            let ids = (target.old(&source)?.id, target.id);
            self.restore_offsets(&source.loaded, Some(ids)).await.map_err(|mut error| {
                error.message =
                    format!("topic `{name}` is restored, but not all its groups' offsets: {}", error.message);
                error
            })?;
        }
        Ok(summary)
    }

    async fn create(&self, target: &Target<'_>, progress: &Report) -> Result<(Salvage, pb::Restore), Error> {
        let Target { request, table, name, .. } = target;
        let me = own_cluster(table)?;
        let cluster = parse_cluster(&request.cluster_id, me)?;
        let which = Which { cluster, number: request.backup, at_ms: request.at_ms, skip_lost: request.skip_lost };
        let Choice { number, skipped, namesakes } = self.choose_for_topic(which, &request.topic, progress).await?;
        let mut source = self.load(cluster, number, progress).await?;
        let old = target.old(&source)?;
        check_keeps_denials(table, &old.name, name)?;
        if !request.skip_lost && source.loaded.table.is_archived(&old) {
            self.check_has_schemas_of(&source.loaded, &old.name).await?;
        }
        source.omissions.warnings = [self.doubts(&source.loaded, Some(old.id)).await, skipped].concat();
        let id = HoldId { backup: source.loaded.manifest.summary.id, random: self.hold_random(&request.request_id) };
        let beyond_limits = request.beyond_limits;
        let held = |command| RestoreCommand::Topic(Box::new(RestoreTopic { hold: Some(id), beyond_limits, ..command }));
        // Before the objects are checked, which may take hours.
        plan::rehearse(table.clone(), vec![MetadataCommand::Restore(held(self.plan(target, &source, &old).0))])?;
        let (scope, care) = target.scope(&old);
        self.examine(&mut source, (scope, care), request.validate_only, progress).await?;
        self.check_is_complete(which, &source.loaded, Some(old.id)).await.map_err(|mut error| {
            target.hide_reason(&source, &mut error.message);
            error
        })?;
        // Under another name it is another topic, in which nobody has a position.
        if *name == old.name {
            source.omissions.later_ends = self.later_ends(&source.loaded, Some(old.id)).await?;
        }
        let (command, mut summary) = self.plan(target, &source, &old);
        summary.warnings.extend(namesakes);
        if request.validate_only {
            return Ok((source, summary));
        }
        let hold = HoldFile::new(&source.loaded, id.random, me, Some(&old), self.env.now());
        let hold = HoldFile { topic: (*name).to_owned(), omissions: source.omissions.clone(), ..hold };
        self.hold(&source, scope, &hold, progress).await?;
        self.submit_held(held(command), &hold).await?;
        tracing::info!(topic = %name, %cluster, backup = hold.id.backup.number, "restored a topic from a backup");
        Ok((source, pb::Restore { hold: hold.name(), ..summary }))
    }

    /// Describes the restore from `backup` that an earlier attempt of the request has made.
    async fn describe_again(
        &self,
        target: &Target<'_>,
        backup: BackupId,
        progress: &Report,
    ) -> Result<(Salvage, pb::Restore), Error> {
        let is_own = |id: &HoldId| id.backup == backup && is_of_request(id.random, &target.request.request_id);
        let id = target.table.archive().holds().map(|hold| hold.id).find(is_own);
        let hold = match id {
            Some(id) => backup::read_hold(&*self.store, id).await?,
            None => None,
        };
        let mut source = match &hold {
            Some(hold) => self.load_from(hold).await?,
            None => self.load(backup.cluster, backup.number, progress).await?,
        };
        let old = target.old(&source)?;
        if hold.is_none() && target.request.skip_lost {
            self.examine(&mut source, target.scope(&old), true, progress).await?;
        }
        let (_, summary) = self.plan(target, &source, &old);
        Ok((source, pb::Restore { hold: hold.as_ref().map(HoldFile::name).unwrap_or_default(), ..summary }))
    }

    fn plan(&self, target: &Target<'_>, source: &Salvage, old: &Topic) -> (RestoreTopic, pb::Restore) {
        let (table, loaded) = (&target.table, &source.loaded);
        let mut plan = Plan::new(table, table.config().topic_defaults(), (loaded, &source.omissions), self.env.now());
        let command = plan.topic(old, target.name, target.id, self.env.random() as u64);
        let groups = offsets::restored_groups(loaded, Some(old.id)) as u32;
        let mut summary = pb::Restore {
            groups: if target.request.with_groups { groups } else { 0 },
            groups_in_backup: groups,
            offsets: offsets::shown(loaded, old.id),
            ..plan.summary()
        };
        summary.warnings.iter_mut().for_each(|warning| target.hide_reason(source, warning));
        let owner = (!target.request.owner.is_empty()).then(|| std::slice::from_ref(&target.request.owner));
        if let Some(owner) = owner {
            summary.offsets.retain(|it| table.access().owns_resource(owner, Resource::Group(&it.group)));
        }
        summary.warnings.extend(left_out::of_topic(table, loaded, old, target.name, owner));
        summary.warnings.extend(table.deleted_topics().get(old.id).map(|deleted| {
            format!(
                "the cluster still keeps the deleted topic, which also has the records from after the backup; \
                 `flowstone topic undelete {} --id {}` brings it back, with `--as NAME` if its name is taken",
                deleted.topic.name, old.id
            )
        }));
        (command, summary)
    }
}

fn hide_reason(reason: &str, text: &mut String) {
    if !reason.is_empty() {
        *text = text.replace(reason, "some partitions of the cluster have missed it");
    }
}

#[cfg(test)]
mod tests {
    use super::hide_reason;

    #[test]
    fn hidden_reason_names_no_topic() {
        let mut text = "partial: the partition pay/0 missed it".to_owned();
        hide_reason("", &mut text);
        hide_reason("the partition pay/0 missed it", &mut text);
        assert_eq!(text, "partial: some partitions of the cluster have missed it");
    }
}
