//! The checks of a caller that changes a topic's protection, or that passes it as a mirror's copier.

use std::fmt::Debug;

use flowstone_protocol::protection::{DELETE_TOPIC_ENABLE, PROTECTED};
use flowstone_protocol::{Error, pb};

use crate::access::{Caller, Operation, Resource};

/// Checks that `caller` may change the settings in `request`, and audits that as `detail`. The end of a protection
/// is audited even if permission checks are off.
pub(super) fn check_settings_change(
    caller: &Caller,
    request: &pb::AlterTopicRequest,
    detail: &dyn Debug,
) -> Result<(), Error> {
    let topic = Resource::Topic(&request.name);
    if request.validate_only || !lifts(PROTECTED, "true", &request.set, &request.unset) {
        return caller.check_change(Operation::AlterConfigs, topic, detail);
    }
    caller.check(Operation::AlterConfigs, topic)?;
    caller.record_change(Operation::AlterConfigs, topic, format!("{detail:?}"));
    Ok(())
}

/// Returns whether `request` allows deletions of topics. That is audited even if permission checks are off.
pub(super) fn allows_deletions(request: &pb::AlterClusterConfigRequest) -> bool {
    !request.validate_only && lifts(DELETE_TOPIC_ENABLE, "false", &request.set, &request.unset)
}

/// Returns whether a request unsets `key`, or gives it another value than `guarding`.
fn lifts(key: &str, guarding: &str, set: &[pb::ConfigEntry], unset: &[String]) -> bool {
    unset.iter().any(|unset| unset == key)
        || set.iter().any(|entry| entry.key == key && !entry.value.trim().eq_ignore_ascii_case(guarding))
}

/// Checks that `caller` has a copier's permissions on `topic`, if its request names a `mirror`.
pub(super) fn check_copier(caller: &Caller, topic: &str, mirror: &str) -> Result<(), Error> {
    if mirror.is_empty() {
        return Ok(());
    }
    caller.check(Operation::Write, Resource::Topic(topic))?;
    caller.check(Operation::Alter, Resource::Topic(topic))
}
