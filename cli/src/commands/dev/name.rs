//! Names the cluster of `flowstone dev`, so that its console is not taken for that of another cluster.

use flowstone_client::{AlterClusterConfig, Client};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(10);

/// Sets the name `dev` through the broker at `server`, unless the cluster has a name. A cluster works without one, so
/// a failure is ignored.
pub(super) async fn give(server: &str) {
    let naming = async {
        let admin = Client::connect(server).await?.admin();
        if admin.describe_cluster().await?.cluster_name.is_none() {
            admin.alter_cluster_config(AlterClusterConfig::new().set("cluster.name", "dev")).await?;
        }
        Ok::<_, flowstone_client::Error>(())
    };
    let _ = tokio::time::timeout(PATIENCE, naming).await;
}
