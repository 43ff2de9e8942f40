//! A cluster's restore brings spaces back and checks no limit. A topic's restore is checked like a creation.

use flowstone_client::ErrorCode;
use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::spaces::{Limit, NewSpace};

use super::{assert_refused, kill_all, restore, send};
use crate::archive::support::{TestArchive, backup, client, cluster_id, create};
use crate::archive::world::until;

#[tokio::test(flavor = "multi_thread")]
async fn limits_refuse_no_restore_of_a_cluster_and_hold_after_it() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(1).await;
    let (before, old_id) = (client(&old).await, cluster_id(&old));
    create(&old, "ads.clicks", 3, &[]).await.expect("created");
    let ads = NewSpace::new("ads", "ads.").owner("Role:ads").limit(Limit::Partitions, 2);
    before.spaces().create(ads).await.expect("created");
    backup(&old).await;
    let beside = || RestoreTopic::new("ads.clicks").new_name("ads.copy").validate_only(true);
    assert_refused(before.archive().restore_topic(beside()).await, ErrorCode::PolicyViolation, &["--beyond-limits"]);
    before.archive().restore_topic(beside().beyond_limits(true)).await.expect("a plan");
    kill_all(&mut old).await;

    let (new, _) = archive.fresh(3).await;
    let warnings = restore(&new, RestoreCluster::new(old_id)).await.expect("restored").warnings;
    assert!(warnings.iter().any(|it| it.contains("beyond a limit") && it.contains("`ads`")), "{warnings:?}");
    let refusal = create(&new, "ads.more", 1, &[]).await.expect_err("refused");
    assert_eq!(refusal.code, flowstone_protocol::ErrorCode::PolicyViolation);

    // The count needs the answers of all brokers that lead a partition.
    let after = client(&new).await;
    send(&after, "ads.clicks", &["a"]).await;
    until("a whole count", async || match after.spaces().describe("ads").await {
        Ok(described) if described.used.disk_bytes > Some(0) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}
