//! A restore names what the old cluster had and the restore does not bring.

use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::security::{Acl, Operation, QuotaKind, Resource};
use flowstone_client::{ErrorCode, NewQueue};

use super::{assert_refused, restore};
use crate::archive::support::{TestArchive, backup, client, cluster_id, configure, create};

/// Returns each warning's kind and names, without the reason.
fn left_out(warnings: &[String]) -> Vec<&str> {
    let named = warnings.iter().filter_map(|warning| warning.strip_prefix("left out: ")?.split(';').next());
    named.filter(|it| !it.starts_with("audit")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_runs_name_each_kind_that_stays_behind() {
    let archive = TestArchive::new();
    let (old, _) = archive.enabled(1).await;
    let before = client(&old).await;
    let (admin, security) = (before.admin(), before.security());
    configure(&old, &[("cluster.name", "prod")]).await;
    create(&old, "orders", 1, &[]).await.expect("created");
    create(&old, "people", 1, &[("flowstone.key.index", "true"), ("cleanup.policy", "compact")])
        .await
        .expect("created");
    create(&old, "unarchived", 1, &[("remote.storage.enable", "false")]).await.expect("created");
    admin.move_partition("people", 0, &[1]).await.expect("pinned");
    admin.pause_autopilot().await.expect("paused");
    let queue = |name: &str| NewQueue::new(name).topic("orders");
    for name in ["deleted", "kept", "recreated"] {
        admin.create_queue(queue(name)).await.expect("created");
    }
    let acls = [
        Acl::allow("ann", Operation::Read, Resource::topic("*")),
        Acl::deny("ann", Operation::Read, Resource::topic("people")),
        Acl::allow("bob", Operation::Read, Resource::topic("people")),
    ];
    security.add_acls(acls).await.expect("added");
    security.set_quotas("ann", [(QuotaKind::BytesOut, 1 << 30)]).await.expect("set");
    let number = backup(&old).await.number;
    for name in ["deleted", "recreated"] {
        admin.delete_queue(name, true).await.expect("deleted");
    }
    admin.create_queue(queue("recreated")).await.expect("created");
    admin.delete_topic("orders").await.expect("deleted");

    let plan = async |request: RestoreTopic| {
        before.archive().restore_topic(request.backup(number).validate_only(true)).await.expect("a plan").warnings
    };
    assert_eq!(
        left_out(&plan(RestoreTopic::new("orders")).await),
        ["queues (`deleted`)", "progress of queues (`recreated`)"]
    );
    let pins = "pins (`people/0`)";
    let exposed = before.archive().restore_topic(RestoreTopic::new("people").new_name("copy")).await;
    assert_refused(exposed, ErrorCode::InvalidRequest, &["1 ACL(s) deny access to topic `people`"]);
    security.add_acls([Acl::deny("ann", Operation::Read, Resource::topic("copy"))]).await.expect("added");
    assert_eq!(
        left_out(&plan(RestoreTopic::new("people").new_name("copy")).await),
        ["ACLs (`allow User:bob read topic people`)", pins]
    );
    assert_eq!(left_out(&plan(RestoreTopic::new("unarchived").new_name("empty")).await), [""; 0]);

    let (new, _) = archive.fresh(1).await;
    client(&new).await.security().set_quotas("ann", [(QuotaKind::BytesIn, 1 << 20)]).await.expect("set");
    let planned = restore(&new, RestoreCluster::new(cluster_id(&old)).validate_only(true)).await.expect("a plan");
    let settings = "settings of the cluster (`cluster.name=prod`, `autopilot pause`)";
    assert_eq!(left_out(&planned.warnings), ["quotas (`User:ann`)", settings, pins]);
}
