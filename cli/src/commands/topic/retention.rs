//! Prints how many records a change of settings would delete, for dry runs, and warns of a limit without effect.

use crate::failure::Outcome;
use crate::output;
use crate::output::stdio::say;
use crate::values::moment;
use flowstone_client::{Admin, ConfigValue, RetentionLoss, TopicDescription};

/// Returns the value of the setting `key`.
pub(super) fn value<'a>(configs: &'a [ConfigValue], key: &str) -> Option<&'a str> {
    configs.iter().find(|config| config.key == key).map(|config| config.value.as_str())
}

/// Prints the [warnings of a topic's local limits](local_limit_warnings).
pub(crate) fn warn_of_small_local_limit(topic: &TopicDescription) {
    local_limit_warnings(topic).iter().for_each(|warning| say(format_args!("warning: {warning}")));
}

/// Returns a warning for each local limit that is below a segment's size or age, since only closed segments go.
pub(crate) fn local_limit_warnings(topic: &TopicDescription) -> Vec<String> {
    if value(&topic.configs, "remote.storage.enable") != Some("true") {
        return Vec::new();
    }
    let number = |key| value(&topic.configs, key)?.parse::<i64>().ok().filter(|number| *number >= 0);
    let kept = |limit, segment| {
        let (limit, segment) = (number(limit)?, number(segment)?);
        (limit < segment).then_some(limit.saturating_add(segment))
    };
    let by_size = kept("local.retention.bytes", "segment.bytes").map(|bytes| {
        format!(
            "each partition of {} keeps up to {} on disk, because only whole segments go; set segment.bytes well below \
             local.retention.bytes",
            topic.name,
            output::bytes(bytes.unsigned_abs())
        )
    });
    let by_age = kept("local.retention.ms", "segment.ms").map(|ms| {
        format!(
            "records of {} stay on disk for up to {}, because only closed segments go; set segment.ms well below \
             local.retention.ms",
            topic.name,
            moment::span(ms)
        )
    });
    by_size.into_iter().chain(by_age).collect()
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
