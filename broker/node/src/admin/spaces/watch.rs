//! Background task of the controller: counts what the spaces use, and commits which limits are used up.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::commands::SpaceCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::spaces::Space;
use flowstone_protocol::Error;
use futures::future::BoxFuture;

use super::count::{Count, Counted};
use super::decide;
use super::metrics::{Gauges, Row};
use crate::node::Node;

/// Time between two counts. A space can pass a limit by what it adds in this time.
const PAUSE: Duration = Duration::from_secs(2);

/// Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    let gauges = Gauges::default();
    node.metrics.watch(gauges.clone());
    Box::pin(async move {
        loop {
            beat::sleep(PAUSE).await;
            let rows = match node.control.leads() && node.table.with(|table| !table.spaces().is_empty()) {
                true => look(&node).await,
                false => Vec::new(),
            };
            gauges.show(rows);
        }
    })
}

async fn look(node: &Node) -> Vec<Row> {
    let table = node.table.with(MetadataTable::clone);
    let with_names = table.spaces().all().any(|it| it.limits.groups.or(it.limits.transactional_ids).is_some());
    let count = Count::of(node, &table, with_names).await;
    let spaces: Vec<Arc<Space>> = table.spaces().all().cloned().collect();
    let mut rows = Vec::new();
    for space in &spaces {
        let counted = count.of_space(space);
        if let Err(error) = store_fill(node, space, counted).await {
            tracing::debug!(%error, space = %space.name, "cannot store whether a space is full; trying again");
        }
        rows.extend(Row::of(space, table.partitions_in(space), counted));
    }
    rows
}

async fn store_fill(node: &Node, space: &Space, counted: Counted) -> Result<(), Error> {
    let fill = counted.fill(space);
    if fill == space.fill {
        return Ok(());
    }
    decide(node, SpaceCommand::Fill { name: space.name.clone(), limits: space.limits, fill }).await?;
    match (space.fill.disk, fill.disk) {
        (false, true) => tracing::warn!(
            space = %space.name,
            bytes = counted.disk.count,
            "a space has used up its disk space, so its producers are refused; see `flowstone space list`"
        ),
        (true, false) => tracing::info!(space = %space.name, "a space takes records again"),
        _ => {}
    }
    Ok(())
}
