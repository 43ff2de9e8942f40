//! Places the replicas of new partitions on brokers that the user has chosen.

use flowstone_protocol::{BrokerId, Error, ErrorCode};

use super::super::change::{Assignment, PartitionEntry};
use super::super::placement::SeededRandom;
use super::super::table::{MetadataTable, ReplicaLocation};
use super::unknown_broker;

/// Creates the metadata of `count` new partitions with `replicas` replicas each. `assigned` lists, for each partition,
/// the brokers that the user chose. The partitions are pinned.
///
/// # Errors
/// `INVALID_REPLICATION_FACTOR` if `assigned` does not have `count` lists of `replicas` brokers each, or names a broker
/// that cannot take the replica.
pub(super) fn place_assigned(
    table: &MetadataTable,
    assigned: &[Vec<BrokerId>],
    count: u32,
    replicas: u32,
    draws: &mut SeededRandom,
) -> Result<Vec<PartitionEntry>, Error> {
    let refuse = |text: String| Error::new(ErrorCode::InvalidReplicationFactor, text);
    if assigned.len() != count as usize {
        let given = assigned.len();
        return Err(refuse(format!("{given} assignment(s) for {count} new partition(s); give one for each")));
    }
    assigned.iter().map(|brokers| place(table, brokers, replicas, draws).map_err(refuse)).collect()
}

fn place(
    table: &MetadataTable,
    brokers: &[BrokerId],
    replicas: u32,
    draws: &mut SeededRandom,
) -> Result<PartitionEntry, String> {
    if brokers.len() != replicas as usize {
        return Err(format!("a partition is assigned to {} broker(s); assign each to {replicas}", brokers.len()));
    }
    let (mut places, mut alive) = (Vec::<ReplicaLocation>::new(), 0);
    for &broker in brokers {
        let known = table.broker(broker).ok_or_else(|| unknown_broker(table, broker).message)?;
        if places.iter().any(|place| place.broker == broker) {
            return Err(format!("broker {broker} is named twice for one partition; name it once"));
        }
        if known.draining {
            return Err(format!("broker {broker} is draining and accepts no new replicas; name another one"));
        }
        alive += u32::from(!known.fenced);
        places.push(ReplicaLocation { broker, directory: known.directory, replica: draws.replica() });
    }
    if alive <= replicas / 2 {
        return Err(format!(
            "{alive} of a partition's {replicas} broker(s) are up, but it needs a majority to elect a leader; start \
             the others, or name other ones"
        ));
    }
    Ok(PartitionEntry::new(Assignment { is_pinned: true, ..Assignment::new(places) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::commands::MetadataCommand;
    use crate::metadata::testing::Cluster;

    #[test]
    fn assigned_brokers_need_a_live_majority_and_must_not_drain() {
        let mut cluster = Cluster::of(5);
        let drain =
            MetadataCommand::DrainBroker { broker: BrokerId::new(5), undo: false, seed: 1, validate_only: false };
        cluster.run(drain).expect("draining");
        cluster.fence(4);
        let placed = |brokers: &[i32]| {
            let brokers: Vec<BrokerId> = brokers.iter().copied().map(BrokerId::new).collect();
            let entry = place(cluster.table(), &brokers, brokers.len() as u32, &mut SeededRandom::from_seed(1));
            entry.map(|entry| entry.replicas().iter().map(|place| place.broker.get()).collect::<Vec<_>>())
        };
        assert_eq!(placed(&[4, 2, 1]), Ok(vec![4, 2, 1]));
        assert!(placed(&[4, 2]).is_err_and(|why| why.contains("needs a majority")));
        assert!(placed(&[1, 2, 5]).is_err_and(|why| why.contains("broker 5 is draining")));
    }
}
