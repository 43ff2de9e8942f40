//! Commands about the archive: enabling it, beginning backups, adopting other clusters, and storing its losses.

use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{BackupBegan, BackupsAccepted, HoldForgotten, MetadataRecord};
use flowstone_protocol::{ClusterId, Error, ErrorCode};

use super::super::archive::{BackupId, HoldId, show_adoption, show_enabled};
use super::super::losses::Losses;
use super::super::table::MetadataTable;
use super::{AlterClusterConfig, Decided, MetadataReply, being_restored, config};
use crate::access::Authority;
use crate::config::archive::ENABLE;
use crate::config::cluster::TOPIC;
use crate::coordinator::StateMachine;

/// A requested change of the [`ArchiveState`](super::super::archive::ArchiveState).
#[derive(Clone, Debug)]
pub enum ArchiveCommand {
    /// Stores the archive's id, and archives all topics that do not say otherwise. Changes nothing the second time.
    Enable { id: u128, validate_only: bool },
    /// Replaces the archive's id by that of a new archive, in which any object may be missing.
    StartAfresh { id: u128, validate_only: bool },
    /// Stores the losses `new`, unless the stored ones differ from `old`.
    SetLosses { old: Arc<Losses>, new: Arc<Losses> },
    /// Gives the next backup its number, which is higher than `above`. The reply is [`MetadataReply::BackupBegan`].
    BeginBackup { random: u64, above: u64 },
    /// Lets this cluster sweep what `cluster` has left. `through` is the number of its newest backup. With this
    /// cluster's own id, accepts all backups up to that number as its own.
    Adopt { cluster: ClusterId, through: u64 },
    /// Stops sweeping what `cluster` has left.
    Disown { cluster: ClusterId },
    /// Forgets a hold that was deleted from the archive.
    ForgetHold(HoldId),
}

pub(super) fn decide(table: &MetadataTable, command: ArchiveCommand) -> Result<Decided, Error> {
    let state = table.archive();
    let record = match command {
        ArchiveCommand::Enable { id, validate_only } => return enable(table, id, validate_only),
        ArchiveCommand::StartAfresh { id, validate_only } => {
            check_enabled(table)?;
            let losses = Losses { doubted_through: Some(state.last_backup()), ..Losses::clone(state.losses()) };
            let records = if validate_only { Vec::new() } else { vec![losses.show(), show_enabled(id)] };
            return Ok((records, MetadataReply::Done));
        }
        ArchiveCommand::SetLosses { old, new } => {
            check_enabled(table)?;
            if *state.losses() != old {
                return Err(Error::new(ErrorCode::Overloaded, "the archive's losses have just changed; try again"));
            }
            Some(new.show())
        }
        ArchiveCommand::BeginBackup { random, above } => {
            let cluster = check_enabled(table)?;
            if state.is_restoring() {
                return Err(being_restored());
            }
            let number = state.last_backup().max(above).saturating_add(1);
            let began = Kind::BackupBegan(BackupBegan { number, random });
            return Ok((vec![began], MetadataReply::BackupBegan(BackupId { cluster, number, random })));
        }
        ArchiveCommand::Adopt { cluster, through } => match cluster == check_enabled(table)? {
            true => Some(Kind::BackupsAccepted(BackupsAccepted { through })),
            false => Some(show_adoption(cluster, Some(through))),
        },
        ArchiveCommand::Disown { cluster } => {
            state.adopted().any(|(adopted, _)| adopted == cluster).then(|| show_adoption(cluster, None))
        }
        ArchiveCommand::ForgetHold(id) => {
            let is_held = state.holds().any(|hold| hold.id == id);
            is_held.then(|| Kind::HoldForgotten(HoldForgotten { hold: Some(id.show()) }))
        }
    };
    Ok((Vec::from_iter(record), MetadataReply::Done))
}

fn enable(table: &MetadataTable, id: u128, validate_only: bool) -> Result<Decided, Error> {
    match table.archive().id() {
        Some(known) if known == id => return Ok((Vec::new(), MetadataReply::Done)),
        Some(_) => {
            let text = "the cluster uses another archive, which may have the only copy of records; give all brokers \
                        the `archive.url` of that one";
            return Err(Error::new(ErrorCode::InvalidConfig, text));
        }
        None => {}
    }
    let mut enabled = table.clone();
    enabled.apply(MetadataRecord { record: Some(show_enabled(id)) }, table.applied())?;
    let set = vec![(format!("{TOPIC}{ENABLE}"), "true".to_owned())];
    let alter = AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Admin, validate_only };
    let (changed, _) = config::alter(&enabled, &alter)?;
    let records = (!validate_only).then(|| show_enabled(id)).into_iter().chain(changed);
    Ok((records.collect(), MetadataReply::Done))
}

/// Returns this cluster's id, if it has enabled the archive.
pub(super) fn check_enabled(table: &MetadataTable) -> Result<ClusterId, Error> {
    table.cluster_id().filter(|_| table.archive().id().is_some()).ok_or_else(|| {
        Error::new(ErrorCode::InvalidConfig, "the archive is not enabled; run `flowstone archive enable` first")
    })
}
