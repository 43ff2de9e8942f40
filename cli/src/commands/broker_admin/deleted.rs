//! Keeps a drain from reporting an empty broker while deleted topics need its files.

use crate::failure::Outcome;
use flowstone_client::Admin;

/// Fails if a deleted topic could not come back without the drained broker `id`. Their files do not move.
pub(super) async fn check_deleted_topics(admin: &Admin, id: i32) -> Outcome {
    let deleted = admin.list_deleted_topics(None).await?.topics;
    if deleted.iter().any(|topic| topic.brokers.contains(&id)) {
        admin.plan_decommission(id).await?;
    }
    Ok(())
}
