//! Removes committed offsets that are no longer needed: those of deleted topics, and old ones of partitions without
//! records.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use flowstone_coordination::groups::commands::{GroupCommand, GroupReply, offsets};
use flowstone_coordination::groups::kept::KeptOffsets;
use flowstone_coordination::groups::state::GroupTable;
use flowstone_coordination::groups::unread::ExpiredTopics;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::{Timestamp, TopicId};

use super::{Driver, stocks};
use crate::coordinator_routing::submit;
use crate::groups::classic_members::read_topics;
use crate::groups::led::LedGroups;
use crate::node::Node;

/// Maximum number of records that one command for removing expired offsets may write.
const SWEEP_RECORDS_MAX: usize = 1_000;

impl Driver {
    /// Returns deleted topics for which groups still have committed offsets. Some of them may be able to come back.
    ///
    /// Reads the committed offsets first and the metadata second. In the opposite order, a topic created between the
    /// two reads would be mistaken for a deleted one.
    pub(super) fn unknown_topics(&self) -> Vec<TopicId> {
        let committed: HashSet<TopicId> = self
            .led
            .view
            .with(|table| table.groups().flat_map(|(_, group)| group.offsets.keys().map(|tp| tp.topic)).collect());
        self.node.table.with(|table| committed.into_iter().filter(|topic| table.topic(*topic).is_none()).collect())
    }

    /// Removes the committed offsets of deleted topics, in several steps if there are many. If a step fails, the next
    /// call of this function removes the remaining offsets.
    pub(super) async fn forget_deleted_topics(&mut self) {
        // A topic that can come back keeps its offsets. Its purge is reported as another deletion.
        self.node.table.with(|table| self.deleted_topics.retain(|topic| table.topic_or_deleted(*topic).is_none()));
        let is_left = |table: &GroupTable| {
            table.groups().any(|(_, group)| group.offsets.keys().any(|tp| self.deleted_topics.contains(&tp.topic)))
        };
        while !self.deleted_topics.is_empty() && self.led.view.with(is_left) {
            match self.submit(GroupCommand::ForgetTopics(self.deleted_topics.iter().copied().collect())).await {
                Ok(PartitionReply::Groups(GroupReply::More)) => {}
                Ok(_) => break,
                Err(error) => {
                    tracing::debug!(%error, "cannot remove the offsets of deleted topics; retrying later");
                    return;
                }
            }
        }
        self.deleted_topics.clear();
    }

    /// Returns, for each consumer group, the topics whose committed offsets may expire, because no member has read
    /// these topics for the whole of `group.offsets_retention`.
    fn expired_topics(&mut self) -> ExpiredTopics {
        let now = Instant::now();
        let unread = &mut self.unread;
        let names: Vec<Arc<str>> = self.led.view.with(|table| {
            unread.retain(|name| table.group(name).is_some());
            table.groups().map(|(name, _)| Arc::clone(name)).collect()
        });
        // Reads one group at a time, because the coordinator has to wait while its table is read.
        for name in &names {
            self.update_unread(name, now);
        }
        self.unread.expired(self.node.config.group.offsets_retention, now)
    }

    /// Records the topics for which group `name` has committed offsets but no consumer, so that those offsets can
    /// expire.
    pub(super) fn update_unread(&mut self, name: &Arc<str>, now: Instant) {
        let Some(group) = self.led.view.with(|table| table.shared_group(name)) else { return };
        if group.has_classic_members() {
            self.unread.update_classic(name, &group, read_topics(&self.node, &group).as_ref(), now);
        } else {
            self.unread.update(name, &group, now);
        }
        // No member can read a deleted topic, so its offsets wait for its return or its purge.
        let deleted = self.node.table.with(|table| Arc::clone(table.deleted_topics()));
        self.unread.excuse(name, |topic| deleted.get(topic).is_some());
    }

    /// Begins to remove what has expired, unless the previous removal still runs.
    pub(super) fn begin_sweep(&mut self) {
        let unread = Arc::new(self.expired_topics());
        while self.sweeping.try_join_next().is_some() {}
        if let Some(by) = self.node.clock.earliest()
            && self.sweeping.is_empty()
            && self.led.view.with(|table| offsets::is_due(table, &unread, &KeptOffsets::default(), by))
        {
            self.sweeping.spawn(sweep(Arc::clone(&self.node), Arc::clone(&self.led), unread, by));
        }
    }
}

/// Removes what had expired at the time `by`, except for the offsets of partitions that still have records.
async fn sweep(node: Arc<Node>, led: Arc<LedGroups>, unread: Arc<ExpiredTopics>, by: Timestamp) {
    let in_question = led.view.with(|table| KeptOffsets::in_question(table, by));
    let stocks = stocks::ask(&node, in_question).await;
    let kept = Arc::new(led.view.with(|table| KeptOffsets::decide(table, stocks)));
    while led.view.with(|table| offsets::is_due(table, &unread, &kept, by)) {
        let (unread, kept) = (Arc::clone(&unread), Arc::clone(&kept));
        let command =
            PartitionCommand::Groups(GroupCommand::Expire { records_max: SWEEP_RECORDS_MAX, unread, kept, by });
        match submit(&node, InternalTopic::Groups, &led.partition, command).await {
            Ok(PartitionReply::Groups(GroupReply::Expired { more: true })) => {}
            Ok(_) => return,
            Err(error) => {
                tracing::debug!(%error, "cannot remove expired offsets; retrying later");
                return;
            }
        }
    }
}
