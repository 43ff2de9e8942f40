//! [`Losses`]: what the archive has lost, as far as the cluster must remember it across restarts.
//!
//! Missing objects are not listed. There may be millions, and a listing of the archive finds them again.

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ArchiveLossesChanged, LostOffsets, SuspectObject};
use flowstone_protocol::{Offset, TopicPartition};
use flowstone_replication::KeptLocal;
use flowstone_storage::ArchivedObject;

/// Maximum length of [`Losses::at_risk`] and of [`Losses::suspects`].
pub const LISTED_MAX: usize = 1_000;

/// Offsets of a partition whose objects the archive has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AtRisk {
    pub tp: TopicPartition,
    pub first: Offset,
    /// Offset after the last lost record.
    pub end: Offset,
    /// Number of the lost objects.
    pub objects: u64,
}

/// An object that a read has found damaged or missing. Only another read shows whether it is mended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspect {
    pub object: ArchivedObject,
    /// Number of the last backup that had begun at the finding. A later one shows whether a partition uses the object.
    pub after_backup: u64,
}

/// The losses of the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The records of the lost objects that partitions or the newest backup need, sorted.
    pub at_risk: Vec<AtRisk>,
    /// Number of those objects. It exceeds the sum in `at_risk` if too many partitions have losses.
    pub objects: u64,
    pub suspects: Vec<Suspect>,
    /// Number of kept backups that lack an object or a file.
    pub damaged_backups: u32,
    /// Set while any object may be lost, as in a new archive. That ends when a backup with a higher number was checked.
    pub doubted_through: Option<u64>,
}

impl Losses {
    /// Returns whether nothing is lost or in doubt.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds to the records at risk. Joins neighbouring ranges, and all ranges of each partition if there are too many.
    pub fn add_at_risk(&mut self, ranges: impl IntoIterator<Item = AtRisk>) {
        for range in ranges {
            self.objects += range.objects;
            self.at_risk.push(range);
        }
        self.at_risk.sort_unstable();
        self.join(|next, before| next.first <= before.end);
        if self.at_risk.len() > LISTED_MAX {
            self.join(|_, _| true);
        }
        self.at_risk.truncate(LISTED_MAX);
    }

    fn join(&mut self, belong_together: fn(&AtRisk, &AtRisk) -> bool) {
        self.at_risk.dedup_by(|next, before| {
            let joins = next.tp == before.tp && belong_together(next, before);
            if joins {
                (before.end, before.objects) = (before.end.max(next.end), before.objects + next.objects);
            }
            joins
        });
    }

    /// Returns whether `tp` has records at risk, or may be among the partitions that are not listed.
    pub fn may_concern(&self, tp: TopicPartition) -> bool {
        self.has_unlisted() || self.at_risk.iter().any(|range| range.tp == tp)
    }

    fn has_unlisted(&self) -> bool {
        self.at_risk.iter().map(|range| range.objects).sum::<u64>() < self.objects
    }

    /// Returns the records that replicas must not leave to the archive.
    pub fn kept_local(&self) -> KeptLocal {
        KeptLocal {
            is_all: self.doubted_through.is_some() || self.has_unlisted(),
            // The last range of each partition replaces the earlier ones.
            ends: self.at_risk.iter().map(|range| (range.tp, range.end)).collect(),
        }
    }

    pub(super) fn show(&self) -> Kind {
        let at_risk = self.at_risk.iter().map(|range| LostOffsets {
            topic_id: range.tp.topic.to_bytes().to_vec().into(),
            partition: range.tp.partition.get(),
            first: range.first.get(),
            end: range.end.get(),
            objects: range.objects,
        });
        let suspects =
            self.suspects.iter().map(|it| SuspectObject { object: it.object.encode(), after_backup: it.after_backup });
        Kind::ArchiveLossesChanged(ArchiveLossesChanged {
            at_risk: at_risk.collect(),
            objects: self.objects,
            suspects: suspects.collect(),
            damaged_backups: self.damaged_backups,
            doubted_through: self.doubted_through,
        })
    }

    /// Decodes the record. The error is the name of the field that is malformed.
    pub(super) fn parse(record: &ArchiveLossesChanged) -> Result<Self, &'static str> {
        let at_risk = record.at_risk.iter().map(|range| {
            let tp = TopicPartition::from_fields(&range.topic_id, range.partition)?;
            Some(AtRisk { tp, first: range.first.into(), end: range.end.into(), objects: range.objects })
        });
        let suspects = record
            .suspects
            .iter()
            .map(|it| Some(Suspect { object: ArchivedObject::decode(&it.object)?, after_backup: it.after_backup }));
        Ok(Self {
            at_risk: at_risk.collect::<Option<_>>().ok_or("topic_id")?,
            objects: record.objects,
            suspects: suspects.collect::<Option<_>>().ok_or("object")?,
            damaged_backups: record.damaged_backups,
            doubted_through: record.doubted_through,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(ranges: impl IntoIterator<Item = (i32, i64, i64)>) -> Losses {
        let mut losses = Losses::default();
        losses.add_at_risk(ranges.into_iter().map(|(partition, first, end)| AtRisk {
            tp: TopicPartition::new(7_u128.into(), partition.into()),
            first: first.into(),
            end: end.into(),
            objects: 1,
        }));
        losses
    }

    fn ranges(losses: &Losses) -> Vec<(i32, i64, i64, u64)> {
        losses.at_risk.iter().map(|it| (it.tp.partition.get(), it.first.get(), it.end.get(), it.objects)).collect()
    }

    #[test]
    fn neighbours_are_joined_and_replicas_keep_all_up_to_the_last_loss() {
        let losses = lost([(0, 30, 40), (0, 10, 20), (1, 20, 25), (0, 0, 10)]);
        assert_eq!(ranges(&losses), [(0, 0, 20, 2), (0, 30, 40, 1), (1, 20, 25, 1)]);
        let kept = losses.kept_local();
        assert_eq!((kept.is_all, kept.ends.values().map(|end| end.get()).collect()), (false, vec![40, 25]));
    }

    #[test]
    fn too_many_ranges_are_widened_and_too_many_partitions_keep_everything() {
        let scattered = lost((0..2_000).map(|at| (0, at * 10, at * 10 + 5)));
        assert_eq!((ranges(&scattered), scattered.kept_local().is_all), (vec![(0, 0, 19_995, 2_000)], false));
        let everywhere = lost((0..2_000).map(|partition| (partition, 0, 5)));
        assert_eq!((everywhere.at_risk.len(), everywhere.objects), (LISTED_MAX, 2_000));
        assert!(everywhere.kept_local().is_all);
    }
}
