//! Counts the use of the shared limits that this broker enforces: as a leader, as the controller, and for its clients.

use std::cmp::Reverse;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::limits::{Detail, Limit, LimitUse, count};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::MachineView;
use flowstone_coordination::schemas::commands::Limits;
use flowstone_protocol::pb;

use crate::node::Node;
use crate::partitions::open::{LocalReplica, OpenPartition};

/// Returns the limits of the schema registry.
pub fn schema_limits(node: &Node) -> Limits {
    let overrides = &node.limits.overrides;
    Limits {
        versions: overrides.or(Limit::SchemaVersions, node.config.limits.schemas),
        bytes: overrides.or(Limit::SchemaBytes, node.config.limits.schema_bytes),
    }
}

/// Returns this broker's limits with their largest users, for the controller.
pub(crate) async fn report(node: &Node) -> Vec<pb::LimitUse> {
    let uses = of_this_broker(node, Detail::Users);
    // Sorting 100 000 names would hold up the requests of this thread.
    let sorting = tokio::task::spawn_blocking(move || uses.into_iter().map(LimitUse::into_pb).collect());
    sorting.await.unwrap_or_default()
}

/// Returns each limit once, in the place where it is fullest.
pub(crate) fn of_this_broker(node: &Node, detail: Detail) -> Vec<LimitUse> {
    let mut uses = of_led_partitions(node, detail);
    uses.extend(node.limits.uses_of_parts(detail));
    if node.control.leads() {
        // The copy keeps the table's lock free during the count.
        let table = node.table.with(MetadataTable::clone);
        uses.extend(count::topics(&table, detail));
        uses.extend(count::queues(&table, detail));
        uses.extend(count::access(table.access(), detail));
    }
    uses.sort_by_key(|counted| (counted.limit, Reverse(counted.fill())));
    uses.dedup_by_key(|counted| counted.limit);
    uses
}

fn of_led_partitions(node: &Node, detail: Detail) -> Vec<LimitUse> {
    let replicas = node.replicas.all();
    let led = replicas.iter().filter_map(|(_, replica)| match replica {
        LocalReplica::Open(partition) if partition.replica.status().is_ready() => Some(&**partition),
        _ => None,
    });
    let mut uses = Vec::new();
    let mut of_records = Vec::new();
    let mut of_groups = Vec::new();
    let mut of_transactions = Vec::new();
    for partition in led {
        match &partition.view {
            MachineView::Records(counts) => of_records.push((&*partition.topic, &**counts)),
            MachineView::Groups(view) => of_groups.push((partition, view)),
            MachineView::Transactions(view) => of_transactions.push((partition, view)),
            MachineView::Schemas(view) => {
                uses.extend(view.with(|table| count::schemas(table, schema_limits(node), detail)));
            }
        }
    }
    uses.extend(count::transactions_in(&of_records, detail));
    uses.extend(fullest(&of_transactions, count::transactional_ids, detail));
    uses.extend(fullest(&of_groups, count::groups, detail));
    uses.extend(fullest(&of_groups, count::group_members, detail));
    uses.extend(fullest(&of_groups, count::group_offsets, detail));
    uses
}

/// Counts a limit in each coordinator, and collects users only in the fullest.
fn fullest<T>(
    coordinators: &[(&OpenPartition, &Published<T>)],
    count: fn(&T, Detail) -> LimitUse,
    detail: Detail,
) -> Option<LimitUse> {
    let (partition, view) =
        coordinators.iter().max_by_key(|(_, view)| view.with(|table| count(table, Detail::Totals).used))?;
    Some(view.with(|table| count(table, detail)).at(format!("{}/{}", partition.topic, partition.tp.partition)))
}
