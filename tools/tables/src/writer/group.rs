//! A writer's membership in the group `tables.NAME`, which divides the partitions and shows the table's lag.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Client, ErrorCode, Lease, LeaseHolder, LeaseState, StartAt};
use flowstone_erasure::TableMark;
use flowstone_tables::{ErrorKind, Progress, Result};
use tokio::sync::watch;

use super::settings::Settings;
use crate::topic::{cursor, of_cluster};

/// Time to wait for the coordinator. The table does not depend on its answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Group {
    client: Client,
    /// The same for all writers of one table.
    client_id: String,
    name: String,
    topic: String,
    /// `None` before joining, and after the membership has ended.
    holder: Option<LeaseHolder>,
    leases: BTreeMap<i32, Lease>,
    /// Whether the table's last erasure needs a person's help.
    pub(super) is_stuck: watch::Sender<bool>,
}

impl Group {
    pub(super) fn new(client: Client, settings: &Settings, location: &str) -> Self {
        let client_id = format!("flowstone-table-{:08x}", crc32fast::hash(location.as_bytes()));
        let name = format!("tables.{}", settings.table);
        let topic = settings.topic.clone();
        Self {
            client,
            client_id,
            name,
            topic,
            holder: None,
            leases: BTreeMap::new(),
            is_stuck: watch::Sender::new(false),
        }
    }

    /// Joins unless this writer is a member. Returns its partitions, after giving up those that the group wants back.
    pub(super) async fn join(&mut self) -> Result<Vec<i32>> {
        if self.holder.is_none() {
            self.leases.clear();
            self.check_members().await?;
            let member = self.client.group(&self.name).client_id(&self.client_id).topic(&self.topic);
            // The table has the positions. With a fixed start, the member looks none up.
            let holder = member.start_at(StartAt::Offset(0)).join_for_leases().await.map_err(of_cluster)?;
            // Another lake's writer may have joined at the same time.
            self.check_members().await?;
            self.holder = Some(holder);
        }
        self.leases.retain(|_, lease| lease.state() == LeaseState::Held);
        Ok(self.leases.keys().copied().collect())
    }

    /// Waits until this writer's partitions change. Dropping the future loses nothing.
    pub(super) async fn changed(&mut self) -> Result<()> {
        let Some(holder) = &mut self.holder else { return Ok(()) };
        let granted = holder.changed().await.inspect_err(|_| self.holder = None);
        let granted = granted.map_err(|why| ErrorKind::Unavailable.because(format!("group {}: {why}", self.name)))?;
        self.leases.extend(granted.into_iter().map(|lease| (lease.partition(), lease)));
        Ok(())
    }

    /// Commits the table's positions to the group, with how far it has erased. No writer reads them, and the next call
    /// makes up for a failure.
    pub(super) async fn show(&self, progress: &Progress) {
        let Some(holder) = &self.holder else { return };
        let mut positions = Vec::new();
        for (partition, lease) in &self.leases {
            let (to, is_stuck) =
                (progress.erased_to.get(partition).copied().unwrap_or_default(), *self.is_stuck.borrow());
            lease.set_metadata(TableMark { index: to.index, at_ms: to.at_ms, is_stuck }.to_string());
            positions.push((lease, cursor(progress.position(*partition))));
        }
        drop(tokio::time::timeout(ANSWER_TIMEOUT, holder.commit_all(&positions)).await);
    }

    /// Leaves the group. If that fails, the partitions move after the session timeout.
    pub(super) async fn leave(self) {
        drop(self.leases);
        if let Some(holder) = self.holder {
            drop(holder.leave(ANSWER_TIMEOUT).await);
        }
    }

    /// Two tables of one name in different lakes would each get only some of the partitions.
    async fn check_members(&self) -> Result<()> {
        let members = match self.client.admin().describe_group(&self.name).await {
            Err(error) if error.code() == ErrorCode::UnknownGroup => return Ok(()),
            described => described.map_err(of_cluster)?.members,
        };
        let Some(other) = members.iter().find(|member| member.client_id != self.client_id) else { return Ok(()) };
        Err(ErrorKind::Stopped.because(format!(
            "the group {} has a member at {} that does not write to this lake; stop it, or give this table another \
             name with `--table`",
            self.name, other.host
        )))
    }
}
