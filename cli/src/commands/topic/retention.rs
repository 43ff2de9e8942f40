//! Prints how many records a shorter retention would delete, for dry runs, and warns of a limit without effect.

use crate::failure::Outcome;
use crate::output;
use crate::output::stdio::say;
use flowstone_client::{Admin, ConfigValue, RetentionLoss, TopicDescription};

/// Returns the value of the setting `key`.
pub(super) fn value<'a>(configs: &'a [ConfigValue], key: &str) -> Option<&'a str> {
    configs.iter().find(|config| config.key == key).map(|config| config.value.as_str())
}

/// Prints a warning if the topic's local limit in bytes is smaller than a segment, since only whole segments go.
pub(super) fn warn_of_small_local_limit(topic: &TopicDescription) {
    let bytes = |key| value(&topic.configs, key)?.parse::<u64>().ok();
    if value(&topic.configs, "remote.storage.enable") == Some("true")
        && let (Some(limit), Some(segment)) = (bytes("local.retention.bytes"), bytes("segment.bytes"))
        && limit < segment
    {
        say(format_args!(
            "warning: each partition of {} keeps up to {} on disk, because only whole segments go; set segment.bytes \
             well below local.retention.bytes",
            topic.name,
            output::bytes(limit + segment)
        ));
    }
}

/// Prints which topics would lose records if the cluster's settings changed to `after`.
pub(crate) async fn tell_for_cluster(admin: &Admin, after: &[ConfigValue]) -> Outcome {
    admin.retention_losses(after).await?.iter().for_each(print);
    Ok(())
}

/// Prints and returns how many records a topic would lose with the settings of `after`, if any.
pub(super) async fn tell(admin: &Admin, after: &TopicDescription) -> Vec<RetentionLoss> {
    admin.retention_loss(after).await.into_iter().inspect(print).collect()
}

fn print(loss: &RetentionLoss) {
    say(format_args!("dry run: {}", loss.message));
}
