//! Replicated state machines for cluster metadata, consumer groups, transactions, schemas, and the producer state of
//! each partition.
//!
//! Each state machine stores its changes in the log of a partition. A command goes to the partition's leader, which
//! turns it into records and a reply. Once the records are committed, every replica applies them, and the reply is
//! sent.
//!
//! - [`metadata`], [`groups`], [`transactions`], [`schemas`]: the state machines of the controller, the group
//!   coordinator, the transaction coordinator and the schema registry.
//! - [`coordinator`]: runs one of these state machines on a replica, and applies the replica's log to it.
//! - [`producers`]: detects duplicate batches and tracks open transactions, in partitions with users' records.
//! - [`partition_machine`]: wraps all these state machines in one type, so that a broker can treat its replicas alike.
//! - [`access`]: users, roles, ACLs and quotas, which are a part of the metadata.
//! - [`config`]: settings of topics and of the cluster.
//! - [`limits`]: the limits that clients share, and their use.
//! - [`spaces`]: prefixes of names with an owner, limits and rules, which are a part of the metadata.
//!
//! This crate must not depend on clocks, threads, sockets or files: time and random seeds are arguments.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only this workspace uses the crate, and most field names need no comment")]

pub mod access;
pub mod clocks;
pub mod config;
pub mod coordinator;
pub mod groups;
pub mod internal_topics;
pub mod limits;
pub mod metadata;
pub mod partition_machine;
pub mod prefixes;
pub mod producers;
pub mod schemas;
pub mod spaces;
pub mod transactions;
