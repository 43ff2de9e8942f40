//! Looks through all backups of a cluster: which have a topic, which one a restore takes, and which would expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_coordination::metadata::upgrade::supported_level;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp, TopicId, pb};
use futures::future::join_all;

use super::{Restorer, own_cluster, step};
use crate::Store;
use crate::backup::reading::{read_manifest, read_metadata};
use crate::backup::{self, Loaded, Manifest, Report, Summary, Timing, expiry};

/// Number of backups that are read at once.
const READS_AT_ONCE: usize = 8;
/// Number of earlier topics of the same name that a restore names.
const NAMESAKES_MAX: usize = 3;

/// Brokers that support this feature level capture the progress of queues before a backup's cuts.
// STORED(0.3.0): Its backups captured the progress with the cuts.
const PROGRESS_BEFORE_CUTS_LEVEL: i32 = 5;

/// Returns whether all brokers that took part in the backup with the metadata `table` captured the progress first.
fn has_progress_before_cuts(table: &MetadataTable) -> bool {
    let mut running = table.brokers().filter(|broker| !broker.fenced);
    running.all(|broker| supported_level(table, broker) >= PROGRESS_BEFORE_CUTS_LEVEL)
}

/// The backup that a restore takes.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// 0 for the newest.
    pub(super) number: u64,
    /// Warnings of the newer backups that cannot be read, or may have lost their manifests.
    pub(super) skipped: Vec<String>,
    /// Warnings of earlier topics with the same name.
    pub(super) namesakes: Vec<String>,
}

/// How a request chooses its backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Which {
    pub(super) cluster: ClusterId,
    pub(super) number: u64,
    pub(super) at_ms: Option<i64>,
    pub(super) skip_lost: bool,
}

/// Returns the user's topic with this name.
pub(super) fn named<'a>(table: &'a MetadataTable, name: &str) -> Option<&'a Arc<Topic>> {
    table.topic_named(name).filter(|topic| !topic.internal)
}

async fn read(store: &dyn Store, id: BackupId) -> Result<(Manifest, MetadataTable), Error> {
    Ok((read_manifest(store, id).await?, read_metadata(store, id).await?))
}

fn unreadable(number: u64, error: &Error) -> String {
    format!("backup {number} cannot be read: {}", error.message)
}

impl Restorer {
    /// Keeps only the backups of `list` that have the topic `name`, and describes that topic in each. With an `owner`,
    /// it keeps only those in which that principal has owned the topic.
    ///
    /// # Errors
    /// Only if the store fails. Backups that cannot be read are added to the list's `unreadable`.
    pub async fn keep_with_topic(
        &self,
        list: &mut pb::ListBackupsResponse,
        (cluster, name, owner): (ClusterId, &str, &str),
        progress: &Report,
    ) -> Result<(), Error> {
        let describe = |manifest: &Manifest, table: &MetadataTable| {
            if !owner.is_empty() && table.space_of_topic(name).is_none_or(|space| space.owner != owner) {
                return None;
            }
            let topic = named(table, name)?;
            let sizes = manifest.parts.iter().flat_map(|part| &part.partitions).filter(|(tp, _)| tp.topic == topic.id);
            Some(pb::BackedUpTopic {
                topic_id: topic.id.to_bytes().to_vec().into(),
                partitions: topic.partitions.len() as i32,
                archived: table.is_archived(topic),
                bytes: sizes.map(|(_, bytes)| *bytes).sum(),
                deleted: false,
            })
        };
        let backups = backup::list(&*self.store, cluster).await?;
        let scanned = self.scan(&backups, &describe, progress).await?;
        // Of another cluster, only the newest backup says which topics exist.
        let table = self.controller.table();
        let newest = scanned.iter().find_map(|(_, read)| read.as_ref().ok()).and_then(Option::as_ref);
        let newest = newest.and_then(|topic| TopicId::from_slice(&topic.topic_id));
        // An undeleted topic may have another name by now.
        let exists = |id: TopicId| match table.cluster_id() == Some(cluster) {
            true => table.topic(id).is_some(),
            false => newest == Some(id),
        };
        let mut topics = BTreeMap::new();
        for (number, read) in scanned {
            match read {
                Ok(topic) => topics.extend(topic.map(|topic| (number, topic))),
                Err(error) => list.unreadable.push(unreadable(number, &error)),
            }
        }
        list.backups.retain_mut(|backup| {
            backup.topic = topics.remove(&backup.number);
            backup
                .topic
                .as_mut()
                .map(|it| it.deleted = !TopicId::from_slice(&it.topic_id).is_some_and(exists))
                .is_some()
        });
        list.topic = name.to_owned();
        Ok(())
    }

    /// Returns what this cluster would lose at its next backup, if `backup.retention` were `retention`.
    ///
    /// # Errors
    /// Only if the store fails.
    pub async fn expiry(&self, retention: Duration, progress: &Report) -> Result<pb::BackupExpiry, Error> {
        let (table, now, period) = (self.controller.table(), self.env.now(), Timing::default().recent);
        let backups = backup::list(&*self.store, own_cluster(&table)?).await?;
        let before = expiry::kept_at(now, &backups, table.config().backup_retention(), period);
        let after = expiry::kept_at(now, &backups, retention, period);
        let staying: BTreeSet<u64> = after.iter().map(|it| it.id.number).collect();
        let mut expiry = pb::BackupExpiry {
            backups: before.iter().map(|it| it.id.number).filter(|number| !staying.contains(number)).collect(),
            ..Default::default()
        };
        let adopted: Vec<ClusterId> = table.archive().adopted().map(|(cluster, _)| cluster).collect();
        for cluster in adopted {
            let (old, times) = (backup::list(&*self.store, cluster).await?, table.config().backup_retention());
            let expiring = now.before(times)..now.before(retention);
            expiry.adopted_backups += old.iter().filter(|it| expiring.contains(&it.at)).count() as u32;
        }
        if expiry.backups.is_empty() {
            return Ok(expiry);
        }
        let deleted = |_: &Manifest, old: &MetadataTable| {
            let deleted = old.topics().filter(|topic| !topic.internal && table.topic(topic.id).is_none());
            deleted.map(|topic| (topic.name.clone(), topic.id)).collect::<Vec<_>>()
        };
        let (mut lost, mut kept) = (BTreeSet::new(), BTreeSet::new());
        for (number, read) in self.scan(&before, &deleted, progress).await? {
            // No topic can be restored from a backup that cannot be read.
            let topics = if staying.contains(&number) { &mut kept } else { &mut lost };
            topics.extend(read.unwrap_or_default());
        }
        expiry.deleted_topics = lost.difference(&kept).map(|(name, _)| name.clone()).collect();
        expiry.deleted_topics.dedup();
        Ok(expiry)
    }

    /// Chooses the backup for the restore of a cluster.
    pub(super) async fn choose_for_cluster(&self, which: Which) -> Result<Choice, Error> {
        let mut skipped = Vec::from_iter(self.unfinished(which).await?);
        if which.at_ms.is_none() && (which.number != 0 || !which.skip_lost) {
            return Ok(Choice { number: which.number, skipped, ..Choice::default() });
        }
        let backups = self.candidates(which).await?;
        for summary in &backups {
            let number = summary.id.number;
            match read(&*self.store, summary.id).await {
                Err(error) if which.skip_lost && error.code == ErrorCode::CorruptLog => {
                    skipped.push(unreadable(number, &error));
                }
                _ => return Ok(Choice { number, skipped, ..Choice::default() }),
            }
        }
        // Loading it says what is wrong.
        Ok(Choice { number: backups.first().map_or(0, |newest| newest.id.number), ..Choice::default() })
    }

    /// Chooses the backup for the restore of the topic `name`.
    pub(super) async fn choose_for_topic(&self, which: Which, name: &str, progress: &Report) -> Result<Choice, Error> {
        if which.number != 0 && which.at_ms.is_none() {
            return Ok(Choice { number: which.number, ..Choice::default() });
        }
        let backups = self.candidates(which).await?;
        let id_in = |_: &Manifest, table: &MetadataTable| named(table, name).map(|topic| topic.id);
        let unfinished = self.unfinished(which).await?;
        match choose(self.scan(&backups, &id_in, progress).await?, which, name) {
            Ok(choice) => Ok(Choice { skipped: unfinished.into_iter().chain(choice.skipped).collect(), ..choice }),
            Err(mut error) => {
                error.message.extend(unfinished.map(|warning| format!(". Also, {warning}")));
                Err(error)
            }
        }
    }

    /// Returns the warnings of a backup that may lack effects, for a restore of `topic` or of the cluster.
    pub(super) async fn doubts(&self, loaded: &Loaded, topic: Option<TopicId>) -> Vec<String> {
        let (chosen, table) = (&loaded.manifest.summary, &loaded.table);
        let (number, mut warnings) = (chosen.id.number, Vec::new());
        let is_restored = |it: &Arc<Topic>| topic.is_none_or(|id| id == it.id);
        if table.queue_table().all().any(|queue| queue.topics_in(table).any(is_restored))
            && !has_progress_before_cuts(table)
        {
            warnings.push(format!(
                "brokers of an older release took part in backup {number}, so the jobs that were finished while it was \
                 taken may lack their dead letters and results; `flowstone queue seek` delivers them again"
            ));
        }
        if !chosen.is_complete() {
            warnings.push(self.instead_of_partial(chosen, topic).await);
        }
        warnings
    }

    /// Refuses a partial backup that the request has not asked for. Taking the complete one before it would lose its
    /// newer records, so only the operator can choose.
    pub(super) async fn check_is_complete(
        &self,
        which: Which,
        loaded: &Loaded,
        topic: Option<TopicId>,
    ) -> Result<(), Error> {
        let chosen = &loaded.manifest.summary;
        if chosen.is_complete() || which.number != 0 || which.skip_lost {
            return Ok(());
        }
        let (number, instead) = (chosen.id.number, self.instead_of_partial(chosen, topic).await);
        let text = format!(
            "backup {number} is partial, so transactions may be torn: {}. Nothing was changed; `--backup {number}` \
             restores it all the same, and {instead}",
            chosen.partial
        );
        Err(Error::new(ErrorCode::InvalidRequest, text))
    }

    /// Says which complete backup came before the partial backup `chosen`.
    async fn instead_of_partial(&self, chosen: &Summary, topic: Option<TopicId>) -> String {
        let number = chosen.id.number;
        match self.complete_before(chosen.id, topic).await {
            Ok(Some(older)) => {
                let millis = chosen.at.get().saturating_sub(older.at.get()).max(1).unsigned_abs();
                let (older, age) = (older.id.number, show_duration(Duration::from_secs(millis.div_ceil(1_000))));
                format!("backup {older} is complete, and {age} older: a restore takes it with `--backup {older}`")
            }
            Ok(None) if topic.is_some() => format!("no complete backup before backup {number} has the topic"),
            Ok(None) => format!("no backup before backup {number} is complete"),
            Err(error) => format!("older backups could not be checked: {}; see `flowstone backup list`", error.message),
        }
    }

    /// Returns the newest complete backup before `id` that can be read, if it has `topic`.
    async fn complete_before(&self, id: BackupId, topic: Option<TopicId>) -> Result<Option<Summary>, Error> {
        let mut older = backup::list(&*self.store, id.cluster).await?;
        older.retain(|it| it.id.number < id.number && it.is_complete());
        for summary in older {
            match read(&*self.store, summary.id).await {
                Ok((_, table)) => return Ok(topic.is_none_or(|id| table.topic(id).is_some()).then_some(summary)),
                Err(error) if error.is_retriable() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Returns a warning if the request names no backup, and a folder without a manifest may be the newest one.
    async fn unfinished(&self, which: Which) -> Result<Option<String>, Error> {
        if which.number == 0 { backup::unfinished(&*self.store, which.cluster).await } else { Ok(None) }
    }

    /// Returns the backups up to the request's time, newest first.
    async fn candidates(&self, which: Which) -> Result<Vec<Summary>, Error> {
        if which.number != 0 {
            let text = "a restore takes the number of a backup or a time, not both";
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        let (cluster, mut backups) = (which.cluster, backup::list(&*self.store, which.cluster).await?);
        if let Some(at_ms) = which.at_ms {
            backups.retain(|summary| summary.at <= Timestamp::new(at_ms));
            if backups.is_empty() {
                let text = format!(
                    "cluster {cluster} has no backup from that time or before; see `flowstone backup list --cluster \
                     {cluster}`"
                );
                return Err(Error::new(ErrorCode::UnknownBackup, text));
            }
        }
        Ok(backups)
    }

    /// Returns the number of each of `backups`, with what `pick` finds in it or why it cannot be read.
    async fn scan<T>(
        &self,
        backups: &[Summary],
        pick: &(dyn Fn(&Manifest, &MetadataTable) -> T + Sync),
        progress: &Report,
    ) -> Result<Vec<(u64, Result<T, Error>)>, Error> {
        let mut found = Vec::new();
        for some in backups.chunks(READS_AT_ONCE) {
            progress(step("looking through the backups", found.len(), backups.len()));
            let reads: Vec<_> = some.iter().map(|summary| read(&*self.store, summary.id)).collect();
            for (read, summary) in join_all(reads).await.into_iter().zip(some) {
                match read {
                    Err(error) if error.is_retriable() => return Err(error),
                    read => found.push((summary.id.number, read.map(|(manifest, table)| pick(&manifest, &table)))),
                }
            }
        }
        Ok(found)
    }
}

/// Chooses the newest backup with the topic `name`. `found` has that topic's id in each backup, newest first.
fn choose(found: Vec<(u64, Result<Option<TopicId>, Error>)>, which: Which, name: &str) -> Result<Choice, Error> {
    let (mut topics, mut newer) = (Vec::<(u64, TopicId)>::new(), Vec::new());
    for (number, read) in &found {
        match read {
            Ok(Some(id)) if topics.iter().all(|(_, known)| known != id) => topics.push((*number, *id)),
            Err(error) if topics.is_empty() => newer.push((unreadable(*number, error), error.code)),
            _ => {}
        }
    }
    let Some((number, _)) = topics.first().copied() else {
        if let Some((text, code)) = newer.first() {
            return Err(Error::new(*code, format!("{text}. No backup that can be read has a topic `{name}`")));
        }
        let until = if which.at_ms.is_some() { " up to that time" } else { "" };
        let text = format!(
            "none of the {} backups of cluster {}{until} has a topic `{name}`; check the name, or take it from another \
             cluster with `--cluster`: `flowstone cluster restore` lists the archive's clusters",
            found.len(),
            which.cluster
        );
        return Err(Error::new(ErrorCode::UnknownTopic, text));
    };
    if let Some((text, code)) = newer.iter().find(|(_, code)| !which.skip_lost || *code != ErrorCode::CorruptLog) {
        let remedy = format!("an older backup has the topic: a restore takes it with `--backup {number}`");
        let also = if *code == ErrorCode::CorruptLog { ", or with `--skip-lost`" } else { "" };
        let all = match newer.len() {
            1 => String::new(),
            count => format!(". {count} newer backups cannot be read, and may have more; see `flowstone backup list`"),
        };
        return Err(Error::new(*code, format!("{text}. Nothing was changed, and {remedy}{also}{all}")));
    }
    let namesakes = topics.iter().skip(1).take(NAMESAKES_MAX).map(|(last, _)| {
        format!(
            "the name `{name}` was used before: backup {last} is the last one with an earlier, deleted topic. \
             `--backup {last}` restores that one, and `flowstone backup list --topic {name}` shows all"
        )
    });
    Ok(Choice { number, skipped: newer.into_iter().map(|(text, _)| text).collect(), namesakes: namesakes.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::metadata;

    #[test]
    fn newest_backup_with_the_topic_is_chosen_and_earlier_topics_are_named() {
        // Backups 9, 8 and so on. A digit is a topic's id, `-` no topic, `!` a damaged backup, `?` a newer release's.
        let chosen = |backups: &str, skip_lost| {
            let found = backups.bytes().zip((1..=9).rev()).map(|(has, number)| match has {
                b'-' => (number, Ok(None)),
                b'!' => (number, Err(Error::new(ErrorCode::CorruptLog, "damaged"))),
                b'?' => (number, Err(Error::new(ErrorCode::Unsupported, "newer"))),
                id => (number, Ok(Some(TopicId::new(id.into())))),
            });
            let which = Which { cluster: ClusterId::new(1), number: 0, at_ms: None, skip_lost };
            choose(found.collect(), which, "orders")
        };
        let Choice { number, skipped, namesakes } = chosen("-22!-11", false).unwrap();
        assert!(number == 8 && skipped.is_empty() && namesakes.len() == 1 && namesakes[0].contains("`--backup 4`"));
        assert!(chosen("!-1", false).unwrap_err().message.contains("`--backup 7`, or with `--skip-lost`"));
        assert!(chosen("!!1", false).unwrap_err().message.contains("2 newer backups cannot be read"));
        assert_eq!(chosen("!-1", true).unwrap().skipped, ["backup 9 cannot be read: damaged"]);
        let codes = ["?1", "-!", "--"].map(|backups| chosen(backups, true).unwrap_err().code);
        assert_eq!(codes, [ErrorCode::Unsupported, ErrorCode::CorruptLog, ErrorCode::UnknownTopic]);
    }

    #[test]
    fn only_topics_of_users_are_found_by_name() {
        let table = metadata();
        let found = table.topics().filter_map(|topic| Some(named(&table, &topic.name)?.name.as_str()));
        assert_eq!(Vec::from_iter(found), ["orders"]);
        assert!(table.topics().any(|topic| topic.internal));
    }
}
