//! Tests with brokers that must not join a cluster, or must not form one.

use flowstone_chaos::{Cluster, HANG, Setup};
use std::time::{Duration, Instant};

#[test]
fn second_broker_with_same_id_is_refused() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let seeds: Vec<_> = cluster.brokers().iter().map(|broker| broker.peer().address()).collect();
    let mut second = Setup::new(2).prepare().expect("another folder");
    second.start_with_seeds(2, &seeds).expect("the binary starts");
    let ended = second.broker(2).wait_for_end(HANG).expect("the broker is refused and exits");
    // The broker is refused by the other one with the same id or by the controller, whichever answers first.
    let is_told = ended.messages.contains("node.id 2") && ended.messages.contains("broker a node.id of its own");
    assert!(!ended.status.success() && is_told, "{}", ended.messages);
    for id in cluster.ids() {
        assert!(cluster.broker(id).ready().expect("it runs").is_ok(), "broker {id} is disturbed");
    }
}

#[test]
fn data_directory_of_other_cluster_is_refused() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let seeds: Vec<_> = cluster.brokers().iter().map(|broker| broker.peer().address()).collect();
    // No broker of the other cluster has this id, so only the data directory is a reason for an error.
    let mut other = Setup::new(1).set("node.id=9").start().expect("a cluster of one");
    other.broker(1).kill().expect("it runs");
    other.start_with_seeds(1, &seeds).expect("the binary starts");
    belongs_elsewhere(&mut other);
}

/// Checks that broker 1 exits with an error saying that its data directory and its seed brokers belong to different
/// clusters.
#[track_caller]
fn belongs_elsewhere(cluster: &mut Cluster) {
    let ended = cluster.broker(1).wait_for_end(HANG).expect("the broker is refused and exits");
    let says = "this data directory belongs to cluster ";
    let remedy = "correct cluster.seeds, or start with an empty data directory to join that cluster";
    let is_told = ended.messages.contains(says) && ended.messages.contains(remedy);
    assert!(!ended.status.success() && is_told, "{}", ended.messages);
}

#[test]
fn different_seed_lists_prevent_cluster_and_are_reported() {
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    let seeds: Vec<_> = cluster.brokers().iter().map(|broker| broker.peer().address()).collect();
    cluster.start(1).expect("the binary starts");
    cluster.start(2).expect("the binary starts");
    cluster.start_with_seeds(3, &[seeds[2], seeds[0], seeds[1]]).expect("the binary starts");
    for id in cluster.ids() {
        let reasons = not_ready_because(&mut cluster, id, "seeds");
        assert!(reasons.contains("seeds"), "broker {id}: {reasons}");
    }
    // The brokers form a cluster as soon as all have the same seeds.
    cluster.broker(3).kill().expect("it runs");
    cluster.start_all().expect("now they form a cluster");
}

#[test]
fn two_of_three_seeds_wait_for_third() {
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    cluster.start(1).expect("the binary starts");
    cluster.start(3).expect("the binary starts");
    not_ready_because(&mut cluster, 1, "");
    not_ready_because(&mut cluster, 3, "");
    cluster.start_all().expect("with the third they form a cluster");
    let brokers = cluster.json(&["cluster", "info"]).expect("asked")["brokers"].as_array().map(Vec::len);
    assert_eq!(brokers, Some(3));
}

#[test]
fn unresolvable_seed_prevents_cluster_and_is_reported() {
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    let seeds: Vec<_> = cluster.brokers().iter().map(|broker| broker.peer().address().to_string()).collect();
    let unresolvable = format!("cluster.seeds={},{},flowstone.invalid:7071", seeds[0], seeds[1]);
    for id in [1, 2] {
        cluster.broker(id).set(unresolvable.clone());
        cluster.start(id).expect("the binary starts");
    }
    for id in [1, 2] {
        let said = not_ready_because(&mut cluster, id, "flowstone.invalid:7071: the name cannot be resolved");
        assert!(said.contains("correct cluster.seeds"), "{said}");
    }
    // The brokers form a cluster as soon as the name in the seed list is correct.
    for id in [1, 2] {
        cluster.broker(id).kill().expect("the broker keeps retrying");
        cluster.broker(id).set(format!("cluster.seeds={}", seeds.join(",")));
    }
    cluster.start_all().expect("now they form a cluster");
}

#[test]
fn broker_without_seeds_forms_own_cluster_and_cannot_join_another() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let mut alone = Setup::new(1).set("node.id=9").prepare().expect("another folder");
    alone.start_with_seeds(1, &[]).expect("the binary starts");
    alone.wait_ready(1).expect("the broker needs no seeds");
    let of = |cluster: &Cluster| {
        let info = cluster.json(&["cluster", "info"]).expect("asked");
        (info["cluster_id"].clone(), info["brokers"].as_array().map(Vec::len))
    };
    let ((three, brokers), (one, single)) = (of(&cluster), of(&alone));
    assert!(three != one && one.is_string(), "{three} and {one}");
    assert_eq!((brokers, single), (Some(3), Some(1)));
    // The broker has formed a cluster of its own. If it later gets the seeds of the other cluster, it must be refused.
    let seeds: Vec<_> = cluster.brokers().iter().map(|broker| broker.peer().address()).collect();
    alone.broker(1).kill().expect("it runs");
    alone.start_with_seeds(1, &seeds).expect("the binary starts");
    belongs_elsewhere(&mut alone);
}

#[test]
fn broker_at_client_listener_gets_error_that_names_it() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let client = cluster.brokers()[0].client().address();
    let mut stray = Setup::new(1).prepare().expect("another folder");
    stray.broker(1).set("node.id=9");
    stray.start_with_seeds(1, &[client]).expect("the binary starts");
    let said = not_ready_because(&mut stray, 1, "client listener");
    assert!(said.contains(&client.to_string()), "{said}");
    for id in cluster.ids() {
        assert!(cluster.broker(id).ready().expect("it runs").is_ok(), "broker {id} is disturbed");
    }
}

#[test]
fn broker_at_address_of_another_gets_none_of_its_messages() {
    let (mut cluster, mut workload) = crate::three();
    let (second, third) = (cluster.brokers()[1].peer_listener(), cluster.brokers()[2].peer_listener());
    // Connections to the address of broker 3 now reach broker 2. The other brokers restart, so that they open all their
    // connections again.
    cluster.broker(3).peer().set_target(second);
    for other in [1, 2] {
        cluster.broker(other).kill().expect("it runs");
        cluster.start(other).expect("the binary starts");
        if other == 2 {
            let second = cluster.brokers()[1].peer_listener();
            cluster.broker(3).peer().set_target(second);
        }
    }
    cluster.wait_ready(1).expect("two are a majority");
    cluster.wait_ready(2).expect("two are a majority");
    workload.goes_on(&cluster).expect("the brokers are not mistaken for each other");
    let began = Instant::now();
    while !(1..=2).any(|id| cluster.broker(id).messages().contains("has reached broker 2")) {
        assert!(began.elapsed() < HANG, "the message is missing: {}", cluster.broker(1).last_messages());
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.broker(3).peer().set_target(third);
    crate::all_is_well(&cluster, workload);
}

/// Waits until broker `id` fails its readiness probe with a response that contains `reason`. Returns the response.
#[track_caller]
fn not_ready_because(cluster: &mut Cluster, id: i32, reason: &str) -> String {
    let began = Instant::now();
    loop {
        match cluster.broker(id).ready().expect("it runs") {
            Ok(()) => panic!("broker {id} is ready"),
            Err(said) if said.starts_with("503") && said.contains(reason) => return said,
            Err(said) => assert!(began.elapsed() < HANG, "broker {id} says {said}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn client_at_peer_listener_gets_error_that_names_it() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let peer = cluster.brokers()[0].peer_listener().expect("it runs").to_string();
    let output = std::process::Command::new(flowstone_chaos::flowstone_binary().expect("the binary"))
        .args(["topic", "list", "--timeout", "5s", "--server", &peer])
        .output()
        .expect("it runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("peer"), "{said}");
}
