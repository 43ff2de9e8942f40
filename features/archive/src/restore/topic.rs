//! Restores one topic into a living cluster.

use flowstone_coordination::metadata::commands::{MetadataCommand, RestoreCommand};
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId, TopicName, pb};

use super::plan::{self, Plan};
use super::{Restorer, is_of_request, own_cluster, parse_cluster, source, step};
use crate::backup::{self, HoldFile, Loaded, Report};

impl Restorer {
    /// Creates a topic with the records and settings that it has in a backup. The request's id becomes the topic's id,
    /// so the request may be repeated.
    ///
    /// # Errors
    /// Why the topic cannot be restored. Nothing has changed then, unless the error is retriable.
    pub async fn topic(&self, request: &pb::RestoreTopicRequest, progress: &Report) -> Result<pb::Restore, Error> {
        let name = if request.new_name.is_empty() { &request.topic } else { &request.new_name };
        for name in [&request.topic, name] {
            TopicName::new(name.as_str()).map_err(|why| Error::new(ErrorCode::InvalidTopicName, why.to_string()))?;
        }
        let table = self.controller.table();
        let me = own_cluster(&table)?;
        let cluster = parse_cluster(&request.cluster_id, me)?;
        let id = TopicId::from_slice(&request.request_id).unwrap_or_else(|| TopicId::new(self.env.random()));
        let id = self.controller.topic_id(name, id);
        let repeated = table.topic(id).and_then(|topic| topic.origins.first()).map(|origin| origin.backup);
        let loaded = match repeated.map_or(request.backup, |backup| backup.number) {
            0 => self.newest_with(cluster, &request.topic, progress).await?,
            number => self.load(cluster, number, progress).await?,
        };
        let old = named(&loaded, &request.topic).ok_or_else(|| {
            let text = format!(
                "backup {} has no topic `{}`; leave the backup's number out to use the newest one that has it",
                loaded.manifest.summary.id.number, request.topic
            );
            Error::new(ErrorCode::UnknownTopic, text)
        })?;

        let mut plan = Plan::new(&table, table.config().topic_defaults(), &loaded, self.env.now());
        let mut command = plan.topic(old, name, id, self.env.random() as u64);
        let summary = plan.summary();
        let mut holds = table.archive().holds().map(|hold| hold.id.random);
        let earlier = holds.find(|random| repeated.is_some() && is_of_request(*random, &request.request_id));
        let random = earlier.unwrap_or_else(|| self.hold_random(&request.request_id));
        let hold = HoldFile { topic: name.clone(), ..HoldFile::new(&loaded, random, me, Some(old), self.env.now()) };
        if repeated.is_some() {
            return Ok(pb::Restore { hold: earlier.map(|_| hold.name()).unwrap_or_default(), ..summary });
        }
        command.hold = Some(hold.id);
        let command = RestoreCommand::Topic(Box::new(command));
        plan::rehearse(table.clone(), vec![MetadataCommand::Restore(command.clone())])?;
        if request.validate_only {
            source::check(&*self.store, &*self.env, (&loaded, Some(old.id)), progress).await?;
            return Ok(summary);
        }
        source::hold_and_check(&*self.store, &*self.env, (&loaded, Some(old.id)), &hold, progress).await?;
        self.submit_held(command, &hold).await?;
        tracing::info!(topic = %name, %cluster, backup = hold.id.backup.number, "restored a topic from a backup");
        Ok(pb::Restore { hold: hold.name(), ..summary })
    }

    async fn newest_with(&self, cluster: ClusterId, name: &str, progress: &Report) -> Result<Loaded, Error> {
        let backups = backup::list(&*self.store, cluster).await?;
        for (done, summary) in backups.iter().enumerate() {
            progress(step("looking for the topic in the backups", done, backups.len()));
            let loaded = self.load(cluster, summary.id.number, &|_| {}).await?;
            if named(&loaded, name).is_some() {
                return Ok(loaded);
            }
        }
        let text = format!(
            "none of the {} backups of cluster {cluster} has a topic `{name}`; check the name, or take it from another \
             cluster with `--cluster`: `flowstone cluster restore` lists the archive's clusters",
            backups.len()
        );
        Err(Error::new(ErrorCode::UnknownTopic, text))
    }
}

fn named<'a>(loaded: &'a Loaded, name: &str) -> Option<&'a Topic> {
    loaded.table.topic_named(name).map(|topic| &**topic).filter(|topic| !topic.internal)
}
