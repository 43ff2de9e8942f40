//! The names in a *census*, with which a broker tells a copier what its cluster holds.
//!
//! A copier may reach only Kafka's port. So it asks for the settings of [`TOPIC`], and gets one entry for each thing. The
//! entry's name is a [`Kind::name`](crate::Kind::name) or one of the constants here. Its value names the thing, or is
//! [`UNNAMED`].

/// The name under which the census is described. No topic can have it.
pub const TOPIC: &str = "flowstone:census";
/// The value that stands for any number of things whose names the caller does not get.
pub const UNNAMED: &str = "";
/// An entry with the address of a broker's client port.
pub const SERVER: &str = "server";
/// An entry that a broker sends if its census covers the schema registry. Only the registry's coordinator can see that.
pub const COVERS_REGISTRY: &str = "covers_registry";
/// An entry with the name of a kind, `users` or `acls`, of which the cluster has got some from a mirror.
pub const COPIED: &str = "copied";
/// An entry with the chain of runs, one of the two chains of the cluster's lineage.
pub const RUNS: &str = "lineage.runs";
/// An entry with the chain of changes, the other chain of the lineage.
pub const CHANGES: &str = "lineage.changes";
/// An entry of a cluster that is being restored, and so has no lineage yet.
pub const RESTORING: &str = "restoring";
/// The type of resource in a filter of `DescribeAcls` that stands for all of Kafka's types, and for subjects.
pub const ANY_RESOURCE: i8 = 101;
