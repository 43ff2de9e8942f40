//! Finds out for how long an app corrects.

use std::time::Duration;

use flowstone_client::Client;

use super::setting;
use crate::layout::USUAL_RETENTION;
use crate::plan::Plan;
use crate::timestamp::millis;

/// Returns the longest `retention.ms` of the sources whose time matters.
pub(super) async fn longest_retention(client: &Client, plan: &Plan) -> i64 {
    let sources = plan.inputs.iter().filter(|input| input.is_timed && !input.is_shuffle());
    let settings = futures::future::join_all(sources.map(|input| setting(client, &input.topic, "retention.ms"))).await;
    millis(settings.iter().map(|setting| retention(setting.as_deref())).max().unwrap_or(USUAL_RETENTION))
}

fn retention(setting: Option<&str>) -> Duration {
    match setting.and_then(|text| text.parse::<i64>().ok()) {
        Some(time) => u64::try_from(time).map_or(Duration::MAX, Duration::from_millis),
        None => USUAL_RETENTION,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_retention_is_longest_and_unknown_is_a_week() {
        let found = [Some("-1"), Some("9223372036854775807"), Some("5000"), None].map(|it| millis(retention(it)));
        assert_eq!(found, [1 << 55, 1 << 55, 5000, 7 * 86_400_000]);
    }
}
