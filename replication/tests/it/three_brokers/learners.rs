//! Tests how a new replica gets the entries that the leader's checkpoint does not cover.

use super::*;

#[test]
fn learner_copies_small_log_and_catches_up_with_faster_writer() {
    let mut cluster = Cluster::new(ShardsConfig { pull_bytes: 4 << 10, ..config() }, LogConfig::default());
    cluster.open(0, 11, Start::alone(replica_id(11)), &[(replica_id(11), broker_id(0))]);
    cluster.write_many(200);
    let bytes = 200 * 900;
    // The learner starts from the leader's first checkpoint, which covers no record.
    cluster.open(1, 12, Start::Learner, &initial_voters());
    until("the learner runs", || (cluster.status(1).role == Role::Learner).then_some(()));
    assert!(cluster.metrics(1).pulled_bytes < bytes / 10);

    cluster.network.transfer_delay_ms.store(40, Ordering::Relaxed);
    cluster.handle(0).set_peers(initial_voters().into());
    ask(|reply| cluster.handle(0).change_membership(MembershipChange::AddLearner(replica_id(12)), reply)).unwrap();
    until("the learner is in sync", || {
        cluster.write_many(4);
        cluster.group(0).members.iter().any(|member| member.is_learner && member.in_sync).then_some(())
    });
    assert!(cluster.metrics(1).pulled_bytes >= bytes, "appends would not obey the limit: {:?}", cluster.metrics(1));
    cluster.until_equal(&[0, 1]);
}
