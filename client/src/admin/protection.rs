//! Tells from a topic's description which requests the cluster would refuse to protect the topic.

use flowstone_protocol::protection;

use super::TopicDescription;
use crate::error::Result;

impl TopicDescription {
    /// Checks that no guard forbids deleting the topic. Sends no request, and does not check permissions.
    ///
    /// # Errors
    /// `TOPIC_PROTECTED` or `TOPIC_DELETION_DISABLED`, as a deletion would return.
    pub fn check_may_delete(&self) -> Result<()> {
        Ok(protection::check_deletion(&self.name, self.protected, self.deletion_disabled)?)
    }

    /// Checks that the topic's protection does not forbid a trim, like [`Self::check_may_delete`].
    ///
    /// # Errors
    /// `TOPIC_PROTECTED`.
    pub fn check_may_trim(&self) -> Result<()> {
        Ok(protection::check_trim(&self.name, self.protected)?)
    }

    /// Checks that the topic's protection lets each partition have `replicas` replicas, like
    /// [`Self::check_may_delete`].
    ///
    /// # Errors
    /// `TOPIC_PROTECTED`.
    pub fn check_may_resize(&self, replicas: usize) -> Result<()> {
        let most = self.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or_default();
        Ok(protection::check_replicas(&self.name, self.protected, most, replicas)?)
    }
}
