//! Reads the settings `flowstone.protected` and `delete.topic.enable`. The commands of the metadata enforce them.

use std::collections::BTreeMap;

pub use flowstone_protocol::protection::{DELETE_TOPIC_ENABLE, PROTECTED};
use flowstone_protocol::{Error, ErrorCode};

/// Returns whether a topic with these settings of its own is protected.
pub fn is_protected(overrides: &BTreeMap<String, String>) -> bool {
    overrides.get(PROTECTED).is_some_and(|value| value == "true")
}

/// Returns whether a cluster with these settings forbids all deletions of topics.
pub fn is_deletion_disabled(settings: &BTreeMap<String, String>) -> bool {
    settings.get(DELETE_TOPIC_ENABLE).is_some_and(|value| value == "false")
}

/// Returns the error for `flowstone.protected` among the defaults of all topics.
pub(super) fn as_default() -> Error {
    let text = format!(
        "`{PROTECTED}` cannot be a default of all topics, because one change would then end the protection of all; set \
         it for each topic that needs it, or forbid all deletions with `{DELETE_TOPIC_ENABLE}=false`"
    );
    Error::new(ErrorCode::InvalidConfig, text)
}
