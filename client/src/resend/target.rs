//! Checks that the target takes the records, so that sending does not stop halfway for a reason that was known.

use super::place::Placed;
use super::selection::size;
use super::write::size_alone;
use super::{PartitionChoice, counted, invalid};
use crate::admin::{Admin, TopicDescription};
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode, Result};
use crate::placement::{Placement, Verdict};

/// Size of a full batch.
const BATCH_BYTES: u32 = 256 << 10;
/// Size of a full batch for a user who may not read the topic's limit.
const CAUTIOUS_BATCH_BYTES: u32 = 16 << 10;

/// The topic that gets the records. It has no settings if the user may not read them.
pub(super) struct Target(TopicDescription);

impl Target {
    pub(super) async fn describe(admin: &Admin, topic: &str) -> Result<Self> {
        admin.describe_topic(topic).await.map(Self)
    }

    pub(super) fn batch_bytes(&self) -> u32 {
        self.batch_bytes_max().map_or(CAUTIOUS_BATCH_BYTES, |limit| limit.min(BATCH_BYTES))
    }

    pub(super) fn check(&self, records: &[ConsumerRecord], placed: &Placed<'_>) -> Result<()> {
        let TopicDescription { name, internal, frozen, mirror, .. } = &self.0;
        if *internal {
            return Err(Error::new(
                ErrorCode::InternalTopic,
                format!("only the cluster writes to {name}; name another"),
            ));
        }
        if *frozen || mirror.as_ref().is_some_and(|origin| origin.promoted_at_ms.is_none()) {
            let message = format!("topic {name} is frozen or a mirror, and takes no records; name another target");
            return Err(Error::new(ErrorCode::TopicReadOnly, message));
        }
        let keyless = records.iter().filter(|record| record.key.is_none()).count();
        if keyless > 0 && self.is_compacted() {
            let keyless = counted(keyless, "record");
            return Err(invalid(format!(
                "topic {name} is compacted, and would refuse {keyless} without a key; filter by `key != null`"
            )));
        }
        if placed.misplaced > 0 && self.setting("flowstone.key.index") == Some("true") {
            let misplaced = counted(placed.misplaced, "record");
            return Err(invalid(format!(
                "topic {name} has a key index, and would refuse {misplaced} outside the key's partition; choose the \
                 placement `key`"
            )));
        }
        let Some(limit) = self.batch_bytes_max().map(|limit| limit as usize) else { return Ok(()) };
        match records.iter().find(|record| size_alone(record) > limit) {
            Some(record) => Err(invalid(format!(
                "the record at offset {} of partition {} has {} bytes, which is too much for topic {name}; raise its \
                 max.message.bytes from {limit}, or leave the record out",
                record.offset,
                record.partition,
                size(record)
            ))),
            None => Ok(()),
        }
    }

    /// Returns a warning if old records would become the last ones of their keys for good.
    pub(super) fn compaction_warning(&self) -> Option<String> {
        let name = &self.0.name;
        self.is_compacted()
            .then(|| format!("topic {name} is compacted, so these records replace what their keys have now"))
    }

    /// Compares the target's partitioner with the records that it has. Returns a warning if they may not follow it.
    /// Fails if it would move keys away from their earlier records, unless the caller chose that placement.
    pub(super) async fn check_keys(
        &self,
        admin: &Admin,
        placed: &Placed<'_>,
        choice: PartitionChoice,
    ) -> Result<Option<String>> {
        if self.0.partitions.len() == 1 || !placed.uses_keys() && placed.misplaced == 0 {
            return Ok(None);
        }
        let name = &self.0.name;
        let is_unasked = placed.uses_keys() && choice == PartitionChoice::Auto;
        match admin.placement(name).await {
            Ok(found) if found.verdict == Verdict::Other && is_unasked => {
                Err(invalid(format!("keys would move: in {name}, {}; or choose a placement", found.advice())))
            }
            Ok(Placement { verdict: Verdict::Mixed, prevailing: Some(other), partitioner, .. }) if is_unasked => {
                Err(invalid(format!(
                    "keys would move: most sampled keys of {name} follow {other}, but the topic is set to \
                     {partitioner}; set its flowstone.key.partitioner, or choose a placement"
                )))
            }
            Ok(found) => Ok(matches!(found.verdict, Verdict::Other | Verdict::Mixed)
                .then(|| format!("in {name}, {}", found.advice()))),
            Err(error) => Ok(Some(format!("it is not known where the earlier records of these keys are: {error}"))),
        }
    }

    fn is_compacted(&self) -> bool {
        self.setting("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }

    fn batch_bytes_max(&self) -> Option<u32> {
        self.setting("max.message.bytes")?.parse().ok()
    }

    fn setting(&self, key: &str) -> Option<&str> {
        self.0.configs.iter().find(|config| config.key == key).map(|config| config.value.as_str())
    }
}
