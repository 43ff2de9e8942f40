//! Tests with broker processes that are killed, paused or stopped.

use crate::{all_is_well, three};
use flowstone_chaos::{Cluster, HANG, Setup, flowstone_binary};
use flowstone_test_support::blocking::until_within;
use std::net::TcpStream;
use std::time::{Duration, Instant};

#[test]
fn killed_leader_is_replaced() {
    let (mut cluster, mut workload) = three();
    let leader = cluster.leader("checked", 0).expect("asked").expect("a leader");
    cluster.broker(leader).kill().expect("it runs");
    cluster.wait_leader("checked", 0, Some(leader)).expect("another leads");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}

#[test]
fn killed_majority_loses_nothing_after_restart() {
    let (mut cluster, workload) = three();
    cluster.broker(1).kill().expect("it runs");
    cluster.broker(2).kill().expect("it runs");
    // A single running broker of three must not acknowledge anything.
    let refused =
        cluster.command(&["produce", "checked", "/etc/hosts", "--timeout", "1s"]).output().expect("the command runs");
    assert!(!refused.status.success());
    cluster.start_all().expect("they come back");
    all_is_well(&cluster, workload);
}

#[test]
fn killed_cluster_loses_nothing_after_restart() {
    let (mut cluster, workload) = three();
    for id in cluster.ids() {
        cluster.broker(id).kill().expect("it runs");
    }
    cluster.start_all().expect("they come back");
    all_is_well(&cluster, workload);
}

#[test]
fn paused_leader_is_replaced_and_returns_nothing_stale() {
    let (mut cluster, mut workload) = three();
    let leader = cluster.leader("checked", 0).expect("asked").expect("a leader");
    cluster.broker(leader).pause().expect("it runs");
    cluster.wait_leader("checked", 0, Some(leader)).expect("another leads");
    workload.goes_on(&cluster).expect("two are a majority");
    // Clients that were connected to the paused leader continue their requests, including those for end offsets.
    cluster.broker(leader).resume().expect("it runs");
    all_is_well(&cluster, workload);
}

#[test]
fn resumed_controller_decides_nothing() {
    let (mut cluster, mut workload) = three();
    let controller = |cluster: &Cluster| {
        let info = cluster.json(&["cluster", "info"]).ok()?;
        info["controller"].as_i64().and_then(|id| i32::try_from(id).ok())
    };
    // The exit code is not checked, because `cluster health` also fails if it reports a dead broker.
    let state = |cluster: &Cluster, id: i32| {
        let output = cluster.run(&["cluster", "health", "-o", "json"]).ok()?;
        let health: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        let broker = health["brokers"].as_array()?.iter().find(|broker| broker["id"] == id)?.clone();
        broker["state"].as_str().map(str::to_owned)
    };
    let paused = controller(&cluster).expect("a controller");
    let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != paused).collect();
    cluster.broker(paused).pause().expect("it runs");
    // The pause is longer than the session timeout of brokers. So it seems to the resumed controller that all other
    // brokers have missed their heartbeats.
    until_within(HANG, "another controller fences it", || {
        others.contains(&controller(&cluster)?).then_some(())?;
        (state(&cluster, paused)? == "dead").then_some(())
    });
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.ok(&["topic", "create", "meanwhile", "-r", "2"]).expect("it decides");
    cluster.broker(paused).resume().expect("it runs");
    // The resumed broker still considers itself the controller, and all other brokers dead, until it learns of its
    // successor. It must not fence them.
    until_within(HANG, "it is unfenced", || {
        for other in &others {
            let state = state(&cluster, *other)?;
            assert_eq!(state, "alive", "broker {other}");
        }
        (state(&cluster, paused)? == "alive").then_some(())
    });
    let returned = cluster.broker(paused).client().address().to_string();
    until_within(HANG, "it knows what its successor decided", || {
        let mut command = std::process::Command::new(flowstone_binary().expect("the binary"));
        let command = command.args(["topic", "describe", "meanwhile", "--server", &returned]);
        command.output().expect("it runs").status.success().then_some(())
    });
    all_is_well(&cluster, workload);
}

#[test]
fn rolling_restart_loses_nothing() {
    let (mut cluster, mut workload) = three();
    for id in cluster.ids() {
        let status = cluster.broker(id).terminate(Duration::from_secs(30)).expect("it stops");
        assert!(status.success(), "broker {id} ended with {status}");
        cluster.start_all().expect("it comes back");
        workload.goes_on(&cluster).expect("the copy resumes");
        cluster.wait_healthy().expect("it catches up");
    }
    all_is_well(&cluster, workload);
}

#[test]
fn broker_without_file_descriptors_blocks_no_other_and_recovers() {
    let (mut cluster, mut workload) = three();
    let open = cluster.broker(2).metric("flowstone_process_open_files").expect("asked");
    // The broker keeps its open files. It cannot open new ones for connections, segments or memory maps.
    let before = cluster.broker(2).limit_open_files(open as u64).expect("it runs");
    let address = cluster.broker(2).client().address();
    let held: Vec<TcpStream> = (0..100).map_while(|_| TcpStream::connect(address).ok()).collect();
    assert_eq!(held.len(), 100, "the proxy takes them");
    workload.goes_on(&cluster).expect("the other brokers continue");
    assert!(cluster.broker(2).is_running());
    drop(held);
    cluster.broker(2).limit_open_files(before).expect("it still runs");
    cluster.wait_ready(2).expect("it recovers");
    all_is_well(&cluster, workload);
}

#[test]
fn paused_follower_does_not_grow_memory_of_leader() {
    let mut cluster = Setup::new(3)
        .set("storage.in_flight_bytes_max=16 MiB")
        .set("limits.receiving_bytes=32 MiB")
        .start()
        .expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "wide", "-r", "3"]).expect("a topic");
    cluster.wait_healthy().expect("all replicas are in sync");
    let leader = cluster.leader("wide", 0).expect("asked").expect("a leader");
    let paused = cluster.ids().into_iter().find(|id| *id != leader).expect("two follow");
    let before = cluster.broker(leader).own_memory().expect("it runs");
    cluster.broker(paused).pause().expect("it runs");
    // These records need much more space than the 64 MiB of appends that may wait for the paused follower.
    let arguments =
        ["bench", "produce", "--topic", "wide", "--records", "4000", "--size", "100000", "--timeout", "90s"];
    let mut produce = cluster.spawn(&arguments).expect("it starts");
    let (began, mut most) = (Instant::now(), 0);
    let status = loop {
        most = most.max(cluster.broker(leader).own_memory().expect("it runs"));
        match produce.child.try_wait().expect("our child") {
            Some(status) => break status,
            None => assert!(began.elapsed() < HANG * 2, "400 MB are not written"),
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(status.success(), "two are a majority");
    let grown = most.saturating_sub(before) >> 20;
    assert!(grown < 256, "the leader's memory has grown by {grown} MiB over 400 MB that one follower did not take");
    cluster.broker(paused).resume().expect("it runs");
    cluster.wait_healthy().expect("it catches up");
}

#[test]
fn data_of_newer_release_is_refused_and_other_brokers_continue() {
    let (mut cluster, mut workload) = three();
    assert!(cluster.broker(3).terminate(Duration::from_secs(30)).expect("it stops").success());
    // Changes the manifest to that of a newer release, with another version and the matching checksum.
    let manifest = cluster.broker(3).data_dir().join("manifest");
    let known = std::fs::read(&manifest).expect("every data directory has one");
    let mut newer = known.clone();
    newer[8..12].copy_from_slice(&99_u32.to_le_bytes());
    let covered = newer.len() - 4;
    let crc = crc32fast::hash(&newer[..covered]);
    newer[covered..].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&manifest, newer).expect("written");
    cluster.start(3).expect("the binary starts");
    let ended = cluster.broker(3).wait_for_end(HANG).expect("the broker refuses the data and exits");
    assert!(!ended.status.success() && ended.messages.contains("newer"), "{}", ended.messages);
    workload.goes_on(&cluster).expect("two are a majority");
    // The release that wrote the data directory must be able to use it again.
    std::fs::write(&manifest, known).expect("written");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}
