//! Decides from the brokers' answers which file a backup takes each partition from, and whether it is complete.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use super::calls::{Content, Entry};
use super::capture::Answers;
use super::manifest::Part;
use super::save::needs_records;
use super::wire::parse_partition;

/// A partition that a backup should have.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    tp: TopicPartition,
    kind: Kind,
    /// The replicas that the metadata lists. Others belong to a Raft group that a forced recovery has given up.
    replicas: Vec<ReplicaId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Archived,
    /// Archived, and deleted during the backup. The backup is complete without it.
    Deleted,
    /// A backup needs only the end offset.
    Unarchived,
    /// Not archived, but restored, and never led since. Its voters still need the held backup's files, so the hold must
    /// stay until a leader answers.
    Opening,
    Groups,
    Transactions,
    Schemas,
}

/// Returns the partitions of a backup with the metadata `table`. `later` is the metadata after the cuts.
pub(super) fn wanted(table: &MetadataTable, later: &MetadataTable) -> Vec<Wanted> {
    // The first transaction and the first schema create their topics, maybe during the cuts.
    let transactions = later.internal_topic(InternalTopic::Transactions).map(|topic| (topic, Kind::Transactions));
    let schemas = later.internal_topic(InternalTopic::Schemas).map(|topic| (topic, Kind::Schemas));
    let topics = table.topics().filter_map(|topic| match topic.coordinated() {
        Some(InternalTopic::Groups) => Some((topic, Kind::Groups)),
        _ if topic.internal => None,
        _ if !needs_records(table, topic) => Some((topic, Kind::Unarchived)),
        _ if later.topic(topic.id).is_none() => Some((topic, Kind::Deleted)),
        _ => Some((topic, Kind::Archived)),
    });
    let partitions = topics.chain(transactions).chain(schemas).flat_map(|(topic, kind)| {
        topic.entries().map(move |(tp, entry)| {
            let is_opening = kind == Kind::Unarchived && entry.restored().is_some() && entry.leader().is_none();
            let replicas = entry.places().map(|it| it.replica).collect();
            Wanted { tp, kind: if is_opening { Kind::Opening } else { kind }, replicas }
        })
    });
    partitions.collect()
}

/// The content of a backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Composed {
    pub(super) parts: Vec<Part>,
    /// Partitions of which the new files name every object that is in use.
    pub(super) confirmed: BTreeSet<TopicPartition>,
    /// Partitions that a complete backup needs, and that the new files lack.
    pub(super) missing: Vec<TopicPartition>,
    lacks_groups: bool,
    lacks_schemas: bool,
    is_unpaused: bool,
}

/// Takes each partition from the answers for the backup `backup` if possible, and otherwise from the file that the
/// `previous` backup takes it from.
pub(super) fn compose(backup: BackupId, wanted: &[Wanted], answers: &Answers, previous: &[Part]) -> Composed {
    let mut offered: BTreeMap<TopicPartition, Vec<(BrokerId, &Entry)>> = BTreeMap::new();
    let saved = answers.saved.iter().flat_map(|(broker, entries)| entries.iter().map(|entry| (*broker, entry)));
    for (broker, entry) in saved.chain(answers.paused.iter().map(|entry| (BrokerId::default(), entry))) {
        if let Ok(tp) = parse_partition(entry.tp.as_ref()) {
            offered.entry(tp).or_default().push((broker, entry));
        }
    }
    let mut composed = Composed::default();
    let mut files: BTreeMap<(BackupId, BrokerId), BTreeMap<TopicPartition, u64>> = BTreeMap::new();
    for Wanted { tp, kind, replicas } in wanted {
        let listed = offered.get(tp).into_iter().flatten().filter(|(_, it)| replicas.contains(&it.replica.into()));
        let best = listed.max_by_key(|(_, entry)| (entry.content(), entry.term));
        let has = |content| best.is_some_and(|(_, entry)| entry.content() >= content);
        let is_enough =
            has(if matches!(kind, Kind::Unarchived | Kind::Opening) { Content::End } else { Content::Whole });
        match kind {
            Kind::Transactions => {
                composed.is_unpaused |= !is_enough;
                continue;
            }
            Kind::Groups => composed.lacks_groups |= !is_enough,
            Kind::Schemas => composed.lacks_schemas |= !is_enough,
            Kind::Archived | Kind::Opening if !is_enough => composed.missing.push(*tp),
            Kind::Archived | Kind::Deleted | Kind::Unarchived | Kind::Opening => {}
        }
        composed.confirmed.extend(has(Content::Names).then_some(*tp));
        let new = best.map(|(broker, entry)| ((backup, *broker), entry.bytes));
        let old = || previous.iter().find_map(|part| Some(((part.backup, part.broker), *part.partitions.get(tp)?)));
        if let Some((file, bytes)) = if is_enough { new } else { old().or(new) } {
            files.entry(file).or_default().insert(*tp, bytes);
        }
    }
    let parts = files.into_iter().rev().map(|((backup, broker), partitions)| Part { backup, broker, partitions });
    Composed { parts: parts.collect(), ..composed }
}

impl Composed {
    /// Returns why the backup is partial; empty if it is complete.
    pub(super) fn partial(&self, table: &MetadataTable, answers: &Answers) -> String {
        let mut reasons = Vec::new();
        if let Some(tp) = self.missing.first() {
            let topic = table.topic(tp.topic).map_or("", |topic| &topic.name);
            reasons.push(match self.missing.len() {
                1 => format!("the partition {topic}/{} missed it", tp.partition),
                count => format!("{count} partitions missed it, such as {topic}/{}", tp.partition),
            });
        }
        if self.lacks_groups {
            reasons.push("a coordinator of consumer groups missed it".to_owned());
        }
        if self.lacks_schemas {
            reasons.push("a coordinator of schemas missed it, so records may name schemas that it lacks".to_owned());
        }
        if self.is_unpaused {
            reasons.push("a coordinator of transactions did not pause throughout".to_owned());
        }
        // A restore would abort there what is committed in other topics.
        if table.owed_markers().next().any(|(tp, _)| table.topic(tp.topic).is_some()) {
            reasons.push("a topic was just undeleted, and still lacks the ends of transactions".to_owned());
        }
        if let Some((broker, why)) = answers.failures.first_key_value().filter(|_| !reasons.is_empty()) {
            reasons.push(format!("broker {broker}: {why}"));
        }
        reasons.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::super::format_tests::{backup, tp};
    use super::*;

    fn entry(replica: u64, term: u64, content: Content) -> Entry {
        Entry { tp: Some(tp(0).into()), replica, term, content: content.into(), bytes: 0 }
    }

    /// Composes backup 2 of one partition with the replicas 1 and 2, which backup 1 takes from broker 9. Broker 1 gives
    /// the first entry, broker 2 the second.
    fn composed(kind: Kind, entries: &[Entry]) -> Composed {
        let wanted = [Wanted { tp: tp(0), kind, replicas: vec![1.into(), 2.into()] }];
        let saved = (1..).map(BrokerId::new).zip(entries.iter().map(|entry| vec![entry.clone()])).collect();
        let previous = [Part { backup: backup(1), broker: 9.into(), partitions: [(tp(0), 5), (tp(1), 5)].into() }];
        compose(backup(2), &wanted, &Answers { saved, ..Answers::default() }, &previous)
    }

    #[test]
    fn partition_comes_from_its_best_entry_or_else_from_the_previous_backup() {
        use Content::{End, Names, Whole};
        // The backup and broker of the file, whether the partition is missing, and whether a sweep may judge it.
        let rows = [
            (Kind::Archived, vec![entry(1, 3, Whole)], (2, 1), false, true),
            (Kind::Archived, vec![entry(1, 3, Whole), entry(2, 4, Whole)], (2, 2), false, true),
            (Kind::Archived, vec![entry(1, 3, Whole), entry(2, 4, End)], (2, 1), false, true),
            (Kind::Archived, vec![entry(1, 3, Names)], (1, 9), true, true),
            (Kind::Archived, vec![entry(1, 3, End)], (1, 9), true, false),
            (Kind::Archived, vec![entry(7, 3, Whole)], (1, 9), true, false),
            (Kind::Archived, vec![], (1, 9), true, false),
            (Kind::Unarchived, vec![entry(1, 4, End), entry(2, 3, End)], (2, 1), false, false),
            (Kind::Unarchived, vec![entry(1, 3, Names)], (2, 1), false, true),
            (Kind::Deleted, vec![entry(1, 3, Names)], (1, 9), false, true),
            (Kind::Opening, vec![entry(1, 3, End)], (2, 1), false, false),
            (Kind::Opening, vec![], (1, 9), true, false),
            (Kind::Unarchived, vec![], (1, 9), false, false),
            (Kind::Schemas, vec![], (1, 9), false, false),
        ];
        for (kind, entries, file, is_missing, is_confirmed) in rows {
            let Composed { parts, missing, confirmed, .. } = composed(kind, &entries);
            let [part] = &parts[..] else { panic!("{parts:?}") };
            assert_eq!(part.partitions.keys().collect::<Vec<_>>(), [&tp(0)]);
            let found = ((part.backup.number, part.broker.get()), !missing.is_empty(), !confirmed.is_empty());
            assert_eq!(found, (file, is_missing, is_confirmed), "{kind:?} {entries:?}");
        }
    }

    #[test]
    fn absent_coordinator_makes_the_backup_partial() {
        let table = MetadataTable::new(Default::default());
        for kind in [Kind::Groups, Kind::Transactions, Kind::Schemas] {
            assert_eq!(composed(kind, &[entry(1, 3, Content::Whole)]).partial(&table, &Answers::default()), "");
            assert!(composed(kind, &[]).partial(&table, &Answers::default()).starts_with("a coordinator"));
        }
    }
}
