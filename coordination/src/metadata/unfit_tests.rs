//! Tests of the commands that place replicas while a broker runs, but cannot serve.

use flowstone_protocol::{BrokerId, Error};

use super::commands::{MetadataCommand, MetadataReply, MovePartition};
use super::testing::Cluster;
use super::unfit::Unfit;
use super::usage::Usage;

const EXCLUDING: [Unfit; 4] = [Unfit::OnTrial, Unfit::Unreachable, Unfit::HungDisk, Unfit::FailedDisk];

/// Runs `command` on a controller that has found `brokers` to be unfit for `reason`.
fn run(
    cluster: &mut Cluster,
    command: MetadataCommand,
    brokers: &[i32],
    reason: Unfit,
) -> Result<MetadataReply, Error> {
    let unfit = brokers.iter().map(|id| (BrokerId::new(*id), reason)).collect();
    cluster.run(command.knowing(|| Usage { unfit, ..Usage::default() }))
}

fn replicas_and_preferred(cluster: &Cluster, id: i32) -> (u32, u32) {
    let load = cluster.table().load(BrokerId::new(id));
    (load.replicas, load.preferred)
}

#[test]
fn new_topic_uses_an_unfit_broker_only_as_a_needed_follower() {
    for reason in EXCLUDING {
        for (replicas, expected) in [(3, (0, 0)), (4, (8, 0))] {
            let mut cluster = Cluster::of_racks(&["a", "a", "b", "c"]);
            let create = MetadataCommand::CreateTopic(cluster.creation("t", 8, replicas));
            run(&mut cluster, create, &[4], reason).expect("created");
            assert_eq!(replicas_and_preferred(&cluster, 4), expected, "{reason:?}");
        }
    }
}

#[test]
fn new_topic_needs_a_majority_of_brokers_that_can_serve() {
    let mut cluster = Cluster::of(3);
    let create = MetadataCommand::CreateTopic(cluster.creation("t", 1, 3));
    let assigned = MetadataCommand::CreateAssignedTopic {
        topic: cluster.creation("t", 1, 1),
        assigned: vec![vec![BrokerId::new(2)]],
    };
    for command in [create.clone(), assigned] {
        let error = run(&mut cluster, command, &[2, 3], Unfit::FailedDisk).expect_err("no leader could be elected");
        assert!(error.message.contains("broker 2 has a disk that fails"), "{}", error.message);
    }
    run(&mut cluster, create, &[2, 3], Unfit::OnTrial).expect("these brokers vote");
}

#[test]
fn person_cannot_move_a_replica_to_an_unfit_broker_but_may_leave_one_there() {
    for reason in EXCLUDING {
        let mut cluster = Cluster::of(4);
        cluster.create_on("t", &[&[1, 2, 3]]);
        let brokers = [1, 2, 4].map(BrokerId::new).to_vec();
        let wanted = MovePartition { topic: "t".to_owned(), partition: 0, brokers, seed: 9, validate_only: false };
        let command = MetadataCommand::MovePartition(wanted);
        let error = run(&mut cluster, command.clone(), &[4], reason).expect_err("refused");
        assert!(error.message.contains(&format!("broker 4 {reason}")), "{}", error.message);
        run(&mut cluster, command, &[2], reason).expect("begun");
    }
}

#[test]
fn broker_without_the_listener_is_no_preferred_leader_of_a_new_topic_or_after_a_drain() {
    let mut cluster = Cluster::of(4);
    cluster.restart_with_listeners(4, &[]);
    cluster.create("t", 6, 3);
    assert_eq!(replicas_and_preferred(&cluster, 4), (0, 0));
    let drain = MetadataCommand::DrainBroker { broker: BrokerId::new(1), undo: false, seed: 3, validate_only: true };
    let (moves, fourth) = (cluster.moves(drain).0, BrokerId::new(4));
    assert!(moves.len() >= 6 && moves.iter().all(|it| it.to[1..].contains(&fourth)), "{moves:?}");
}
