//! Makes a whole standby enforce permissions as its source does. Copied ACLs forbid nothing in an open cluster.

use flowstone_client::{AlterClusterConfig, Client};
use flowstone_coordination::config::cluster::SECURITY_ACCESS;

/// What has become of the destination's `security.access`. The texts are for people.
pub(super) enum Enforcement {
    Unchanged,
    Raised(String),
    Lacking(String),
}

/// Sets `security.access=enforce`, unless that would lock out the copier, or clients whose rights are not all copied.
pub(super) async fn raise(to: &Client, has_rights: bool, dry_run: bool) -> flowstone_client::Result<Enforcement> {
    if is_enforced(to).await? {
        return Ok(Enforcement::Unchanged);
    }
    let is_admin = to.security().who_am_i().await?.memberships.iter().any(|role| role == "Role:admin");
    if !is_admin || !has_rights {
        let remedy = if is_admin { "it has copied all rights" } else { "it logs in at `to` as an administrator" };
        return Ok(Enforcement::Lacking(format!(
            "only the source has `{SECURITY_ACCESS}=enforce`, so the destination may allow what the source forbids; the \
             copier sets it once {remedy}"
        )));
    }
    if !dry_run {
        to.admin().alter_cluster_config(AlterClusterConfig::new().set(SECURITY_ACCESS, "enforce")).await?;
    }
    Ok(Enforcement::Raised(format!("set `{SECURITY_ACCESS}` to enforce")))
}

async fn is_enforced(cluster: &Client) -> flowstone_client::Result<bool> {
    Ok(cluster
        .admin()
        .cluster_config()
        .await?
        .iter()
        .any(|setting| setting.key == SECURITY_ACCESS && setting.value == "enforce"))
}
