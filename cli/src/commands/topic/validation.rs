//! Warns of a setting of validation that has no effect.

use super::retention::value;
use crate::output::stdio::say;
use flowstone_client::TopicDescription;

/// Prints a warning if the topic asks for formats to be checked, but decodes neither keys nor values.
pub(super) fn warn_of_unchecked_formats(topic: &TopicDescription) {
    let is = |key, wanted| value(&topic.configs, key) == Some(wanted);
    let decodes = is("flowstone.schema.value", "full") || is("flowstone.schema.key", "full");
    if is("flowstone.schema.formats", "check") && !decodes {
        say(format_args!("warning: topic {} checks no formats until you set flowstone.schema.value=full", topic.name));
    }
}
