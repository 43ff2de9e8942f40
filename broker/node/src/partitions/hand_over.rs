//! Moves the leaderships off this broker while it must not lead. [`crate::cluster::unfit`] has the reasons.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::group_goal::GroupGoal;
use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_coordination::metadata::unfit::{Unfit, UnfitBrokers};
use flowstone_protocol::{Error, ReplicaId, TopicPartition};
use flowstone_replication::{GroupStatus, Health};
use tokio::task::JoinSet;

use crate::cluster::controller_client::ControllerClient;
use crate::cluster::unfit;
use crate::partitions::calls::{group, transfer};
use crate::partitions::open::{LocalReplicas, Replica};

/// Interval at which an unfit broker looks for leaderships that it has gained.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Interval at which transfers are tried again, and at which a fit broker looks for replicas without disk space.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of transfers at the same time. Each takes a few round trips to a broker that may be slow.
const TRANSFERS_MAX: usize = 256;

/// Hands leaderships over whenever that is due. Never returns.
pub(super) async fn run(control: Arc<ControllerClient>, replicas: LocalReplicas) {
    let mut ticks = beat::interval(LOOK_EVERY);
    let changes = replicas.changes();
    let (mut seen, mut looked_at, mut had_any) = (None, Instant::now(), false);
    loop {
        ticks.tick().await;
        let unfit = Arc::new(unfit::brokers(&control));
        let state = Some((*changes.borrow(), Arc::clone(&unfit)));
        let is_urgent = state != seen && unfit.reason(control.me).is_some();
        if is_urgent || ((state != seen || had_any) && looked_at.elapsed() >= RETRY_EVERY) {
            had_any = hand_over_all(&control, &replicas, &unfit).await;
            (seen, looked_at) = (state, Instant::now());
        }
    }
}

/// Tries once to hand over each leadership that this broker must not keep. Returns whether there was any.
async fn hand_over_all(control: &Arc<ControllerClient>, replicas: &LocalReplicas, unfit: &Arc<UnfitBrokers>) -> bool {
    let due = replicas.open().into_iter().filter_map(|partition| {
        let status = partition.replica.status();
        let of_replica = (status.health == Health::DiskFull).then_some(Unfit::FullDisk);
        let reason = unfit.must_hand_over(control.me, partition.tp).max(of_replica)?;
        (status.is_ready() && partition.has_peers()).then(|| (partition.replica.clone(), reason))
    });
    let mut due: Vec<(Replica, Unfit)> = due.collect();
    // The controller goes first, because it has to record the other new leaders.
    due.sort_by_key(|(replica, _)| replica.tp() != METADATA_PARTITION);
    let had_any = !due.is_empty();
    let mut transfers = JoinSet::new();
    for (replica, reason) in due {
        if transfers.len() >= TRANSFERS_MAX {
            transfers.join_next().await;
        }
        let (control, unfit) = (Arc::clone(control), Arc::clone(unfit));
        transfers.spawn(async move {
            if let Err(error) = hand_over(&control, &replica, reason, &unfit).await {
                tracing::debug!(tp = %replica.tp(), %error, "cannot move a leadership off this broker, which {reason}");
            }
        });
    }
    while transfers.join_next().await.is_some() {}
    had_any
}

/// Transfers the leadership of `replica` to a better leader, if there is one.
async fn hand_over(
    control: &ControllerClient,
    replica: &Replica,
    reason: Unfit,
    unfit: &UnfitBrokers,
) -> Result<(), Error> {
    let (tp, view) = (replica.tp(), group(replica).await?);
    let Some(to) = successor(control, tp, &view, reason, unfit) else { return Ok(()) };
    transfer(replica, Some(to)).await?;
    match reason {
        Unfit::FullDisk => tracing::info!(%tp, "the disk is full: leadership moved to another broker"),
        _ => tracing::debug!(%tp, "moved a leadership off this broker, which {reason}"),
    }
    Ok(())
}

/// Returns the replica that should lead `tp` after this broker has stopped. Returns `None` if any voter will do, because
/// no other one is unfit, or if none is in sync.
pub fn heir(
    control: &ControllerClient,
    tp: TopicPartition,
    view: &GroupStatus,
    unfit: &UnfitBrokers,
) -> Option<ReplicaId> {
    let is_unfit = |broker| broker != control.me && unfit.reason(broker).is_some();
    let has_unfit = control
        .table
        .with(|table| table.partition(tp).is_some_and(|it| it.places().any(|place| is_unfit(place.broker))));
    has_unfit.then(|| successor(control, tp, view, Unfit::FailedDisk, unfit)).flatten()
}

/// Returns the best leader of `tp`, if it is better than one that is unfit for `reason`.
fn successor(
    control: &ControllerClient,
    tp: TopicPartition,
    view: &GroupStatus,
    reason: Unfit,
    unfit: &UnfitBrokers,
) -> Option<ReplicaId> {
    let goal = control.table.with(|table| Some(GroupGoal::of(table, tp, table.partition(tp)?)))?;
    match tp == METADATA_PARTITION {
        true => goal.successor(view, reason, &unfit.for_controller()),
        false => goal.successor(view, reason, unfit),
    }
}
