//! Tests that a partition without a living replica is shown as unknown, and hides no other partition.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use rustix::process::Signal;

use crate::dev_cluster::{Broker, DevCluster, until};

fn leaderless(broker: &Broker) -> u64 {
    let mut admin: SocketAddr = broker.client.parse().expect("an address");
    admin.set_port(admin.port() + 2);
    let (mut stream, mut text) = (TcpStream::connect(admin).expect("it listens"), String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
    stream.read_to_string(&mut text).expect("an answer");
    let value = text.lines().find_map(|line| line.strip_prefix("flowstone_partitions_leaderless "));
    value.expect("the metric").parse().expect("a number")
}

#[test]
fn partition_of_a_dead_broker_is_unknown_and_counts_as_leaderless() {
    let cluster = DevCluster::start(3, None);
    cluster.run(&["topic", "create", "solo", "-p", "3", "-r", "1"]).ok();
    for partition in ["0", "1", "2"] {
        cluster.feed(&["produce", "solo", "-p", partition], b"a\nb\n").ok();
    }
    cluster.run(&["consume", "solo", "-g", "readers", "-e", "--from", "earliest"]).ok();
    cluster.run(&["queue", "create", "mail", "--topic", "solo"]).ok();
    let dead = cluster.leader("solo", 1);
    cluster.signal(dead, Signal::KILL);

    let cause = format!("broker {dead}, the last known leader, does not answer");
    until("unknown figures", || {
        let table = String::from_utf8_lossy(&cluster.run(&["topic", "describe", "solo"]).stdout).into_owned();
        let row = table.lines().find(|row| row.starts_with("1 ") && row.contains(&cause));
        row.is_some_and(|row| row.split_whitespace().skip(2).take(4).eq(["-"; 4]))
    });
    let lag = until("the lag of the other partitions", || {
        let lag = cluster.run(&["group", "lag", "readers", "-o", "name", "--timeout", "2s"]);
        (String::from_utf8_lossy(&lag.stdout).lines().count() == 2).then_some(lag)
    });
    assert!(!lag.status.success() && lag.stderr.contains("the lag of some partitions is not known"), "{}", lag.stderr);
    until("one leaderless partition", || {
        cluster.brokers.iter().filter(|broker| broker.id != dead).map(leaderless).sum::<u64>() == 1
    });

    let words = |command: &str| {
        let text = String::from_utf8_lossy(&cluster.run(&["queue", command, "mail"]).stdout).into_owned();
        Vec::from_iter(text.split_whitespace()).join(" ")
    };
    let described =
        until("the queue's other partitions", || Some(words("describe")).filter(|it| it.contains("at least 4")));
    for part in ["lag: unknown, at least 4 workers: unknown", "solo 1 unknown ? ?", "the state of solo/1 is unknown"] {
        assert!(described.contains(part), "{part}: {described}");
    }
    assert!(words("list").ends_with("mail solo unknown unknown unknown unknown"), "{}", words("list"));
    cluster.run(&["queue", "take", "mail", "--idle", "100ms"]).fails(4, &["the queue may have some", "solo/1"]);
}
