//! Background task of the controller: counts what the spaces use, commits which limits are used up, and removes the
//! deleted topics of a space that needs their room.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::commands::SpaceCommand;
use flowstone_coordination::metadata::give_way::{self, Candidate, Reason};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::spaces::Space;
use flowstone_protocol::{Error, TopicId};
use futures::future::BoxFuture;

use super::count::{Count, Counted, deleted_in, sizes_of};
use super::decide;
use super::metrics::{Gauges, Row};
use crate::admin::give_way::purge_topics;
use crate::node::Node;

/// Time between two counts. A space can pass a limit by what it adds in this time.
const PAUSE: Duration = Duration::from_secs(2);

/// The disk space of the deleted topics that a count has seen. It is `None` until the next count, because a replica
/// that is being closed has larger files than it keeps.
type Sizes = BTreeMap<TopicId, Option<u64>>;

/// Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    let gauges = Gauges::default();
    node.metrics.watch(gauges.clone());
    Box::pin(async move {
        let mut sizes = Sizes::new();
        loop {
            beat::sleep(PAUSE).await;
            let rows = match node.control.leads() && node.table.with(|table| !table.spaces().is_empty()) {
                true => look(&node, &mut sizes).await,
                false => Vec::new(),
            };
            gauges.show(rows);
        }
    })
}

async fn look(node: &Node, sizes: &mut Sizes) -> Vec<Row> {
    let table = node.table.with(MetadataTable::clone);
    let with_names = table.spaces().all().any(|it| it.limits.groups.or(it.limits.transactional_ids).is_some());
    let count = Count::of(node, &table, with_names).await;
    sizes.retain(|topic, _| table.deleted_topics().get(*topic).is_some());
    let spaces: Vec<Arc<Space>> = table.spaces().all().cloned().collect();
    let mut rows = Vec::new();
    for space in &spaces {
        let counted = count.of_space(space);
        if let Err(error) = store_fill(node, space, counted).await {
            tracing::debug!(%error, space = %space.name, "cannot store whether a space is full; trying again");
        }
        rows.extend(Row::of(space, table.partitions_in(space), counted));
    }
    for space in &spaces {
        if let Err(error) = make_room(node, &table, space, count.of_space(space).disk.count, sizes).await {
            tracing::debug!(%error, space = %space.name, "cannot remove deleted topics of a space; trying again");
        }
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

/// Purges deleted topics of `space` until they fit under its limit beside the `living` bytes.
async fn make_room(
    node: &Node,
    table: &MetadataTable,
    space: &Space,
    living: u64,
    sizes: &mut Sizes,
) -> Result<(), Error> {
    let Some(limit) = space.limits.disk_bytes else { return Ok(()) };
    let (mut settled, mut known, mut is_measured) = (Vec::new(), 0, true);
    for deleted in deleted_in(table, space) {
        match sizes.get(&deleted.topic.id).copied() {
            Some(size) => {
                settled.push(deleted);
                known += size.unwrap_or_default();
                is_measured &= size.is_some();
            }
            None => sizes.extend([(deleted.topic.id, None)]),
        }
    }
    if settled.is_empty() || (is_measured && living + known <= limit) {
        return Ok(());
    }
    // A purge cannot be undone, so it never rests on remembered sizes.
    let measured = sizes_of(node, &settled).await;
    sizes.extend(measured.iter().map(|(topic, bytes)| (*topic, Some(*bytes))));
    let needed = (living + measured.values().sum::<u64>()).saturating_sub(limit);
    let mut candidates = Vec::new();
    for it in &settled {
        candidates.push(Candidate { id: it.topic.id, deletion: &it.deletion, size: measured[&it.topic.id] });
    }
    let victims = give_way::chosen(candidates.into_iter(), needed);
    let is_unchanged =
        node.table.with(|now| now.spaces().named(&space.name).is_some_and(|it| it.to_pb() == space.to_pb()));
    if is_unchanged { purge_topics(node, &victims, Reason::SpaceDisk).await } else { Ok(()) }
}
