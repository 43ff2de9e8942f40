//! Finds out whether the cluster allows the format with corrections, and for how long the app corrects.

use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_client::{AlterTopic, Client, ErrorCode};

use super::setting;
use crate::error::Result;
use crate::layout::USUAL_RETENTION;
use crate::plan::{Plan, manifest_topic};
use crate::timestamp::millis;

/// Why an app keeps the format without corrections.
#[derive(Clone, Copy)]
pub(super) enum Hindrance {
    Level,
    Permission,
    OtherProcesses,
}

/// Returns `None` if the cluster has the feature level for corrections.
pub(super) async fn hindrance(client: &Client, app: &str) -> Result<Option<Hindrance>> {
    match client.admin().feature_level().await? {
        Some(level) => Ok((!gates::STREAM_CORRECTIONS.is_open_at(level)).then_some(Hindrance::Level)),
        None => hindrance_by_dry_run(client, app).await,
    }
}

/// Asks whether the app's own topic could get a setting of level 4. This is for brokers of release 0.3.0, which can have
/// that level, but report it only to a client that may describe the cluster.
// COMPAT(0.3.0): Its brokers do not tell every client the feature level.
async fn hindrance_by_dry_run(client: &Client, app: &str) -> Result<Option<Hindrance>> {
    let change = AlterTopic::new(manifest_topic(app)).set("flowstone.key.partitioner", "murmur2").validate_only(true);
    match client.admin().alter_topic(change).await {
        Ok(_) => Ok(None),
        Err(error) if error.code() == ErrorCode::InvalidConfig => Ok(Some(Hindrance::Level)),
        Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(Some(Hindrance::Permission)),
        Err(error) => Err(error.into()),
    }
}

impl Hindrance {
    /// Returns what the user has to do.
    pub(super) fn remedy(self, app: &str) -> String {
        let restart = "stop all processes of the app, then start them again";
        match self {
            Self::Level => format!("The cluster needs feature level 4: once its upgrade is finished, {restart}"),
            Self::Permission => format!(
                "It cannot tell whether the cluster has feature level 4: allow it `all --topic '{app}.*'`, {restart}"
            ),
            Self::OtherProcesses => format!("Other processes run with the earlier format: {restart}"),
        }
    }

    pub(super) fn warn(self, app: &str) {
        tracing::warn!(
            "app `{app}` keeps the format of release 0.2.0, and so corrects no result: a pause can make records late, and a \
             lookup gets the newest value. {}",
            self.remedy(app)
        );
    }
}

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
