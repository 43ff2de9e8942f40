//! Everything that waits for the newest feature level.
//!
//! Each gate says what it allows, and what an older broker would do wrong. To add a format, add a gate with the level of
//! the next release at the end, and ask it where the data is written.

use crate::levels::gate::FeatureGate;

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
