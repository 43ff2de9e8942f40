//! Who uses a topic, which of its bytes cross racks, and who is connected. [`Admin`] has the calls.
//!
//! Each answer has a [`Coverage`], which says what it may lack. A list or a sum that would lack a broker's share fails
//! with `TIMED_OUT`; see [`Admin::accepting_partial_usage`]. A window may be up to 90 days long.
//!
//! ```no_run
//! # async fn run(admin: flowstone_client::Admin) -> flowstone_client::Result<()> {
//! use flowstone_client::usage::Verdict;
//!
//! let month = std::time::Duration::from_secs(30 * 24 * 3600);
//! for topic in admin.list_topic_use(month).await?.topics {
//!     if topic.verdict == Verdict::Unused {
//!         println!("nobody needs {}", topic.topic);
//!     }
//! }
//! # Ok(())
//! # }
//! ```

mod answers;
mod racks;

use std::time::Duration;

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use crate::admin::Admin;
use crate::error::{Error, ErrorCode, Result};

pub use answers::{
    Activity, Connection, Connections, Coverage, ReaderGroup, SpaceTraffic, SpaceUsage, TopicClient, TopicClients,
    TopicUse, TopicUses, UserTraffic, Verdict,
};
pub use racks::{DirectBytes, RackBytes, RackTraffic, TopicRackTraffic};

impl Admin {
    /// Returns an `Admin` whose lists and sums of usage leave out the brokers that are down, instead of
    /// failing. Each answer names those brokers.
    #[must_use]
    pub fn accepting_partial_usage(&self) -> Self {
        let mut admin = self.clone();
        admin.accepts_partial_usage = true;
        admin
    }

    /// Lists who has written and read `topics` within the last `window`, and the groups that read them. Needs the
    /// permission `alter` on each topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_REQUEST` for no topic, more than 1000, or too long a window.
    pub async fn list_topic_clients(&self, topics: &[&str], window: Duration) -> Result<TopicClients> {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        self.list_topic_clients_boxed(pb::ListTopicClientsRequest { topics, window_ms: window_ms(window) }).await
    }

    #[inline(never)]
    fn list_topic_clients_boxed(&self, request: pb::ListTopicClientsRequest) -> BoxFuture<'_, Result<TopicClients>> {
        Box::pin(async move {
            let listed = TopicClients::from_pb(self.cluster().call_admin(&request).await?);
            check_is_whole(self, &listed.coverage.silent_brokers, &listed.coverage.old_brokers)?;
            Ok(listed)
        })
    }

    /// Says of each topic that the caller may describe whether anybody has used it within the last `window`. The copier
    /// of a mirror does not count.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for too long a window.
    pub async fn list_topic_use(&self, window: Duration) -> Result<TopicUses> {
        self.list_topic_use_boxed(pb::ListTopicUseRequest { window_ms: window_ms(window) }).await
    }

    #[inline(never)]
    fn list_topic_use_boxed(&self, request: pb::ListTopicUseRequest) -> BoxFuture<'_, Result<TopicUses>> {
        Box::pin(async move { self.cluster().call_admin(&request).await.map(TopicUses::from_pb) })
    }

    /// Sums the bytes of the last `window` by space and by user. Without `describe` on the cluster, the answer has only
    /// the caller's own spaces.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for too long a window.
    pub async fn sum_space_usage(&self, window: Duration) -> Result<SpaceUsage> {
        self.sum_space_usage_boxed(pb::SumSpaceUsageRequest { window_ms: window_ms(window) }).await
    }

    #[inline(never)]
    fn sum_space_usage_boxed(&self, request: pb::SumSpaceUsageRequest) -> BoxFuture<'_, Result<SpaceUsage>> {
        Box::pin(async move {
            let usage = SpaceUsage::from_pb(self.cluster().call_admin(&request).await?);
            check_is_whole(self, &usage.coverage.silent_brokers, &usage.coverage.old_brokers)?;
            Ok(usage)
        })
    }

    /// Lists the open connections of all brokers, or only those of `principal`, such as `User:billing`. Without
    /// `describe` on the cluster, the answer has only the caller's own.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for another principal, without that permission.
    pub async fn list_connections(&self, principal: Option<&str>) -> Result<Connections> {
        let principal = principal.unwrap_or_default().to_owned();
        self.list_connections_boxed(pb::ListConnectionsRequest { principal }).await
    }

    #[inline(never)]
    fn list_connections_boxed(&self, request: pb::ListConnectionsRequest) -> BoxFuture<'_, Result<Connections>> {
        Box::pin(async move {
            let listed = Connections::from_pb(self.cluster().call_admin(&request).await?);
            check_is_whole(self, &listed.silent_brokers, &listed.old_brokers)?;
            Ok(listed)
        })
    }
}

/// Fails if an answer lacks the share of a `silent` or an `old` broker, unless `admin` accepts that.
fn check_is_whole(admin: &Admin, silent: &[i32], old: &[i32]) -> Result<()> {
    let lacking: Vec<String> = silent.iter().chain(old).map(i32::to_string).collect();
    if lacking.is_empty() || admin.accepts_partial_usage {
        return Ok(());
    }
    let text = format!(
        "the answer would be incomplete, because broker(s) {} did not give their figures; start or \
         decommission them",
        lacking.join(", ")
    );
    Err(Error::new(ErrorCode::TimedOut, text))
}

/// Returns at least 1, because 0 would ask for the broker's default.
fn window_ms(window: Duration) -> i64 {
    i64::try_from(window.as_millis()).unwrap_or(i64::MAX).max(1)
}
