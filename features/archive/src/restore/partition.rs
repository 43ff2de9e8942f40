//! Recovers a partition that has lost its majority from its newest backup.

use flowstone_coordination::metadata::archive::CutSource;
use flowstone_coordination::metadata::commands::{LostMajority, MetadataCommand, RestoreCommand, RestorePartition};
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, RaftIndex, Term, pb};
use flowstone_storage::Checkpoint;

use super::salvage::Scope;
use super::source::{Care, check};
use super::{Restorer, own_cluster, plan};
use crate::backup::{self, HoldFile};

/// Returns whether a log whose last entry has this term and index lacks entries of `cut`. Such a log must not continue,
/// even if it has all records: its catalog may name objects that are deleted.
pub fn is_behind(last: (Term, RaftIndex), cut: &Checkpoint) -> bool {
    last < (cut.term, cut.applied)
}

impl Restorer {
    /// Lets a partition continue from its newest backup. Returns `None`, and changes nothing, if no backup has its
    /// records, or if there is a survivor and the backup is damaged or has nothing more.
    ///
    /// # Errors
    /// The archive cannot be read, the backup is the only copy and damaged, or a majority of the partition seems to be alive.
    pub async fn partition(&self, lost: LostMajority) -> Result<Option<pb::RecoverPartitionResponse>, Error> {
        let (tp, has_survivor) = (lost.tp, lost.survivor.is_some());
        match self.recover(lost).await {
            Err(error) if has_survivor && error.code == ErrorCode::CorruptLog => {
                tracing::warn!(%tp, %error, "the newest backup is damaged, so the partition continues from the survivor");
                Ok(None)
            }
            recovered => recovered,
        }
    }

    async fn recover(&self, lost: LostMajority) -> Result<Option<pb::RecoverPartitionResponse>, Error> {
        let LostMajority { tp, survivor, known_lost, epoch, known_end, validate_only } = lost;
        let table = self.controller.table();
        let me = own_cluster(&table)?;
        if backup::list(&*self.store, me).await?.is_empty() {
            return Ok(None);
        }
        // The newest manifest also names the cuts that only earlier backups have.
        let mut source = self.load(me, 0, &|_| {}).await?;
        source.loaded.cuts.retain(|of, _| *of == tp);
        source.unread.iter_mut().for_each(|(part, _)| part.partitions.retain(|of, _| *of == tp));
        let scope = Scope { topic: Some(tp.topic), groups: false };
        self.examine(&mut source, (scope, Care::default()), false, &|_| {}).await?;
        let loaded = &source.loaded;
        let Some((cut, topic)) = loaded.cuts.get(&tp).zip(table.topic(tp.topic)) else { return Ok(None) };
        let is_better = |checkpoint: &&Checkpoint| survivor.is_none_or(|last| is_behind(last, checkpoint));
        if cut.checkpoint.as_deref().filter(is_better).is_none() {
            return Ok(None);
        }

        let hold = HoldFile::new(loaded, self.env.random() as u64, me, Some(topic), self.env.now());
        let from = CutSource { backup: cut.backup, topic: tp.topic, after: epoch };
        let seed = self.env.random() as u64;
        let command = RestorePartition { tp, cut: from, end: cut.end, known_end, hold: hold.id, known_lost, seed };
        let command = RestoreCommand::Partition(command);
        plan::rehearse(table.clone(), vec![MetadataCommand::Restore(command.clone())])?;
        if validate_only {
            check(&*self.store, &*self.env, (loaded, scope.topic), false, &|_| {}).await?;
        } else {
            self.hold(&source, scope, &hold, &|_| {}).await?;
            self.submit_held(command, &hold).await?;
        }
        let newest = &loaded.manifest.summary;
        let summary = loaded.manifest.earlier.iter().find(|it| it.id.number == cut.backup.number).unwrap_or(newest);
        let why = if survivor.is_some() { ", because the named replica has less" } else { "" };
        Ok(Some(pb::RecoverPartitionResponse {
            end_offset: cut.end.get(),
            last_epoch: LeaderEpoch::from_term(cut.term).unwrap_or(LeaderEpoch::NONE).get(),
            detail: format!(
                "the records of backup {} are kept up to offset {} (exclusive){why}; later records are lost, and all \
                 replicas are replaced",
                cut.backup.number, cut.end
            ),
            backup: Some(summary.to_pb()),
            ..pb::RecoverPartitionResponse::default()
        }))
    }
}
