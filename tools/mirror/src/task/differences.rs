//! Carries out a copier's request to compare the two clusters after their histories have parted. It changes nothing.

mod consumers;
pub(super) mod schemas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Client, ConfigSource};
use flowstone_coordination::config::topic::topic_key;
use flowstone_protocol::Offset;

use super::destination_calls::DestinationCalls;
use crate::access::AccessCopier;
use crate::differences::{Differences, Question};
use crate::file::MirrorFile;
use crate::follow::topic_settings::MIN_INSYNC;
use crate::source::{Bound, Cluster, Source};

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub(super) struct Comparer {
    file: MirrorFile,
    source: Source,
    destination: Arc<DestinationCalls>,
    timeout: Duration,
    access: AccessCopier,
}

impl Comparer {
    pub(super) fn new(file: &MirrorFile, destination: Arc<DestinationCalls>, timeout: Duration) -> Self {
        let access = AccessCopier::new(file, timeout);
        Self { file: file.clone(), source: Source::new(file.from.clone()), destination, timeout, access }
    }

    pub(super) async fn compare(&mut self, question: &Question) -> Differences {
        let found = self.attempt(question).await;
        if found.unknown.is_empty() {
            return found;
        }
        // The connections may be from before the source went back, and their failure must not make a verdict.
        *self = Self::new(&self.file, self.destination.clone(), self.timeout);
        self.attempt(question).await
    }

    async fn attempt(&mut self, question: &Question) -> Differences {
        let mut found = Differences { ends: self.ends(&question.cluster).await, ..Differences::default() };
        let destination = self.destination.clone();
        let standby = match destination.client().await {
            Ok(client) => client,
            Err(error) => return Differences { unknown: vec![format!("the standby: {error}")], ..found },
        };

        if question.is_metadata_older {
            self.compare_access(question, &mut found).await;
            if let Err(why) = compare_settings(standby, question, &mut found).await {
                found.unknown.push(format!("the topics' settings: {why}"));
            }
        }
        if let Err(why) = self.compare_schemas(standby, &question.cluster, &mut found).await {
            found.unknown.push(format!("the schemas: {why}"));
        }
        if let Err(why) = self.compare_consumers(standby, question, &mut found).await {
            found.unknown.push(format!("the groups and queues: {why}"));
        }
        found
    }

    async fn ends(&self, cluster: &Cluster) -> BTreeMap<(String, usize), Offset> {
        let partitions: Vec<_> = cluster.topics.iter().flat_map(|topic| &topic.partitions).collect();
        let ends = self.source.offsets(&partitions, Bound::End).await;
        let read = partitions.into_iter().zip(ends).filter_map(|(partition, end)| {
            Some(((partition.topic.to_string(), usize::try_from(partition.index.get()).ok()?), end.ok()?))
        });
        read.collect()
    }

    async fn compare_access(&mut self, question: &Question, found: &mut Differences) {
        if self.file.access.is_empty() {
            return;
        }
        let pass = self.access.preview(&question.copied_from).await;
        if pass.has_ended {
            return;
        }
        found.unknown.extend(pass.failures.iter().map(|why| format!("users, ACLs and quotas: {why}")));
        pass.changes.iter().for_each(|change| add_access(change, found));
        if pass.changes_left > 0 {
            found.returning.push(format!("{} more differences in users, ACLs and quotas", pass.changes_left));
        }
    }
}

/// Sorts a change that the destination would make to its users, ACLs, quotas or spaces.
fn add_access(change: &str, found: &mut Differences) {
    if let Some(acl) = change.strip_prefix("add ACL: ") {
        found.returning.push(format!("the ACL {acl}"));
    } else if let Some(acl) = change.strip_prefix("remove ACL: ") {
        found.only_standby.push(format!("the ACL {acl}"));
    } else if let Some(user) = change.strip_suffix(": delete") {
        found.only_standby.push(user.to_owned());
    } else if let Some((user, _)) = change.split_once(": create") {
        found.returning.push(user.to_owned());
    } else if !change.starts_with("adopt ACL: ")
        && ![": adopt", ": change into a copy"].iter().any(|end| change.ends_with(end))
    {
        let (whose, what) = change.split_once(": ").unwrap_or(("a user", change));
        found.returning.push(format!("another state of {whose}, for which the copier would {what}"));
    }
}

async fn compare_settings(standby: &Client, question: &Question, found: &mut Differences) -> Result<(), Failure> {
    for topic in &question.topics {
        let configs = standby.admin().describe_topic(&topic.name).await?.configs;
        // The copier lowers that setting to what the standby's replicas allow.
        for (key, wanted) in topic.settings.iter().filter(|(key, _)| key != MIN_INSYNC) {
            let own = configs.iter().find(|config| config.key == *key && config.source == ConfigSource::Topic);
            let usual = topic_key(key).map(|key| key.default);
            let here = own.map(|config| config.value.as_str()).or(usual);
            let there = wanted.as_deref().or(usual);
            if here != there {
                let line =
                    |value: Option<&str>| format!("`{key}={}` in topic {}", value.unwrap_or_default(), topic.name);
                found.only_standby.push(line(here));
                found.returning.push(line(there));
            }
        }
    }
    Ok(())
}
