//! Feature levels: which data a cluster may store only when all of its brokers can read it.
//!
//! The feature level of a cluster is the newest one that every registered broker knows. New stored data waits for its
//! level, and so do new messages that an older broker would misunderstand. Reading needs no level: a release reads
//! everything up to [`NEWEST`].
//!
//! To add stored data: add a constant below, with the level that the next release brings, and check for that level
//! where the data is written.

/// Newest level that this release knows.
pub const NEWEST: u32 = 2;

/// Feature level from which a log-start control batch also stores the end offset of the deleted records
/// ([`LogStart::records_end`](crate::LogStart::records_end)). Below it, retention neither rolls nor empties an active
/// segment because its records are old: caught-up readers could not continue.
pub const RECORDS_END: u32 = 2;

/// From this level on, client topics may be created with control batches that take no offset
/// ([`ControlFormat::WithoutOffset`](flowstone_protocol::control::ControlFormat::WithoutOffset)). Older brokers cannot
/// read such logs.
pub const CONTROL_WITHOUT_OFFSET: u32 = 2;

/// From this level on, names of client topics may begin with `__`, if the cluster has not reserved them. Older brokers
/// take such topics for the cluster's own.
pub const UNDERSCORE_NAMES: u32 = 2;

/// From this level on, records may have no timestamp (-1). Older brokers would take them for very old records and
/// delete them soon.
pub const MISSING_TIMESTAMPS: u32 = 2;

/// From this level on, `segment.bytes` may be below `max.message.bytes`. Older brokers refuse replicas of such a topic.
pub const SMALL_SEGMENTS: u32 = 2;

/// From this level on, brokers serve clients that speak Kafka's protocol. These clients store data that older brokers
/// do not know: groups whose members assign the partitions, and transactions that keep their producer's epoch.
pub const KAFKA_CLIENTS: u32 = 2;
