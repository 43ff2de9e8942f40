//! Keeps a drain from reporting an empty broker while deleted topics need its files.

use crate::failure::Outcome;
use flowstone_client::{Admin, ErrorCode};

/// Fails if a deleted topic could not come back without the drained broker `id`. Their files do not move.
pub(super) async fn check_deleted_topics(admin: &Admin, id: i32) -> Outcome {
    let has_files = match admin.list_deleted_topics(None).await {
        Ok(listed) => listed.topics.iter().any(|topic| topic.brokers.contains(&id)),
        // COMPAT(0.4.0): It keeps no deleted topics.
        Err(error) if error.code() == ErrorCode::Unsupported => false,
        Err(error) => return Err(error.into()),
    };
    if has_files {
        admin.plan_decommission(id).await?;
    }
    Ok(())
}
