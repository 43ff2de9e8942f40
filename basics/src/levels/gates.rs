//! Everything that waits for a feature level, in the order of the levels.
//!
//! Each gate says what it allows, and what an older broker would do wrong. To add a format, add a gate with the level of
//! the next release at the end, and ask it where the data is written.

use crate::levels::gate::FeatureGate;

// Level 2 came with the release without a number.

/// From this level on, each log entry that advances the log start also stores `LogStart::records_end`, the offset after
/// the last deleted record.
///
/// Without this offset, a consumer that has read every record would get an out-of-range error once all records are
/// deleted. So at lower levels, retention does not roll or empty an expired active segment.
pub const RECORDS_END: FeatureGate = FeatureGate::at(2);

/// Allows creating user topics whose control batches do not use up an offset (`ControlFormat::WithoutOffset`). Older
/// brokers cannot read such logs.
pub const CONTROL_WITHOUT_OFFSET: FeatureGate = FeatureGate::at(2);

/// From this level on, users may create topics whose names begin with `__`. Older brokers would treat such topics as
/// internal. The names of the internal topics stay reserved.
pub const UNDERSCORE_NAMES: FeatureGate = FeatureGate::at(2);

/// From this level on, brokers accept records without a timestamp (-1). Older brokers would treat such records as very
/// old and delete them.
pub const MISSING_TIMESTAMPS: FeatureGate = FeatureGate::at(2);

/// From this level on, a topic's `segment.bytes` may be below its `max.message.bytes`. Older brokers refuse to host
/// replicas of such a topic.
pub const SMALL_SEGMENTS: FeatureGate = FeatureGate::at(2);

/// Allows serving Kafka clients. These clients create state that older brokers cannot read: groups with client-side
/// partition assignment, and transactions that do not bump the producer epoch.
pub const KAFKA_CLIENTS: FeatureGate = FeatureGate::at(2);

/// From this level on, a commit may begin the producer's next transaction. An older coordinator would forget that
/// transaction, and never end it.
pub const COMMIT_BEGINS_NEXT: FeatureGate = FeatureGate::at(2);

/// Allows principals, ACLs, quotas, the setting `security.access` and the topic `__audit`. Older brokers cannot read
/// these records of the metadata, and would admit every client.
pub const ACCESS_CONTROL: FeatureGate = FeatureGate::at(2);

// Level 3 came with release 0.2.0.

/// From this level on, a replica forgets the aborted transactions whose records it has compacted away. An older broker
/// could combine that replica's checkpoint with another replica's records, and show them as committed.
pub const FORGOTTEN_ABORTS: FeatureGate = FeatureGate::at(3);

/// Allows storing settings as Kafka's clients give them, and the settings of the cluster that size new topics.
/// Older brokers refuse keys that they do not know.
pub const SETTINGS_AS_GIVEN: FeatureGate = FeatureGate::at(3);

/// From this level on, groups store negative offsets, the empty group id and patterns in RE2's syntax. Older
/// coordinators cannot read them.
pub const KAFKA_GROUP_VALUES: FeatureGate = FeatureGate::at(3);

/// From this level on, members of a group may request the assignor `tasks`. An older coordinator would use another
/// assignor, and separate the partitions of a task.
pub const TASKS_ASSIGNOR: FeatureGate = FeatureGate::at(3);

/// From this level on, logs use the journal. An older release would not replay it.
pub const JOURNAL: FeatureGate = FeatureGate::at(3);

/// From this level on, a broker stores the file `history` in its data directory.
pub const HISTORY: FeatureGate = FeatureGate::at(3);

/// Allows the archive: its settings, its records in the metadata, `Archived` entries, and checkpoints with a `Catalog`.
/// Older brokers cannot read them.
pub const ARCHIVE: FeatureGate = FeatureGate::at(3);

/// Allows mirror topics and frozen topics: their records in the metadata, `Writers` entries and copied offsets. Older
/// brokers cannot read them, and would let clients write.
pub const MIRRORS: FeatureGate = FeatureGate::at(3);

/// Allows the topic setting `flowstone.key.index`. Older brokers do not know it, and would accept records outside their
/// key's partition.
pub const KEY_INDEX: FeatureGate = FeatureGate::at(3);

/// From this level on, the port `listen.http` serves. An older broker would refuse the calls that are relayed to it.
pub const HTTP_API: FeatureGate = FeatureGate::at(3);

/// From this level on, a broker writes its soft state to a file in its data directory.
pub const SOFT_STATE_FILE: FeatureGate = FeatureGate::at(3);

// Level 4 came with release 0.3.0.

/// From this level on, the cluster stores what its archive has lost, starts an archive afresh, and restores past
/// missing objects. Older brokers cannot read these records, and would delete the last copy of a lost object.
pub const ARCHIVE_LOSSES: FeatureGate = FeatureGate::at(4);

/// From this level on, a mirror stores more about its source and its topics than release 0.2.0 does, and a frozen topic
/// becomes a mirror topic. Older brokers cannot read these records.
pub const MIRROR_REPAIRS: FeatureGate = FeatureGate::at(4);

/// Allows the topic setting `flowstone.key.partitioner`. Older brokers would place keys by murmur2.
pub const KEY_PARTITIONER: FeatureGate = FeatureGate::at(4);

/// From this level on, keys are erased: `Erasure` entries, and checkpoints and files `compacted` with their state.
/// Older brokers cannot read them.
pub const ERASURE: FeatureGate = FeatureGate::at(4);

/// Allows the cluster's setting `cluster.name`. Older brokers refuse keys that they do not know.
pub const CLUSTER_NAME: FeatureGate = FeatureGate::at(4);

/// Allows the autopilot: its settings, its record in the metadata, pins, and the marks of its moves. Older brokers
/// cannot read the record, and would drop the rest.
pub const AUTOPILOT: FeatureGate = FeatureGate::at(4);

/// Allows the cluster's setting `limits.pull_bytes_per_second`.
pub const COPY_LIMIT: FeatureGate = FeatureGate::at(4);

/// Allows the schema registry: the topic `__schemas`, ACLs on subjects, and the topic settings that validate records.
/// Older brokers would treat the topic as an ordinary one, and let every record pass.
pub const SCHEMAS: FeatureGate = FeatureGate::at(4);

/// Allows queues: their records in the metadata, `Deliveries` entries, and checkpoints with their state. Older brokers
/// cannot read them.
pub const QUEUES: FeatureGate = FeatureGate::at(4);

/// From this level on, the journal may be outside the data directory. An older release would not find it.
pub const JOURNAL_DIR: FeatureGate = FeatureGate::at(4);

/// From this level on, a client asks for a restore by time, with groups, with a check of checksums or past lost files.
/// Older brokers would ignore these options.
pub const RESTORE_OPTIONS: FeatureGate = FeatureGate::at(4);

/// From this level on, a stream processing app stores its state in the format with corrections.
pub const STREAM_CORRECTIONS: FeatureGate = FeatureGate::at(4);

// Level 5 came with release 0.4.0.

/// From this level on, a Raft group changes all its voters in one joint change. Older brokers cannot read such an
/// entry, nor a checkpoint of a joint group.
pub const JOINT_CHANGES: FeatureGate = FeatureGate::at(5);

/// Brokers that support this level capture the progress of queues and groups before a backup's cuts. Nothing new is
/// stored, so backups do that as soon as all brokers support the level.
pub const PROGRESS_BEFORE_CUTS: FeatureGate = FeatureGate::at(5);

/// From this level on, a queue's exact progress is read and copied. Older brokers lack these calls, and would drop the
/// time of a copy.
pub const QUEUE_PROGRESS: FeatureGate = FeatureGate::at(5);

/// From this level on, a queue is paused, holds its jobs or delivers erasures, and at which jobs are changed by
/// operators or accepted in transactions. Older brokers would ignore the settings, and misread the entries.
pub const QUEUE_CONTROL: FeatureGate = FeatureGate::at(5);

/// From this level on, the metadata stores the ranges that partitions have lost. Older brokers cannot read them.
pub const LOST_RANGES: FeatureGate = FeatureGate::at(5);

/// From this level on, the metadata stores who has ordered a move. Older brokers would drop it.
pub const MOVE_ORDERS: FeatureGate = FeatureGate::at(5);

/// From this level on, one entry erases many keys, an erasure stores its time and its number of records, and its
/// tombstone is marked. Older brokers cannot read the entry, and would let producers set the mark.
pub const MANY_ERASURES: FeatureGate = FeatureGate::at(5);

/// From this level on, the archive keeps erasures apart from its backups, and a source stores how far its mirrors have
/// erased. Older brokers would restore erased records, and cannot read that record of the metadata.
pub const ERASED_COPIES: FeatureGate = FeatureGate::at(5);

/// From this level on, the metadata stores what a mirror leaves out. Older brokers would drop it.
pub const MIRROR_OMISSIONS: FeatureGate = FeatureGate::at(5);

/// From this level on, the metadata stores the autopilot's history of actions. Older brokers cannot read it.
pub const AUTOPILOT_HISTORY: FeatureGate = FeatureGate::at(5);

/// Allows the registry settings `compatibilityPolicy` and `validateNewSchemas`, the topic setting
/// `flowstone.schema.formats`, Protobuf texts with entry messages, and schemas that reach more than 100 others.
pub const SCHEMA_OPTIONS: FeatureGate = FeatureGate::at(5);

/// From this level on, client ids have quotas. Older brokers cannot read these records of the metadata.
pub const CLIENT_QUOTAS: FeatureGate = FeatureGate::at(5);

// Level 6 came with release 0.5.0.

/// From this level on, a partition is recovered as an empty log. Older brokers would begin it at offset 0, and delete
/// the replicas that return.
pub const EMPTY_RECOVERY: FeatureGate = FeatureGate::at(6);

/// From this level on, the cluster's settings override the brokers' shared limits. Older brokers would ignore them.
pub const SHARED_LIMITS: FeatureGate = FeatureGate::at(6);

/// From this level on, a broker stores the file `last-run`, and the cluster its settings about clocks. Older brokers
/// would let the file become outdated, and refuse keys that they do not know.
pub const CLOCKS: FeatureGate = FeatureGate::at(6);

/// Allows the settings `flowstone.protected` and `delete.topic.enable`. Older brokers would delete what they protect.
pub const PROTECTION: FeatureGate = FeatureGate::at(6);

/// From this level on, Kafka's settings that guard records take effect, such as `message.timestamp.before.max.ms`.
/// Older brokers would ignore them.
pub const GUARDS: FeatureGate = FeatureGate::at(6);

/// From this level on, a backup's manifest names the topics whose records it lacks. An older controller would drop the
/// names.
pub const LACKING_TOPICS: FeatureGate = FeatureGate::at(6);

/// From this level on, deleted topics and queues are kept for a time. Older brokers cannot read these records of the
/// metadata, and would remove the files.
pub const UNDELETE: FeatureGate = FeatureGate::at(6);

/// From this level on, a promotion stores where each partition's copied records end. Older brokers cannot read that
/// record of the metadata.
pub const COPIED_ENDS: FeatureGate = FeatureGate::at(6);

/// From this level on, a source orders its mirrors to erase, and remembers the mirrors of deleted topics. Older brokers
/// cannot read the orders, and would forget those mirrors.
pub const ERASURE_ORDERS: FeatureGate = FeatureGate::at(6);

/// From this level on, the metadata stores the cluster's lineage, and what a mirror knows of its source's. Older
/// brokers would drop both.
pub const LINEAGE: FeatureGate = FeatureGate::at(6);

/// From this level on, a table's snapshots have short summaries. A cluster at this level cannot go back to release
/// 0.4.0, which writes and expects long ones.
pub const SHORT_SUMMARIES: FeatureGate = FeatureGate::at(6);

/// From this level on, the metadata stores spaces. Older brokers cannot read these records.
pub const SPACES: FeatureGate = FeatureGate::at(6);

/// Allows the quotas `controller_mutation_rate` and `request_percentage`. Older brokers cannot read these records of
/// the metadata.
pub const WORK_QUOTAS: FeatureGate = FeatureGate::at(6);

/// From this level on, members with Kafka's classic protocol share a group with members whose partitions the broker
/// assigns. An older coordinator would not answer them, and would give their partitions to others.
pub const MIXED_GROUPS: FeatureGate = FeatureGate::at(6);

/// From this level on, brokers store who uses which topic in `__usage`. Older brokers would take that topic for a
/// user's.
pub const USAGE_HISTORY: FeatureGate = FeatureGate::at(6);

/// From this level on, brokers send Raft's messages in plain frames, over several links. Older brokers would close
/// such a connection, because it does not speak HTTP/2.
pub const PEER_FRAMES: FeatureGate = FeatureGate::at(6);

/// Allows the topic setting `flowstone.replication` and the cluster's settings `parcels.*`. Older brokers refuse keys
/// that they do not know, and would take a reference to a parcel for an empty entry.
pub const PARCELS: FeatureGate = FeatureGate::at(6);

// Level 7 comes with the next release.

/// From this level on, a broker keeps the file `progress` and its anchor. Without an anchor, its replicas vote only after
/// they have compared their logs with the others'. Older brokers could neither vouch for it nor end its wait.
pub const UNPROVEN_REPLICAS: FeatureGate = FeatureGate::at(7);

/// From this level on, a replica notes the damage that it has found in a file, and so still knows it after a restart.
/// Older brokers would never remove that file.
pub const DAMAGE_NOTES: FeatureGate = FeatureGate::at(7);

/// From this level on, replicas compare their records. Older brokers would refuse the requests.
pub const COMPARED_REPLICAS: FeatureGate = FeatureGate::at(7);

/// From this level on, checkpoints have the times at which records with old timestamps arrived. Older brokers cannot
/// read such a checkpoint.
pub const ARRIVAL_TIMES: FeatureGate = FeatureGate::at(7);

/// From this level on, the metadata stores what tables hold. For a queue, it stores its former names, who writes its
/// dead letters, where it may stop producers, and which jobs a restored topic has. Allows the settings
/// `flowstone.drop.failed` and `flowstone.hold.overdue.bytes`. Older brokers would ignore or refuse all this.
pub const KEPT_WORK: FeatureGate = FeatureGate::at(7);

/// The rise to this level gives an upgraded cluster a default for `undelete.window`, and puts its dormant guards into
/// effect. An older controller would ignore the default, and delete for good.
pub const SAFE_DEFAULTS: FeatureGate = FeatureGate::at(7);

/// From this level on, a deletion stores its space's owner and limit, and a topic how long it was deleted. Older brokers
/// would drop both, and do not know the call that makes a topic's consumers join again.
pub const WHOLE_RETURNS: FeatureGate = FeatureGate::at(7);

/// From this level on, new records skip the offsets of lost ones after a recovery or a restore, and a partition's entry
/// names the replicas that its recoveries have given up. An older broker would store records in the lost range, and
/// delete those replicas.
pub const SKIPPED_OFFSETS: FeatureGate = FeatureGate::at(7);

/// From this level on, a mirror stores how far its source has come, and whether its copier imports schemas. An older
/// broker would give the source's offsets to new records after a promotion, and its ids to new schemas.
pub const SOURCE_NUMBERS: FeatureGate = FeatureGate::at(7);

/// From this level on, the metadata keeps the name of a deleted user revoked. Older brokers would list it as a disabled
/// user.
pub const REVOKED_NAMES: FeatureGate = FeatureGate::at(7);

/// From this level on, a space has several prefixes and users of its own, what its owner has granted ends with it, and
/// a user has two passwords. Older brokers would drop these fields, and cannot read the record of former owners.
pub const OWNERS: FeatureGate = FeatureGate::at(7);

/// From this level on, the metadata stores logouts from the console. Older brokers cannot read these records.
pub const ENDED_SESSIONS: FeatureGate = FeatureGate::at(7);

/// From this level on, a partition remembers the batches of HTTP requests with an `Idempotency-Key`. Older brokers would
/// take each request for a producer.
pub const STORED_REQUESTS: FeatureGate = FeatureGate::at(7);
