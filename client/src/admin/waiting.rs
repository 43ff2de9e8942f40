//! Ends the wait of brokers whose data directories may be older copies.

use flowstone_protocol::pb;

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Lets the cluster elect leaders without `broker`, whose data is gone for good. Other brokers wait for it if their
    /// data directories may be older copies, as after a reboot. **If they are, the records that only `broker` has are
    /// lost.**
    ///
    /// Returns the brokers that may have waited. Works without a controller. Needs the permission `alter` on the
    /// cluster.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if there is no such broker.
    pub async fn stop_waiting(&self, broker: i32) -> Result<Vec<i32>> {
        Ok(self.cluster.call_admin(&pb::StopWaitingRequest { broker_id: broker }).await?.broker_ids)
    }
}
