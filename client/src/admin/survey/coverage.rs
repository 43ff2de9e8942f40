//! Finds out whether the lists of several coordinators are complete together.
//!
//! A broker lists only the partitions of an internal topic that it leads, and names them. The client may not have heard
//! yet that one has moved, and then asks the wrong brokers.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use flowstone_api::unary::Unary;
use flowstone_protocol::pb::{self, CoordinatorKind};

use crate::admin::Admin;
use crate::cluster::coordinator::ask_all_coordinators;
use crate::error::{Error, ErrorCode, Result};

/// Pause before the coordinators are asked again, if their lists lack a partition.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// A kind of things that coordinators list.
#[derive(Clone, Copy)]
pub(in crate::admin) struct Listable {
    kind: CoordinatorKind,
    topic: &'static str,
    plural: &'static str,
}

pub(in crate::admin) const GROUPS: Listable =
    Listable { kind: CoordinatorKind::Group, topic: "__consumer_offsets", plural: "groups" };
pub(in crate::admin) const TRANSACTIONS: Listable =
    Listable { kind: CoordinatorKind::Transaction, topic: "__transaction_state", plural: "transactions" };

/// The partitions of an internal topic that the brokers have listed so far.
#[derive(Default)]
pub(in crate::admin) struct Coverage {
    /// Number of the topic's partitions; 0 if no broker knows the topic.
    pub(in crate::admin) partitions: usize,
    listed: HashSet<i32>,
}

impl Coverage {
    pub(in crate::admin) fn add(&mut self, of_broker: &pb::GroupCoverage) {
        self.partitions = self.partitions.max(usize::try_from(of_broker.partitions).unwrap_or(0));
        self.listed.extend(&of_broker.listed);
    }

    pub(in crate::admin) fn is_complete(&self) -> bool {
        self.partitions > 0 && self.listed.len() >= self.partitions
    }

    pub(in crate::admin) fn gap(&self, Listable { topic, plural, .. }: Listable) -> String {
        let (lacking, all) = (self.partitions - self.listed.len(), self.partitions);
        format!("{plural} may be missing: no coordinator answers for {lacking} of {all} partitions of {topic}")
    }
}

/// Describes what the lists with these coverages lack. Returns `None` if they are complete, or if a broker does not
/// tell, as one of release 0.5.0 does not for transactions.
pub(in crate::admin) fn gap_in<'a>(
    things: Listable,
    of_brokers: impl IntoIterator<Item = Option<&'a pb::GroupCoverage>>,
) -> Option<String> {
    let mut coverage = Coverage::default();
    for of_broker in of_brokers {
        coverage.add(of_broker?);
    }
    (coverage.partitions > 0 && !coverage.is_complete()).then(|| coverage.gap(things))
}

impl Admin {
    /// Asks all coordinators for their lists, and again until those cover every partition.
    ///
    /// # Errors
    /// `NO_LEADER` if they do not within the request timeout.
    pub(in crate::admin) async fn ask_until_covered<R: Unary>(
        &self,
        things: Listable,
        request: &R,
        coverage_of: fn(&R::Response) -> Option<&pb::GroupCoverage>,
    ) -> Result<Vec<R::Response>> {
        let deadline = Instant::now() + self.cluster.request_timeout();
        loop {
            let answers = ask_all_coordinators(&self.cluster, things.kind, request).await?;
            let Some(gap) = gap_in(things, answers.iter().map(coverage_of)) else { return Ok(answers) };
            if Instant::now() + ASK_EVERY >= deadline {
                return Err(Error::new(ErrorCode::NoLeader, format!("{gap}; try again")));
            }
            self.cluster.mark_stale(things.topic);
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_that_no_coordinator_has_loaded_is_a_gap() {
        let [even, odd, none] = [vec![0, 2], vec![1], vec![]].map(|listed| pb::GroupCoverage { partitions: 3, listed });
        assert_eq!(gap_in(GROUPS, [Some(&even), Some(&odd)]), None);
        assert!(gap_in(GROUPS, [Some(&even), Some(&none)]).is_some_and(|gap| gap.contains("1 of 3")));
        assert_eq!(gap_in(GROUPS, [Some(&even), None]), None, "a broker that does not tell");
    }
}
