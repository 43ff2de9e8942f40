//! Gathers how far a partition had come, so that new records do not take the offsets of lost ones.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::emptied::{Reached, START_MAX, first_position};
use flowstone_coordination::metadata::skipped::continues_at;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition};

use crate::cluster::report::Reports;
use crate::groups::calls::furthest::furthest_groups;
use crate::node::Node;
use crate::partitions::restored::BackupRecovery;

/// What is known of a lost partition outside the metadata.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) reached: Reached,
    /// Whether the operator has named an offset, and so accepts that sources cannot be asked.
    has_min_offset: bool,
    /// The sources that could not be asked, each with the reason.
    unasked: Vec<String>,
    /// A remark if some groups are lost or down together with the partition. Waiting for those would not help.
    gone_groups: Option<String>,
}

impl Evidence {
    /// Begins with the value of `--min-offset`. Fails if that is above 0, unless the partition `may_skip` offsets.
    pub(super) fn of_operator(min_offset: Option<i64>, may_skip: bool) -> Result<Self, Error> {
        let offset = Offset::new(min_offset.unwrap_or_default());
        if !(Offset::ZERO..=START_MAX).contains(&offset) {
            return Err(refusal(format!("`--min-offset` must be between 0 and {START_MAX}")));
        }
        if !may_skip && offset > Offset::ZERO {
            let text = "this partition cannot skip offsets: it has a leader, or it belongs to a mirror or an \
                        internal topic; leave `--min-offset` out";
            return Err(refusal(text.to_owned()));
        }
        let mut evidence = Self { has_min_offset: min_offset.is_some(), ..Self::default() };
        evidence.reached.raise(offset, || "`--min-offset`".to_owned());
        Ok(evidence)
    }

    /// Adds all that the cluster knows: its replicas, its archive, its groups and its metadata.
    pub(super) async fn add_all(
        &mut self,
        node: &Node,
        (topic, tp): (&Topic, TopicPartition),
        reports: &Reports,
    ) -> Result<(), Error> {
        for (broker, _, row) in reports.replicas().filter(|(_, of, _)| *of == tp) {
            self.reached.raise(Offset::new(row.high_watermark), || format!("the replica on broker {broker}"));
        }
        let table = node.table.with(MetadataTable::clone);
        self.add_archive(node, &table, tp).await?;
        self.add_groups(node, &table, tp).await;
        self.reached = first_position(&table, topic, tp.partition, self.reached.clone());
        Ok(())
    }

    /// Adds the newest backup and the partition's objects. Returns whether the cluster has an archive that answers.
    pub(super) async fn add_archive(
        &mut self,
        node: &Node,
        table: &MetadataTable,
        tp: TopicPartition,
    ) -> Result<bool, Error> {
        if table.archive().id().is_none() {
            return Ok(false);
        }
        match archive(node)?.reached(tp).await {
            Ok(reached) => {
                self.reached.raise_epoch(reached.epoch);
                self.reached.raise(reached.offset, || reached.witness);
                Ok(true)
            }
            Err(error) => {
                self.unasked.push(format!("the archive cannot be read ({})", error.message));
                Ok(false)
            }
        }
    }

    pub(super) async fn add_groups(&mut self, node: &Node, table: &MetadataTable, tp: TopicPartition) {
        let Some(offsets) = table.internal_topic(InternalTopic::Groups) else { return };
        let mut covered = HashSet::new();
        for answer in furthest_groups(node, tp).await {
            self.reached.raise(Offset::new(answer.offset), || format!("group `{}`", answer.group));
            covered.extend(answer.covered);
        }
        let is_there = |place: &ReplicaLocation| {
            table.broker(place.broker).is_some_and(|broker| !broker.fenced && broker.directory == place.directory)
        };
        let silent: Vec<_> = offsets.entries().filter(|(of, _)| !covered.contains(&of.partition.get())).collect();
        let unknown = format!("the groups in {} partition(s) of `__consumer_offsets` cannot be asked", silent.len());
        if silent.iter().any(|(_, entry)| entry.places().any(is_there)) {
            self.unasked.push(format!("{unknown} (see `flowstone partition recover __consumer_offsets --dry-run`)"));
        } else if !silent.is_empty() {
            self.gone_groups = Some(format!("{unknown}, since no running broker has them"));
        }
    }

    /// Fails if a source could not be asked, unless the operator has named an offset.
    pub(super) fn check_is_complete(&self) -> Result<(), Error> {
        if self.has_min_offset || self.unasked.is_empty() {
            return Ok(());
        }
        Err(refusal(format!(
            "offsets could go back, because {}; mend that first, or name the first offset with `--min-offset`",
            self.unasked.join(", and ")
        )))
    }

    /// Returns a sentence for each source that is missing.
    pub(super) fn doubts(&self) -> Vec<String> {
        self.gone_groups.iter().chain(&self.unasked).cloned().collect()
    }

    /// Returns sentences about where a log continues that is kept up to `end`.
    pub(super) fn continuation(&self, end: Offset) -> Vec<String> {
        let (known, next) = (self.reached.offset, continues_at(end, self.reached.offset));
        let skip = (end < next).then(|| {
            format!(
                "new records begin at offset {next}, because the log had reached offset {known}, known from {}",
                self.reached.witness
            )
        });
        skip.into_iter().chain(self.doubts()).collect()
    }
}

pub(super) fn archive(node: &Node) -> Result<Arc<dyn BackupRecovery>, Error> {
    let starting = || Error::new(ErrorCode::LeaderNotReady, "the controller is starting or stopping; try again");
    node.backup_recovery.get().and_then(Weak::upgrade).ok_or_else(starting)
}

pub(super) fn refusal(text: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}
