//! Keeps a classic group's leader from giving a member a partition that another one still reads.
//!
//! Cooperative members go on reading during a round, so the assignor must leave a moving partition out until its owner
//! has released it. Java's assignor before 3.4.1 overlooks what a member of an older generation owns (KAFKA-14639). That
//! is rare in a classic group, but usual in one that has just become classic again. Java checks the results of all other
//! assignors itself.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_coordination::groups::state::{Generation, Member};
use flowstone_kafka::messages::{CONSUMER_PROTOCOL_TYPE, ConsumerProtocolAssignment};

use super::classic_members::subscription;

pub(super) fn needs_guard(generation: &Generation) -> bool {
    generation.protocol_type == CONSUMER_PROTOCOL_TYPE && generation.protocol == "cooperative-sticky"
}

/// Takes each partition out of `assignments` that only other members own. Such an owner finds it missing in its own
/// assignment, releases it and begins the next round, which hands it on. A right assignment keeps its bytes.
pub(super) fn hold_back_owned(assignments: &mut [(Arc<str>, Bytes)], members: &[(Arc<str>, Member)]) {
    let mut owners: HashMap<_, HashSet<&str>> = HashMap::new();
    for (id, member) in members {
        for owned in subscription(&member.metadata).map(|it| it.owned_partitions).unwrap_or_default() {
            for partition in owned.partitions {
                owners.entry((owned.topic.clone(), partition)).or_default().insert(id);
            }
        }
    }
    for (id, bytes) in assignments {
        let Ok(given) = ConsumerProtocolAssignment::decode(bytes.clone()) else { continue };
        let mut safe = given.clone();
        for assigned in &mut safe.assigned_partitions {
            let owners_of = |partition: &i32| owners.get(&(assigned.topic.clone(), *partition));
            assigned.partitions.retain(|partition| owners_of(partition).is_none_or(|owners| owners.contains(&**id)));
        }
        if safe != given {
            let version = bytes.first_chunk().copied().map_or(0, i16::from_be_bytes);
            // What was decoded fits the protocol's limits.
            *bytes = safe.encode(version).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_kafka::messages::{ConsumerProtocolSubscription, ConsumerProtocolTopicPartitions};

    use super::*;

    fn orders(partitions: &[i32]) -> Vec<ConsumerProtocolTopicPartitions> {
        vec![ConsumerProtocolTopicPartitions { topic: "orders".into(), partitions: partitions.to_vec() }]
    }

    fn owning(id: &str, partitions: &[i32]) -> (Arc<str>, Member) {
        let subscription = ConsumerProtocolSubscription { owned_partitions: orders(partitions), ..Default::default() };
        (id.into(), Member { metadata: subscription.encode(1).expect("short names"), ..Member::default() })
    }

    fn given(id: &str, partitions: &[i32]) -> (Arc<str>, Bytes) {
        let user_data = Some(Bytes::from_static(b"of the assignor"));
        let assignment = ConsumerProtocolAssignment { assigned_partitions: orders(partitions), user_data };
        (id.into(), assignment.encode(1).expect("short names"))
    }

    #[test]
    fn partition_waits_until_its_owner_has_released_it() {
        // Both claim partition 2, and the assignor has chosen between them. Nobody owns partition 3.
        let members = [owning("a", &[0, 1, 2]), owning("b", &[2])];
        let mut assignments = [given("a", &[0]), given("b", &[1, 2, 3]), ("c".into(), Bytes::new())];
        hold_back_owned(&mut assignments, &members);
        assert_eq!(assignments, [given("a", &[0]), given("b", &[2, 3]), ("c".into(), Bytes::new())]);
    }
}
