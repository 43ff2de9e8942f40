//! Lets unused transactional ids expire early, at an operator's request.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_coordination::transactions::commands::{TransactionCommand, TransactionReply};
use flowstone_protocol::{Error, ErrorCode, Timestamp, pb};
use futures::future::BoxFuture;

use super::calls::odd_answer;
use super::led::led_tables;
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::{confirmed, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Maximum number of ids in one command. Their records take less than 3 MB.
const IDS_AT_ONCE: usize = 10_000;

/// Removes the chosen ids among those that this broker coordinates.
#[inline(never)]
pub fn forget<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::ForgetTransactionalIdsRequest,
) -> BoxFuture<'a, Result<pb::ForgetTransactionalIdsResponse, Error>> {
    Box::pin(async move {
        let own = Resource::TransactionalId(&request.prefix);
        let is_by_owner = caller.is_confined(Operation::Alter) && caller.as_owner_of(own).is_some();
        let (operation, resource) =
            if is_by_owner { (Operation::Write, own) } else { (Operation::Alter, Resource::Cluster) };
        caller.check_change(operation, resource, &request)?;
        // Within the space of the empty prefix, a prefix can lead into other spaces.
        let is_own = |id: Resource<'_>| caller.as_owner_of(id).is_some() && caller.may(Operation::Write, id);
        let is_chosen =
            |id: &str| id.starts_with(&request.prefix) && (!is_by_owner || is_own(Resource::TransactionalId(id)));
        let Some(unused_for) = request.unused_ms.map(Duration::from_millis) else {
            let text = "`unused_ms` is missing; say for how long the ids must have been unused";
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        };
        let mut response = pb::ForgetTransactionalIdsResponse::default();
        for (partition, view) in led_tables(node) {
            confirmed(node, InternalTopic::Transactions, &partition).await?;
            let now = time_of_age(node, unused_for)?;
            let mut matching = 0;
            let mut unused = Vec::new();
            view.with(|table| {
                for (id, transaction) in table.iter().filter(|(id, _)| is_chosen(id)) {
                    matching += 1;
                    if transaction.has_rested(unused_for, now) {
                        unused.push(Arc::clone(id));
                    }
                }
            });
            let forgotten = if request.validate_only {
                unused.len()
            } else {
                release(node, &partition, &unused, unused_for).await?
            };
            response.forgotten += forgotten as u64;
            response.kept += (matching - forgotten) as u64;
        }
        Ok(response)
    })
}

/// Returns the time at which the ids must have been `unused_for` that long. No clock has to confirm a time of zero, so
/// an operator can free ids whatever the clocks show.
fn time_of_age(node: &Node, unused_for: Duration) -> Result<Timestamp, Error> {
    if unused_for.is_zero() {
        return Ok(node.clock.stamp());
    }
    node.clock.earliest().ok_or_else(|| {
        let text = format!(
            "broker {} deletes nothing by age now, because a clock is in doubt; see `flowstone cluster health`, or use \
             `--unused-for 0s`, which also removes the ids of running producers",
            node.id
        );
        Error::new(ErrorCode::InvalidRequest, text)
    })
}

/// Returns how many of `ids` were removed. The coordinator keeps those that were used since they were chosen.
async fn release(
    node: &Node,
    partition: &OpenPartition,
    ids: &[Arc<str>],
    unused_for: Duration,
) -> Result<usize, Error> {
    let mut released = 0;
    for ids in ids.chunks(IDS_AT_ONCE) {
        let command = PartitionCommand::Transactions(TransactionCommand::Release { ids: ids.to_vec(), unused_for });
        match submit(node, InternalTopic::Transactions, partition, command).await? {
            PartitionReply::Transactions(TransactionReply::Released(count)) => released += count,
            _ => return Err(odd_answer()),
        }
    }
    Ok(released)
}
