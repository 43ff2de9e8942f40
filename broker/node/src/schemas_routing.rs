//! Finds the schema registry's coordinator, and gives access to it on the broker that it runs on.
//!
//! The coordinator is the leader of the only partition of `__schemas`. `FindCoordinators` creates that topic.

use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::internal_topics::InternalTopic::Schemas;
use flowstone_coordination::metadata::commands::check_registry;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::{MachineView, PartitionCommand, PartitionReply};
use flowstone_coordination::schemas::commands::{SchemaCommand, SchemaReply};
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::internal::SchemaEntry;
use flowstone_protocol::{BrokerId, Error, ErrorCode};

use crate::coordinator_routing::{self, confirmed, known, led_here, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// The registry's coordinator on this broker. The broker may lose the leadership at any time; calls then fail with
/// `NOT_COORDINATOR`.
pub struct SchemasCoordinator<'a> {
    node: &'a Node,
    partition: Arc<OpenPartition>,
    table: Published<SchemaTable>,
}

/// Returns the registry's coordinator, if it runs on this broker.
///
/// # Errors
/// - `UNSUPPORTED` if a user's topic has the name `__schemas`;
/// - `NOT_COORDINATOR` if another broker is the coordinator, or the topic does not exist yet;
/// - `LEADER_NOT_READY` if this broker is about to become the coordinator, or the cluster is being restored.
pub fn coordinator(node: &Node) -> Result<SchemasCoordinator<'_>, Error> {
    node.table.with(check_registry)?;
    SchemasCoordinator::of(node, coordinator_routing::coordinator(node, Schemas, "")?)
}

/// Returns the broker that runs the coordinator; `None` if the registry was never used. Both follow this broker's copy
/// of the metadata. So `None` is certain only if `node.control.caught_up()` has succeeded right before.
///
/// # Errors
/// `NO_LEADER` if no leader is known; `UNSUPPORTED` and `LEADER_NOT_READY` as for [`coordinator`].
pub fn coordinator_broker(node: &Node) -> Result<Option<BrokerId>, Error> {
    node.table.with(check_registry)?;
    known(node, Schemas).map(|_| coordinator_routing::coordinator_broker(node, Schemas, "")).transpose()
}

/// Stores entries of a backup in the registry of a cluster that is being restored. This broker must lead `__schemas`.
///
/// # Errors
/// A retriable error if it does not; `INVALID_REQUEST` if the restore has ended.
pub async fn restore(node: &Node, entries: Vec<SchemaEntry>) -> Result<(), Error> {
    // The restore may have replaced the topic. And a late call must not bring back what was deleted after the restore.
    node.control.caught_up().await?;
    if !node.table.with(|table| table.archive().is_restoring()) {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            "the restore of the cluster has ended; nothing is left to do",
        ));
    }
    let not_yet = || Error::new(ErrorCode::LeaderNotReady, "this broker does not lead `__schemas` yet; try again");
    let (partition, _) = led_here(node, Schemas).pop().ok_or_else(not_yet)?;
    SchemasCoordinator::of(node, partition)?.submit(SchemaCommand::Restore(entries)).await.map(drop)
}

impl<'a> SchemasCoordinator<'a> {
    fn of(node: &'a Node, partition: Arc<OpenPartition>) -> Result<Self, Error> {
        let table = table_of(&partition).ok_or_else(wrong_machine)?;
        Ok(Self { node, partition, table })
    }

    /// Returns the committed state. Without [`Self::confirmed`], it may lack what a newer leader has acknowledged.
    pub fn table(&self) -> &Published<SchemaTable> {
        &self.table
    }

    /// Waits until a majority has confirmed this broker as the leader. [`Self::table`] then has all that was
    /// acknowledged before this call.
    ///
    /// # Errors
    /// `NOT_COORDINATOR` if this broker no longer leads.
    pub async fn confirmed(&self) -> Result<(), Error> {
        let end = confirmed(self.node, Schemas, &self.partition).await?;
        drop(self.table.changes().wait_for(|committed| *committed >= end).await);
        Ok(())
    }

    /// Submits a command, and waits until its records are committed.
    ///
    /// # Errors
    /// The command's refusal, once a majority has confirmed this leader; `NOT_COORDINATOR` if it no longer leads.
    pub async fn submit(&self, command: SchemaCommand) -> Result<SchemaReply, Error> {
        match submit(self.node, Schemas, &self.partition, PartitionCommand::Schemas(command)).await? {
            PartitionReply::Schemas(reply) => Ok(reply),
            _ => Err(wrong_machine()),
        }
    }

    /// Returns [`MetadataTable::schema_losses`], which each registration must carry.
    ///
    /// It includes every recovery and restore that this log has been through. Those give all replicas new ids, and a
    /// broker opens such a replica only after it has applied the metadata record that counts the loss.
    pub fn losses(&self) -> u64 {
        self.node.table.with(MetadataTable::schema_losses)
    }
}

fn table_of(partition: &OpenPartition) -> Option<Published<SchemaTable>> {
    match &partition.view {
        MachineView::Schemas(table) => Some(table.clone()),
        _ => None,
    }
}

fn wrong_machine() -> Error {
    Error::new(ErrorCode::Internal, "`__schemas` has the wrong state machine; report this bug")
}
