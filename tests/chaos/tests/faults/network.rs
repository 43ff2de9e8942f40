//! Tests with networks that are cut or slow.

use crate::{all_is_well, three};
use flowstone_chaos::{Cluster, Link, Node, Setup, Workload, flowstone_binary};
use std::time::Duration;

#[test]
fn leader_cut_off_from_brokers_is_replaced() {
    let (cluster, mut workload) = three();
    let leader = cluster.wait_leader("checked", 0, None).expect("a leader");
    cluster.isolate(leader);
    cluster.wait_leader("checked", 0, Some(leader)).expect("the others elect one of them");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.network().heal();
    all_is_well(&cluster, workload);
}

#[test]
fn one_way_cut_does_not_stop_cluster() {
    for mute in [true, false] {
        let (cluster, mut workload) = three();
        let leader = cluster.wait_leader("checked", 0, None).expect("a leader");
        for other in cluster.ids().into_iter().filter(|id| *id != leader) {
            let (leader, other) = (Node::Broker(leader), Node::Broker(other));
            let (from, to) = if mute { (leader, other) } else { (other, leader) };
            cluster.network().cut_one_way(from, to);
        }
        workload.goes_on(&cluster).expect("the other replicas continue");
        cluster.network().heal();
        all_is_well(&cluster, workload);
    }
}

#[test]
fn cluster_with_one_bridge_continues() {
    let (cluster, mut workload) = three();
    let leader = cluster.wait_leader("checked", 0, None).expect("a leader");
    let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    // The leader and one follower do not reach each other. The other follower reaches both of them.
    cluster.network().cut(Node::Broker(leader), Node::Broker(others[0]));
    workload.goes_on(&cluster).expect("there is a majority");
    cluster.network().heal();
    all_is_well(&cluster, workload);
}

#[test]
fn leader_cut_off_from_clients_causes_no_election() {
    // With the default setting, leaderships would move even without a fault.
    let mut cluster =
        Setup::new(3).set("cluster.preferred_leaders=false").start().expect("three brokers form a cluster");
    let workload = Workload::start(&cluster, "checked", 3, &[]).expect("records in, records out");
    let epoch = |cluster: &Cluster| {
        let listed = cluster.json(&["partition", "list", "checked"]).expect("the others answer");
        listed[0]["leader_epoch"].as_i64().expect("a number")
    };
    // A pause of the whole machine may also cause an election. So it is enough if one of five attempts causes none.
    let is_left_alone = (0..5).any(|_| {
        cluster.wait_healthy().expect("all know who leads");
        let leader = cluster.wait_leader("checked", 0, None).expect("a leader");
        let before = epoch(&cluster);
        cluster.network().cut(Node::Broker(leader), Node::Clients);
        let address = cluster.broker(leader).client().address().to_string();
        let mut command = std::process::Command::new(flowstone_binary().expect("the binary"));
        // This timeout is longer than the time after which an election would begin.
        let command = command.args(["cluster", "info", "--timeout", "3s", "--server", &address]);
        assert_eq!(command.output().expect("it runs").status.code(), Some(4));
        let after = epoch(&cluster);
        cluster.network().heal();
        after == before
    });
    assert!(is_left_alone, "a leader was replaced because clients could not reach it");
    all_is_well(&cluster, workload);
}

#[test]
fn delay_and_loss_do_not_stop_cluster() {
    let (cluster, mut workload) = three();
    for one in cluster.ids() {
        for other in cluster.ids() {
            let link = Link { delay: Duration::from_millis(20), loss: 0.02, ..Link::default() };
            cluster.network().set(Node::Broker(one), Node::Broker(other), link);
        }
    }
    workload.goes_on(&cluster).expect("the copy resumes");
    cluster.network().heal();
    all_is_well(&cluster, workload);
}

#[test]
fn larger_half_of_five_continues_and_so_does_ring() {
    let cluster = Setup::new(5).start().expect("five brokers form a cluster");
    cluster.ok(&["topic", "create", "checked", "-p", "1", "-r", "5"]).expect("a topic on all of them");
    let mut workload = Workload::start(&cluster, "checked", 1, &[]).expect("records in, records out");
    let leader = cluster.wait_leader("checked", 0, None).expect("a leader");
    let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    // The leader and one follower are on one side of the cut, the other three brokers on the other side.
    for one in [leader, others[0]] {
        for other in &others[1..] {
            cluster.network().cut(Node::Broker(one), Node::Broker(*other));
        }
    }
    workload.goes_on(&cluster).expect("three of five are a majority");
    cluster.network().heal();
    cluster.wait_healthy().expect("it heals");
    // The brokers form a ring, in which each one reaches only its two neighbours. These three are a majority, but no
    // broker reaches all others.
    let ids = cluster.ids();
    for (at, id) in ids.iter().enumerate() {
        for step in [2, 3] {
            cluster.network().cut_one_way(Node::Broker(*id), Node::Broker(ids[(at + step) % ids.len()]));
        }
    }
    workload.goes_on(&cluster).expect("every leader has a majority");
    cluster.network().heal();
    all_is_well(&cluster, workload);
}
