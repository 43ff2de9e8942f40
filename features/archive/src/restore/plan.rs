//! Decides which settings and topics a restore creates, and what differs from the old cluster. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::config::archive::ENABLE;
use flowstone_coordination::config::clock;
use flowstone_coordination::config::cluster::{ClusterConfig, NAME, REPLICATION_FACTOR, TOPIC};
use flowstone_coordination::config::given;
use flowstone_coordination::config::guards::COPY_DISABLE;
use flowstone_coordination::config::protection::is_protected;
use flowstone_coordination::config::topic::{TOPIC_KEYS, TopicConfig, TopicOverrides, effective, has_key_index};
use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::limits::Limit;
use flowstone_coordination::metadata::archive::{BackupId, CutSource, ORIGINS_MAX, Origin};
use flowstone_coordination::metadata::commands::{
    CreateTopic, MetadataCommand, RestoreTopic, RestoredWriters, after_loss, automatic_replicas, default_replicas,
};
use flowstone_coordination::metadata::skipped::{continues_at, skips_lost_offsets};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::lost::{LossCause, LostRange, LostRanges};
use flowstone_protocol::{Error, LeaderEpoch, Offset, Timestamp, TopicId, TopicPartition, pb};

use crate::backup::hold::{Gone, Omissions};
use crate::backup::{Loaded, SavedCut};

const RETENTION: &str = "retention.ms";
const MIN_INSYNC: &str = "min.insync.replicas";
/// Number of topics that a warning names.
const NAMED_MAX: usize = 5;

/// The topics of a restore, and what an operator must know about them.
pub(super) struct Plan<'a> {
    /// The cluster that gets the topics.
    table: &'a MetadataTable,
    loaded: &'a Loaded,
    omissions: &'a Omissions,
    /// The settings that the new topics inherit.
    defaults: &'a TopicOverrides,
    brokers: u32,
    /// Number of replicas below which a topic is less safe than the cluster could make it.
    replicas_possible: u32,
    now: Timestamp,
    topics: Vec<pb::RestoredTopic>,
    /// The names of the topics that each warning applies to.
    warnings: BTreeMap<&'static str, Vec<String>>,
}

/// Returns the settings of the cluster `table` after the restore.
///
/// The defaults of topics are exactly the old ones, since a shorter retention would delete restored records. Of the
/// other settings, the new cluster keeps those that the old one had not set. It never takes the old name: a drill
/// would look like the cluster that still runs.
pub(super) fn settings(table: &MetadataTable, old: &MetadataTable) -> ClusterConfig {
    let mut settings = table.config().settings().clone();
    settings.retain(|key, _| !key.starts_with(TOPIC) && !given::is_key(key));
    settings.extend(old.config().settings().clone().into_iter().filter(|(key, _)| key != NAME && !clock::is_key(key)));
    // An old limit may be below its use. It would then refuse the restore, and nobody can change it in the backup.
    for (limit, used) in [(Limit::Topics, old.topic_count()), (Limit::Partitions, old.partition_count())] {
        if old.config().limit(limit).is_some_and(|max| max < used) {
            settings.insert(limit.name().to_owned(), used.to_string());
        }
    }
    let mut limit = |key: &str, max: u32| {
        let value = settings.get(key)?.parse::<u32>().ok()?;
        if value > max {
            settings.insert(key.to_owned(), max.to_string());
            settings.remove(&given::key_of(key));
        }
        Some(value.min(max))
    };
    let replicas = limit(REPLICATION_FACTOR, brokers(table)).unwrap_or_else(|| automatic_replicas(table));
    limit(&format!("{TOPIC}{MIN_INSYNC}"), replicas / 2 + 1);
    ClusterConfig::new(settings)
}

fn brokers(table: &MetadataTable) -> u32 {
    table.brokers().filter(|broker| !broker.draining).count().max(1) as u32
}

/// Returns a retention under which the records of a backup of this age stay for one more `retention`. Returns `None` if no
/// record has expired, or if the backup is so recent that only the oldest tenth can have.
fn raised_retention(retention: Duration, backup_age: Duration, oldest_age: Duration) -> Option<Duration> {
    let is_at_risk = oldest_age > retention && backup_age > retention / 10;
    is_at_risk.then(|| oldest_age.min(retention.saturating_add(backup_age)).saturating_add(retention))
}

/// Returns who may write to the topic `old` once it is restored from `cuts` under the name `name`.
fn writers(old: &Topic, name: &str, cuts: &[Option<&SavedCut>], backup: BackupId, gone: &[&Gone]) -> RestoredWriters {
    let mut mirror = old.mirror.as_deref().cloned();
    if let Some(mirror) = &mut mirror {
        // A backup takes its metadata before its cuts, so the copier's times hold only for cuts of this backup.
        if !gone.is_empty() || !cuts.iter().all(|cut| cut.is_some_and(|cut| cut.backup.number == backup.number)) {
            mirror.progress.forget_times();
        }
        for ((tp, _), cut) in old.entries().zip(cuts) {
            if let Some(cut) = cut.filter(|cut| cut.checkpoint.is_none() && cut.end > Offset::ZERO) {
                // The partition continues at its old end, without its records.
                mirror.progress.partitions.entry(tp.partition).or_default().skipped_offsets =
                    cut.end.get().unsigned_abs();
            }
        }
        // The copier brings again what a partition has lost at its end, but fills no hole.
        for (gone, end) in gone.iter().filter_map(|gone| Some((gone, gone.end?))) {
            let trouble = mirror.progress.partitions.entry(gone.tp.partition).or_default();
            trouble.skipped_offsets += end.get().abs_diff(gone.first.get());
        }
    }
    // No copier looks for a mirror topic under another name.
    RestoredWriters { mirror, is_frozen: old.is_frozen, version: old.writers_version, promotes: name != old.name }
}

/// Returns what each partition of `old` lacks once it is restored: what it had lost before its cut, and what is `gone`.
fn lost(old: &Topic, cuts: &[Option<&SavedCut>], gone: &[&Gone], is_copied: bool, now: Timestamp) -> Vec<LostRanges> {
    let range = |gone: &&Gone| LostRange { end: gone.end, ..LostRange::end_at(gone.first, LossCause::Restore, now) };
    let partitions = old.entries().zip(cuts).map(|((tp, _), cut)| {
        let new: Vec<LostRange> = gone.iter().filter(|gone| gone.tp == tp).map(range).collect();
        after_loss(old.lost(tp.partition).up_to(cut.map_or(Offset::ZERO, |cut| cut.end)), &new, is_copied)
    });
    partitions.collect()
}

/// Applies `commands` to a copy of the metadata, and returns the first refusal.
pub(super) fn rehearse(mut table: MetadataTable, commands: Vec<MetadataCommand>) -> Result<(), Error> {
    for command in commands {
        let (records, reply) = table.decide(command, Timestamp::NONE);
        reply?;
        records.into_iter().try_for_each(|record| table.apply(record, table.applied().next()))?;
    }
    Ok(())
}

impl<'a> Plan<'a> {
    /// Begins a plan for the cluster `table`, whose topics will inherit `defaults`.
    pub(super) fn new(
        table: &'a MetadataTable,
        defaults: &'a TopicOverrides,
        (loaded, omissions): (&'a Loaded, &'a Omissions),
        now: Timestamp,
    ) -> Self {
        let brokers = brokers(table);
        let replicas_possible = default_replicas(table).max(automatic_replicas(table)).min(brokers);
        Self {
            table,
            loaded,
            omissions,
            defaults,
            brokers,
            replicas_possible,
            now,
            topics: Vec::new(),
            warnings: BTreeMap::new(),
        }
    }

    /// Adds the topic `old` of the backup under the name `name`, and returns the command that creates it.
    pub(super) fn topic(&mut self, old: &Topic, name: &str, topic_id: TopicId, seed: u64) -> RestoreTopic {
        let loaded = self.loaded;
        let (backup, was_archived) = (loaded.manifest.summary.id, loaded.table.is_archived(old));
        let cuts: Vec<Option<&SavedCut>> = old.entries().map(|(tp, _)| loaded.cuts.get(&tp)).collect();
        let checkpoints = || cuts.iter().flatten().filter_map(|cut| cut.checkpoint.as_deref());
        let has_records = checkpoints().next().is_some();
        let is_archived = was_archived && cuts.iter().flatten().all(|cut| cut.checkpoint.is_some());
        let replicas = old.replicas().min(self.brokers);
        let mut overrides = self.overrides(old, replicas, has_records);
        let times = checkpoints().flat_map(|cut| cut.catalog.objects()).map(|object| object.max_timestamp);
        self.keep_records(name, &mut overrides, times.filter(|at| *at != Timestamp::NONE).min());
        let gone: Vec<&Gone> = self.omissions.offsets.iter().filter(|gone| gone.tp.topic == old.id).collect();
        let writers = writers(old, name, &cuts, backup, &gone);
        let mut lost = lost(old, &cuts, &gone, old.live_mirror().is_some() && !writers.promotes, self.now);
        if skips_lost_offsets(self.table, old) {
            for ((lost, (tp, _)), cut) in lost.iter_mut().zip(old.entries()).zip(&cuts) {
                *lost = lost.with(self.given_up(tp, *cut));
            }
        }
        let has_open_loss = lost.iter().flat_map(LostRanges::iter).any(|range| !range.is_acknowledged);
        let compacts = effective(&loaded.table.inherited(old), &old.overrides, "cleanup.policy").contains("compact");
        let warnings = [
            (!gone.is_empty(), "records are lost, so transactions may be torn"),
            (!gone.is_empty() && compacts, "keys may be missing or have older values, and deleted keys may be back"),
            (
                has_open_loss && has_key_index(&old.overrides),
                "because of lost records, missing keys may not count as absent until `flowstone topic acknowledge-loss`",
            ),
            (
                replicas < self.replicas_possible,
                "fewer replicas than this cluster could give; add some with `flowstone topic alter TOPIC --replicas N`",
            ),
            (!was_archived, "not archived, and so empty from the old end on"),
            (replicas < old.replicas(), "fewer replicas than before, for lack of brokers"),
            (
                cuts.iter().flatten().any(|cut| cut.backup.number != backup.number),
                "partitions come from an earlier backup",
            ),
            (cuts.iter().any(Option::is_none), "partitions that no backup has begin empty at offset 0"),
            (was_archived && !is_archived, "partitions that were not archived yet are empty from their old end on"),
            (old.live_mirror().is_some() && !writers.promotes, "still read-only, as part of a mirror"),
            (old.live_mirror().is_some() && writers.promotes, "no longer part of a mirror, because of the new name"),
            (old.is_frozen, "still frozen"),
            (is_protected(&old.overrides), "still protected"),
        ];
        for (_, warning) in warnings.into_iter().filter(|(applies, _)| *applies) {
            self.warnings.entry(warning).or_default().push(format!("`{name}`"));
        }
        self.topics.push(pb::RestoredTopic {
            name: name.to_owned(),
            partitions: cuts.len() as i32,
            replication_factor: replicas as i32,
            archived: has_records || was_archived,
            records: checkpoints().map(|it| it.catalog.records_between(it.log_start, it.end_offset_at_applied)).sum(),
            bytes: checkpoints().map(|cut| cut.catalog.bytes()).sum(),
            lost: gone.iter().map(|gone| gone.to_pb()).collect(),
        });

        let ends: Vec<Offset> = cuts.iter().map(|cut| cut.map_or(Offset::ZERO, |cut| cut.end)).collect();
        let earlier = old.origins.iter().map(|origin| {
            let ends = origin.ends.iter().zip(&ends).map(|(earlier, end)| *earlier.min(end));
            Origin { ends: ends.collect(), ..origin.clone() }
        });
        let origin = Origin { topic: old.id, ends: ends.clone(), is_archived, backup };
        let source = |cut: &SavedCut| CutSource { backup: cut.backup, topic: old.id, after: LeaderEpoch::NONE };
        RestoreTopic {
            create: CreateTopic {
                name: name.to_owned(),
                partitions: cuts.len() as i32,
                replication_factor: replicas as i32,
                configs: overrides.into_iter().collect(),
                topic_id,
                seed,
                validate_only: false,
            },
            // The restore of a cluster must never fail on a rule. That of one topic sets this anew.
            beyond_limits: true,
            control_format: old.control_format,
            origins: std::iter::once(origin).chain(earlier).take(ORIGINS_MAX).collect(),
            cuts: cuts.iter().map(|cut| cut.map(source)).collect(),
            has_records,
            hold: None,
            writers,
            lost,
        }
    }

    /// Returns the holes that a restore from `cut` leaves even if the archive has lost nothing: the records that were not
    /// archived, and the later ones. They are acknowledged, since the operator has chosen the backup.
    fn given_up(&self, tp: TopicPartition, cut: Option<&SavedCut>) -> Vec<LostRange> {
        let end = cut.map_or(Offset::ZERO, |cut| cut.end);
        let unarchived = cut.filter(|cut| cut.checkpoint.is_none()).map(|_| Offset::ZERO..end);
        let later = self.omissions.later_ends.get(&tp).map(|known| end..continues_at(end, *known));
        let holes = unarchived
            .into_iter()
            .chain(later)
            .filter_map(|offsets| LostRange::hole(offsets, LossCause::Restore, self.now));
        holes.map(|hole| LostRange { is_acknowledged: true, ..hole }).collect()
    }

    /// Returns the topic's own settings, and also those that it would now inherit with another value.
    fn overrides(&self, old: &Topic, replicas: u32, has_records: bool) -> TopicOverrides {
        let (inherited, mut overrides) = (self.loaded.table.inherited(old), old.overrides.clone());
        let majority = replicas / 2 + 1;
        for key in TOPIC_KEYS {
            let before = effective(&inherited, &old.overrides, key.name);
            let wanted = match key.name {
                MIN_INSYNC if before.parse().is_ok_and(|count: u32| count > majority) => majority.to_string(),
                ENABLE if has_records => "true".to_owned(),
                COPY_DISABLE if has_records => "false".to_owned(),
                _ => before.to_owned(),
            };
            if wanted != effective(self.defaults, &old.overrides, key.name) {
                let text = given::key_of(key.name);
                match inherited.get(&text).filter(|_| wanted == before) {
                    Some(given) => overrides.insert(text, given.clone()),
                    None => overrides.remove(&text),
                };
                overrides.insert(key.name.to_owned(), wanted);
            }
        }
        overrides
    }

    /// Raises a topic's `retention.ms` if it would delete restored records before anybody can read them. `oldest` is the
    /// time from which retention counts the age of its oldest object.
    fn keep_records(&mut self, name: &str, overrides: &mut TopicOverrides, oldest: Option<Timestamp>) {
        let config = TopicConfig::resolve(self.defaults, overrides).ok().filter(|config| config.deletes);
        let Some((retention, oldest)) = config.and_then(|config| config.retention).zip(oldest) else { return };
        let age = |at: Timestamp| Duration::from_millis(self.now.get().saturating_sub(at.get()).max(0).unsigned_abs());
        let Some(raised) = raised_retention(retention, age(self.loaded.manifest.summary.at), age(oldest)) else {
            return;
        };
        overrides.remove(&given::key_of(RETENTION));
        overrides.insert(RETENTION.to_owned(), raised.as_millis().min(i64::MAX as u128).to_string());
        let warning = "`retention.ms` is raised, since it would delete restored records at once; set it back when they \
                       are read. They stay only for the old time once more: if that was a mistake, restore an earlier backup";
        self.warnings.entry(warning).or_default().push(format!("`{name}` (was {})", show_duration(retention)));
    }

    /// Describes the backup and the topics that were added.
    pub(super) fn summary(self) -> pb::Restore {
        let backup = &self.loaded.manifest.summary;
        let partial = (!backup.is_complete()).then(|| {
            let has_queues = self.loaded.table.queue_table().all().next().is_some();
            let jobs = if has_queues { ", and finished jobs may lack their dead letters and results" } else { "" };
            format!("backup {} is partial, so transactions may be torn{jobs}: {}", backup.id.number, backup.partial)
        });
        let warnings = self.warnings.into_iter().map(|(warning, names)| {
            let more = names.len().saturating_sub(NAMED_MAX);
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            let topics = if names.len() == 1 { "topic" } else { "topics" };
            format!("{topics} {}{more}: {warning}", names[..names.len().min(NAMED_MAX)].join(", "))
        });
        let mut shown = backup.to_pb();
        if shown.partial_reason.is_empty() && !self.omissions.offsets.is_empty() {
            shown.partial_reason = "the archive has lost some of its records".to_owned();
        }
        pb::Restore {
            cluster_id: backup.id.cluster.to_string(),
            backup: Some(shown),
            topics: self.topics,
            warnings: partial.into_iter().chain(self.omissions.warnings.iter().cloned()).chain(warnings).collect(),
            ..pb::Restore::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_raised_only_if_an_old_backup_would_lose_records() {
        // Minutes: the ages of the backup and of its oldest object, and the new retention. The old one is 60.
        let rows =
            [(1, 61, None), (30, 50, None), (30, 80, Some(140)), (1_440, 1_470, Some(1_530)), (30, 9_000, Some(150))];
        let minutes = |count: u64| Duration::from_secs(count * 60);
        for (backup, oldest, wanted) in rows {
            assert_eq!(
                raised_retention(minutes(60), minutes(backup), minutes(oldest)),
                wanted.map(minutes),
                "{backup} {oldest}"
            );
        }
    }
}
