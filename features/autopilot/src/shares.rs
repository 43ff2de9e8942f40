//! Sums up the load and the bytes that each broker has now. The planner counts where moves will put them instead.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::usage::Measured;
use flowstone_protocol::BrokerId;

use crate::loads::Loads;
use crate::{BAND_START, BYTES_FLOOR, LOAD_FLOOR};

/// Placement gets the sizes of partitions that are at least this large.
const LARGE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Share {
    pub(crate) load: f64,
    pub(crate) bytes: f64,
}

/// Returns the share of each live broker, and what placement needs to know.
pub(crate) fn sum_up(table: &MetadataTable, loads: &Loads) -> (BTreeMap<BrokerId, Share>, Measured) {
    let live: Vec<BrokerId> = table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
    let mut shares = vec![Share::default(); live.len()];
    let mut large = Vec::new();
    for topic in table.topics() {
        for ((tp, entry), measure) in topic.entries().zip(loads.of_topic(topic.id)) {
            let Some(measure) = measure else { continue };
            if measure.bytes >= LARGE_BYTES {
                large.push((tp, measure.bytes));
            }
            let leader = entry.leader().map(|leader| leader.broker);
            let voters = entry.is_changing().then(|| entry.voters());
            for place in voters.as_deref().unwrap_or(entry.replicas()) {
                let Ok(at) = live.binary_search(&place.broker) else { continue };
                let share = &mut shares[at];
                share.load += if leader == Some(place.broker) { measure.leader_load } else { measure.follower_load };
                share.bytes += measure.bytes as f64;
            }
        }
    }
    let shares: BTreeMap<BrokerId, Share> = live.into_iter().zip(shares).collect();
    let cores = |broker: BrokerId| f64::from(loads.heard(broker).map_or(1, |heard| heard.cores));
    let by_load = shares.iter().map(|(broker, share)| (*broker, share.load, cores(*broker))).collect::<Vec<_>>();
    let by_bytes = shares.iter().map(|(broker, share)| (*broker, share.bytes, 1.0)).collect::<Vec<_>>();
    let busy = &above_mean(&by_load, LOAD_FLOOR) | &above_mean(&by_bytes, BYTES_FLOOR);
    (shares, Measured { busy, bytes: large.into_iter().collect() })
}

/// Returns the brokers whose amount is above `floor`, and well above the mean for their capacity. Each row has a broker,
/// its amount and its capacity.
fn above_mean(rows: &[(BrokerId, f64, f64)], floor: f64) -> BTreeSet<BrokerId> {
    let mean = rows.iter().map(|row| row.1).sum::<f64>() / rows.iter().map(|row| row.2).sum::<f64>();
    let above = rows.iter().filter(|(_, amount, capacity)| *amount > floor.max(capacity * mean * (1.0 + BAND_START)));
    above.map(|row| row.0).collect()
}
