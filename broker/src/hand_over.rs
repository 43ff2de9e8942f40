//! Transfers a broker's leaderships to other brokers before it stops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::cluster::controller_client::ControllerClient;
use flowstone_broker_node::cluster::unfit;
use flowstone_broker_node::partitions::calls;
use flowstone_broker_node::partitions::hand_over::heir;
use flowstone_broker_node::partitions::open::{LocalReplica, LocalReplicas, OpenPartition};
use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_coordination::metadata::unfit::UnfitBrokers;
use flowstone_protocol::{BrokerId, Error};
use flowstone_replication::Role;
use futures::StreamExt;
use tokio::sync::watch;

/// Maximum number of partitions whose leadership is transferred at the same time.
const AT_ONCE: usize = 64;

/// Transfers this broker's leaderships to other brokers, so that after a planned shutdown no partition has to wait for
/// an election timeout. The leadership of the metadata log is transferred last. Gives up after the duration `within`;
/// this broker then leads the remaining partitions until it stops. Leaves out partitions that would have no majority
/// without the `lost` brokers, to which the connection has ended.
pub(crate) async fn hand_over(
    control: &ControllerClient,
    replicas: &LocalReplicas,
    lost: &watch::Receiver<BTreeSet<BrokerId>>,
    within: Duration,
) {
    let led = |metadata: bool| -> Vec<Arc<OpenPartition>> {
        let open = replicas.all().into_iter().filter_map(|(tp, slot)| match slot {
            LocalReplica::Open(partition) if (tp == METADATA_PARTITION) == metadata => Some(partition),
            _ => None,
        });
        let leads = |partition: &Arc<OpenPartition>| {
            partition.has_peers() && matches!(partition.replica.status().role, Role::Leader | Role::Elected)
        };
        open.filter(leads).collect()
    };
    let unfit = &unfit::brokers(control);
    let handing = async {
        for metadata in [false, true] {
            futures::stream::iter(led(metadata))
                .for_each_concurrent(AT_ONCE, |partition| async move {
                    if let Err(error) = transfer(control, unfit, &partition, lost.clone()).await {
                        tracing::debug!(tp = %partition.tp, %error, "cannot transfer a leadership before shutdown");
                    }
                })
                .await;
        }
    };
    if tokio::time::timeout(within, handing).await.is_err() {
        tracing::warn!(
            ?within,
            "cannot transfer the leadership of some partitions: they have no leader until another replica is elected \
             or this broker is back"
        );
    }
}

/// Transfers the leadership of one partition. Gives up as soon as too few voters are left for a new leader to work,
/// as when a whole cluster stops: the transfer would probably end only with its timeout.
async fn transfer(
    control: &ControllerClient,
    unfit: &UnfitBrokers,
    partition: &OpenPartition,
    mut lost: watch::Receiver<BTreeSet<BrokerId>>,
) -> Result<(), Error> {
    let view = calls::group(&partition.replica).await?;
    let (voters, to) = (partition.brokers_of(&view.membership.voters), heir(control, partition.tp, &view, unfit));
    tokio::select! {
        biased;
        Ok(_) = lost.wait_for(|lost| too_few_are_left(&voters, lost)) => {
            tracing::debug!(tp = %partition.tp, "not transferring a leadership: too few voters can be reached");
            Ok(())
        }
        result = calls::transfer(&partition.replica, to) => result,
    }
}

/// Returns whether a voter is lost, and the voters that remain after this broker stops are not a majority. `voters` are
/// the brokers of all voters, including this broker.
fn too_few_are_left(voters: &[BrokerId], lost: &BTreeSet<BrokerId>) -> bool {
    let missing = voters.iter().filter(|voter| lost.contains(voter)).count();
    missing > 0 && 2 * (missing + 1) >= voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_is_awaited_unless_lost_voters_leave_no_majority() {
        let cases: [(i32, &[i32], bool); 9] = [
            (2, &[], false),
            (2, &[2], true),
            (3, &[], false),
            (3, &[4, 5], false),
            (3, &[3], true),
            (4, &[2], true),
            (5, &[2], false),
            (5, &[2, 6], false),
            (5, &[2, 3], true),
        ];
        for (voters, lost, expected) in cases {
            let voters: Vec<_> = (1..=voters).map(BrokerId::new).collect();
            let lost = lost.iter().copied().map(BrokerId::new).collect();
            assert_eq!(too_few_are_left(&voters, &lost), expected, "{voters:?} without {lost:?}");
        }
    }
}
