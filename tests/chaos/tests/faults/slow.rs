//! Tests with a broker that is much slower than the others, and with the limit on copying.

use flowstone_chaos::{Cluster, HANG, Link, Node, Setup};
use std::time::{Duration, Instant};

fn metric(cluster: &Cluster, id: i32, name: &str) -> f64 {
    let broker = cluster.brokers().iter().find(|broker| broker.id() == id).expect("a broker");
    broker.metric(name).expect("it answers")
}

#[track_caller]
fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < HANG, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
#[ignore = "long: needs round trips below 40 ms through the proxies, which a busy machine does not give"]
fn controller_behind_slow_network_loses_all_leaderships() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "t", "-p", "3"]).expect("a topic");
    cluster.wait_healthy().expect("all know who leads");
    for id in cluster.ids() {
        let is_short = || (1e-6..0.03).contains(&metric(&cluster, id, "flowstone_peer_round_trip_seconds"));
        until("the broker has measured short round trips", is_short);
    }
    let health = || cluster.json(&["cluster", "health"]).unwrap_or_default();
    let mut controller = None;
    until("there is a controller", || {
        controller = health()["controller"].as_i64();
        controller.is_some()
    });
    let slow = controller.expect("a broker") as i32;

    // The delay grows, because the other round trips are long too on a busy machine. It stays below an election timeout.
    let mut link = Link::default();
    until("it is degraded", || {
        link.delay = (link.delay + Duration::from_millis(100)).min(Duration::from_millis(400));
        for other in cluster.ids().into_iter().filter(|id| *id != slow) {
            cluster.network().set(Node::Broker(other), Node::Broker(slow), link);
        }
        let trips = cluster.ids().into_iter().map(|id| metric(&cluster, id, "flowstone_peer_round_trip_seconds"));
        eprintln!("broker {slow} is delayed; longest round trips: {:?}", Vec::from_iter(trips));
        metric(&cluster, slow, "flowstone_degraded") == 1.0
    });
    until("it leads nothing", || metric(&cluster, slow, "flowstone_replicas_leading") == 0.0);
    // The verdict must outlive the controller that made it, also without new evidence.
    cluster.network().heal();
    until("a healthy cluster with another controller names it", || {
        let health = health();
        let mut notes = health["notes"].as_array().into_iter().flatten();
        let is_named = notes.any(|note| {
            let says = |text: &str| note["what"].as_str().is_some_and(|what| what.contains(text));
            note["kind"] == "degraded" && says(&format!("broker {slow} ")) && says("slow round trips")
        });
        let is_listed =
            health["brokers"].as_array().into_iter().flatten().any(|it| it["id"] == slow && it["degraded"] == true);
        is_named && is_listed && health["controller"] != slow
    });
    let refused = cluster.run(&["partition", "transfer-leader", "t", "0", "--to", &slow.to_string()]);
    let said = String::from_utf8_lossy(&refused.expect("the command runs").stderr).into_owned();
    assert!(said.contains("is degraded"), "{said}");
}

#[test]
fn setting_of_the_cluster_speeds_up_a_running_copy() {
    // At this rate, the copy would take half an hour.
    let cluster = Setup::new(2).set("limits.pull_bytes_per_second=1 KiB").start().expect("two brokers form a cluster");
    cluster.ok(&["topic", "create", "t", "-r", "1"]).expect("a topic");
    cluster.ok(&["bench", "produce", "--topic", "t", "--records", "2000", "--size", "1000"]).expect("two megabytes");
    let new = if cluster.leader("t", 0).expect("asked") == Some(1) { 2 } else { 1 };
    cluster.ok(&["partition", "move", "t", "0", "--to", &new.to_string(), "--no-wait"]).expect("the move begins");
    let pulled = || metric(&cluster, new, "flowstone_pulled_bytes_total");
    until("the copy has begun", || pulled() > 10_000.0);
    assert!(pulled() < 1_500_000.0);
    cluster.ok(&["cluster", "config", "set", "limits.pull_bytes_per_second=64MiB"]).expect("a setting of the cluster");
    until("the partition has moved", || cluster.leader("t", 0).is_ok_and(|leader| leader == Some(new)));
    assert!(pulled() > 1_900_000.0, "all records were copied under the limit");
}
