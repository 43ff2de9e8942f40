//! Tests that recover the metadata log after most of its voters were lost, and logs whose replicas are all damaged.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flowstone_api::peer_client::PeerClient;
use flowstone_protocol::{DirectoryId, pb, peer};
use flowstone_storage::{DataDir, Disk, RealDisk};
use prost::Message;
use tokio::net::TcpListener;

use super::world::{Client, Topic, World, error_of, free_address, soon, until};

fn recovery(topic: &str, from: i32) -> pb::RecoverPartitionRequest {
    pb::RecoverPartitionRequest { topic: topic.to_owned(), from_broker_id: from, ..Default::default() }
}

/// Starts three brokers and produces one record. Then waits until broker 3 has the record too, which the
/// acknowledgement alone does not guarantee.
async fn three_with_one_value() -> (World, Topic) {
    let world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    assert_eq!(world.copy(3, &topic, 0).await, ["kept"]);
    (world, topic)
}

/// Starts three brokers and writes one record. Then kills all three and wipes the data of brokers 1 and 2.
async fn only_the_third_disk_is_left() -> (World, Topic) {
    let (mut world, topic) = three_with_one_value().await;
    for broker in [1, 2, 3] {
        world.kill(broker).await;
    }
    world.wipe(1);
    world.wipe(2);
    (world, topic)
}

/// Force-recovers the partition of the topic `orders` from its surviving replica on broker 3. That broker must already
/// be serving requests. Then restarts brokers 1 and 2, whose data was wiped. Checks that the one record written before
/// the wipe survives.
async fn goes_on(mut world: World, topic: Topic) {
    until("the partition is recovered", async || {
        let answered = soon("recover", world.client(3).admin.recover_partition(recovery("orders", 3))).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    assert_eq!(world.values(&topic, 0).await, ["kept"]);
    for lost in [1, 2] {
        world.start(lost).await;
    }
    world.healthy().await;
    world.kill(3).await;
    assert_eq!(world.values(&topic, 0).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_recovers_from_last_voter() {
    let (mut world, topic) = three_with_one_value().await;
    for lost in [1, 2] {
        world.kill(lost).await;
        world.wipe(lost);
    }
    until("the metadata is recovered", async || {
        let answered =
            soon("recover", world.client(3).admin.recover_partition(recovery("__cluster_metadata", 3))).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    goes_on(world, topic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_survivor_recovers_metadata_before_registration() {
    let (mut world, topic) = only_the_third_disk_is_left().await;
    let address = free_address();
    world.set(3, "listen.client", &address);
    let starting = tokio::spawn(world.starting(3));
    let mut client = Client::of(address.parse().expect("an address"));
    until("the metadata is recovered", async || {
        let answered = soon("recover", client.admin.recover_partition(recovery("__cluster_metadata", 3))).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    let broker = soon("start", starting).await.expect("no panic").expect("it starts");
    world.running.insert(3, broker);
    goes_on(world, topic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_recovery_resumes_at_next_start() {
    let (mut world, topic) = only_the_third_disk_is_left().await;
    // Simulates a crash at the start of a recovery: the disk only has the note that a recovery has begun.
    begin_recovery(&world.places[&3].dir);
    world.start(3).await;
    // Restarts the broker, now after the recovery is complete.
    world.kill(3).await;
    world.start(3).await;
    goes_on(world, topic).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_unknown_to_recovered_metadata_are_set_aside() {
    let (mut world, _topic) = only_the_third_disk_is_left().await;
    begin_recovery(&world.places[&3].dir);
    // The directory of a replica whose topic was only in the lost metadata.
    let dir = world.places[&3].dir.clone();
    let unknown = dir.join("topics/00000000-0000-0000-0000-00000000002a/0");
    std::fs::create_dir_all(&unknown).expect("a folder");
    std::fs::write(unknown.join("some.log"), b"acknowledged").expect("written");
    world.start(3).await;
    assert!(!unknown.exists(), "it is not in the way of another one");
    let aside: Vec<_> = std::fs::read_dir(dir.join("set-aside")).expect("there").flatten().collect();
    assert_eq!(aside.len(), 1, "{aside:?}");
    assert_eq!(std::fs::read(aside[0].path().join("some.log")).expect("kept"), b"acknowledged");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_replica_with_damaged_hard_state_is_recovered() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    let on = world.leader(1, "orders", 0).await;
    world.kill(on).await;
    damage_hard_states(&world.places[&on].dir);
    world.start(on).await;
    until("what to do about it is said", async || {
        let refused = world.client(on).values(&topic, 0).await.expect_err("nobody leads it");
        if refused.message.contains("flowstone partition recover") { Ok(()) } else { Err(refused.to_string()) }
    })
    .await;
    until("the partition is recovered", async || {
        let answered = soon("recover", world.client(on).admin.recover_partition(recovery("orders", on))).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    world.produce(&topic, 0, "new").await;
    assert_eq!(world.values(&topic, 0).await, ["kept", "new"]);
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_broker_with_damaged_metadata_waits_for_its_recovery() {
    let mut world = World::of(1).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    world.stop(1).await;
    damage_hard_states(&world.places[&1].dir);
    let address = free_address();
    world.set(1, "listen.client", &address);
    let starting = tokio::spawn(world.starting(1));
    let mut client = Client::of(address.parse().expect("an address"));
    for name in ["__cluster_metadata", "orders"] {
        until("a recovery", async || {
            let answered = soon("recover", client.admin.recover_partition(recovery(name, 1))).await;
            answered.map(|_| ()).map_err(|status| error_of(status).to_string())
        })
        .await;
    }
    world.running.insert(1, soon("start", starting).await.expect("no panic").expect("it starts"));
    world.produce(&topic, 0, "new").await;
    world.kill(1).await;
    world.start(1).await;
    assert_eq!(world.values(&topic, 0).await, ["kept", "new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn best_of_two_damaged_replicas_is_rebuilt_and_copied() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 2).await.expect("created");
    for value in ["first", "second", "third", "fourth"] {
        world.produce(&topic, 0, value).await;
    }
    let replicas = world.any().describe("orders").await.expect("described").partitions[0].replicas.clone();
    let id = flowstone_protocol::TopicId::from_slice(&topic.id).expect("an id").to_string();
    for (on, loses_end) in [(replicas[0], true), (replicas[1], false)] {
        world.stop(on).await;
        let files = std::fs::read_dir(world.places[&on].dir.join("topics").join(&id).join("0")).expect("a replica");
        for path in files.flatten().map(|file| file.path()) {
            let mut bytes = std::fs::read(&path).expect("read");
            let second = bytes.windows(6).position(|window| window == b"second");
            match second {
                Some(position) if loses_end => bytes.truncate(position),
                Some(position) => bytes[position] ^= 1,
                None if path.extension().is_some_and(|extension| extension == "index") => bytes.clear(),
                None => continue,
            }
            std::fs::write(path, bytes).expect("written");
        }
    }
    world.start_all(&replicas).await;
    let recover = async |validate_only| {
        let request = pb::RecoverPartitionRequest { validate_only, ..recovery("orders", -2) };
        let answered = soon("recover", world.any().admin.recover_partition(request)).await;
        answered.map(|answer| answer.into_inner()).map_err(|status| error_of(status).to_string())
    };
    let planned = until("a survey of both replicas", async || match recover(true).await? {
        planned if planned.is_pending => Err(planned.detail),
        planned => Ok(planned),
    })
    .await;
    // A call that fails may have begun the recovery. The next one then finds a rebuilt replica, without gaps to report.
    let recovered = recover(false).await;
    for answer in std::iter::once(&planned).chain(&recovered) {
        assert_eq!((answer.broker_id, answer.gaps.len()), (Some(replicas[1]), 1), "{answer:?}");
    }
    if recovered.is_err() {
        until("a recovery from the best replica", async || recover(false).await).await;
    }
    world.produce(&topic, 0, "new").await;
    world.healthy().await;
    for on in replicas {
        assert_eq!(world.copy(on, &topic, 0).await, ["first", "third", "fourth", "new"]);
    }
}

fn damage_hard_states(dir: &Path) {
    for file in std::fs::read_dir(dir).expect("a data directory").flatten() {
        if file.file_name().to_string_lossy().starts_with("hard-state-") {
            let mut bytes = std::fs::read(file.path()).expect("read");
            bytes[16] ^= 1;
            std::fs::write(file.path(), bytes).expect("written");
        }
    }
}

fn begin_recovery(dir: &Path) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
    let data_dir = DataDir::open_or_create(disk, dir, DirectoryId::new(1), 1).expect("a data directory");
    let noted = data_dir.cluster_identity().expect("read").expect("it belongs to a cluster");
    let mut identity = peer::Belonging::decode(noted).expect("as it was written");
    let bootstrap_record = identity.founding.as_ref().expect("founded");
    let initial_voter =
        bootstrap_record.voters.iter().find(|voter| voter.broker_id == 3).expect("a founder").replica_id;
    identity.metadata_recovered_from = match identity.metadata_replica_id {
        0 => initial_voter,
        id => id,
    };
    identity.metadata_replica_id = initial_voter ^ 1;
    data_dir.set_cluster_identity(&identity.encode_to_vec()).expect("written");
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_of_healthy_metadata_is_refused() {
    let world = World::of(3).await;
    for (asked, from) in [(1, 1), (1, 2), (2, 3), (3, 3)] {
        until("a refusal that names the controller", async || {
            let request = recovery("__cluster_metadata", from);
            let answered = soon("recover", world.client(asked).admin.recover_partition(request)).await;
            let error = error_of(answered.expect_err("there is a majority"));
            if error.message.contains("leads the metadata") { Ok(()) } else { Err(error.to_string()) }
        })
        .await;
    }
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_member_returns_its_cluster_in_hello() {
    let mut world = World::of(3).await;
    for broker in [1, 2, 3] {
        world.kill(broker).await;
    }
    // Broker 3's port accepts connections but never answers, so requests to it wait until they time out.
    let third = until("the third's port", async || {
        TcpListener::bind(&world.places[&3].peer).await.map_err(|error| error.to_string())
    })
    .await;
    let starting = tokio::spawn(world.starting(2));
    let address = format!("http://{}", world.places[&2].peer);
    let said = until("the second answers", async || {
        let mut client = PeerClient::connect(address.clone()).await.map_err(|error| error.to_string())?;
        let caller = peer::Caller {
            protocol_version: 1,
            broker_id: 9,
            directory_id: DirectoryId::new(9).to_bytes().to_vec().into(),
            to_broker_id: -1,
            ..peer::Caller::default()
        };
        let request = peer::HelloRequest { caller: Some(caller), ..peer::HelloRequest::default() };
        let said = tokio::time::timeout(Duration::from_secs(5), client.hello(request)).await;
        said.map_err(|error| error.to_string())?.map_err(|status| status.to_string())
    })
    .await;
    assert!(said.into_inner().founding.is_some(), "an empty first seed would now bootstrap a second cluster");
    starting.abort();
    drop((starting.await, third));
}

#[tokio::test(flavor = "multi_thread")]
async fn running_broker_follows_older_recovered_metadata_without_loss() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    world.healthy().await;
    world.kill(3).await;
    // Broker 3 is down, so its metadata contains neither broker 4 nor the topic that is created there.
    world.add_place(4).await;
    world.start(4).await;
    until("broker 3 is known to be dead", async || {
        let health = world.client(4).health().await.map_err(|error| error.to_string())?;
        let third = health.brokers.iter().find(|broker| broker.broker_id == 3).ok_or("unknown")?;
        if third.state() == pb::BrokerState::Dead { Ok(()) } else { Err(format!("{third:?}")) }
    })
    .await;
    let late = world.client(4).create("late", 1, 3).await.expect("created");
    world.produce(&late, 0, "acknowledged").await;
    assert_eq!(world.copy(4, &late, 0).await, ["acknowledged"]);
    let id = flowstone_protocol::TopicId::from_slice(&late.id).expect("an id").to_string();
    let here = world.places[&4].dir.join("topics").join(&id);
    assert!(here.exists());
    let mut watch = world.client(4).watch().await;
    let told = soon("all topics", watch.message()).await.expect("served").expect("something");
    assert!(told.metadata.expect("whole").topics.iter().any(|topic| topic.name == "late"));
    for burnt in [1, 2] {
        world.kill(burnt).await;
        world.wipe(burnt);
    }
    begin_recovery(&world.places[&3].dir);
    world.start(3).await;
    until("broker 4 rejoins without a restart", async || {
        let health = world.client(3).health().await.map_err(|error| error.to_string())?;
        let fourth = health.brokers.iter().find(|broker| broker.broker_id == 4).ok_or("unknown")?;
        if fourth.state() == pb::BrokerState::Alive { Ok(()) } else { Err(format!("{fourth:?}")) }
    })
    .await;
    until("the fourth knows what the metadata knows", async || {
        let known = world.client(4).metadata("late").await.map_err(|error| error.to_string())?;
        if known.topics[0].error.is_some() && known.metadata_recovery > 0 { Ok(()) } else { Err(format!("{known:?}")) }
    })
    .await;
    // Clients that watch the metadata get the recovered metadata, although its offset is lower than before.
    loop {
        let told = soon("news", watch.message()).await.expect("served").expect("something");
        let metadata = told.metadata.expect("told");
        if metadata.metadata_recovery > 0 {
            assert!(metadata.topics.iter().all(|topic| topic.name != "late"), "{metadata:?}");
            assert!(metadata.topics.iter().any(|topic| topic.name == "orders"), "all metadata is sent again");
            break;
        }
    }
    let aside = world.places[&4].dir.join("set-aside");
    until("what it has of the topic is set aside", async || {
        let found = std::fs::read_dir(&aside).map_err(|error| error.to_string())?.flatten();
        let names: Vec<String> = found.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        if !here.exists() && names.iter().any(|name| name.starts_with(&id)) {
            Ok(())
        } else {
            Err(format!("{names:?}"))
        }
    })
    .await;
    // Broker 4 is a member of the cluster again: new topics get replicas on it.
    until("a topic is made on both", async || {
        let made = world.client(4).create("again", 1, 2).await;
        made.map(|_| ()).map_err(|error| error.to_string())
    })
    .await;
}
