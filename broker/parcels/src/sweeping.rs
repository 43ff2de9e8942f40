//! The controller's sweep, which deletes the parcels that crashes and late puts have left in the bucket.

use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_broker_node::node::Node;
use flowstone_parcels::{Sweep, folder};
use futures::{StreamExt, stream};

use crate::bucket::Bucket;

/// Time between two checks whether a sweep is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of a sweep's deletes that run at the same time.
const DELETES_MAX: usize = 16;

/// Sweeps every `parcels.sweep_interval` while this broker is the controller. Never returns.
pub(crate) async fn run(node: &Node, bucket: &Bucket) {
    let (mut sweep, mut swept_at) = (Sweep::new(node.cluster), Instant::now());
    let mut ticks = beat::interval(LOOK_EVERY);
    loop {
        ticks.tick().await;
        let interval = || node.table.with(|table| table.config().parcel_times().sweep_interval);
        if !node.control.leads() || swept_at.elapsed() < interval() {
            continue;
        }
        if let Some(names) = bucket.list(&folder(node.cluster)).await {
            let left = sweep.listed(names);
            if !left.is_empty() {
                tracing::info!(parcels = left.len(), "deleting the parcels that are left in the bucket");
            }
            stream::iter(left).for_each_concurrent(DELETES_MAX, |name| async move { bucket.delete(&name).await }).await;
        }
        swept_at = Instant::now();
    }
}
