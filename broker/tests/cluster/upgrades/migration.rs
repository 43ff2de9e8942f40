//! Tests of the start of a cluster that an older release has formed. What its data holds afterwards is tested with the
//! real stores of each release.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_broker_net::peer::{PeerBook, PeerConfig, PeerNetwork};
use flowstone_broker_node::cluster::bootstrap::{BootstrapRecord, MetadataMember, ThisBroker};
use flowstone_broker_node::cluster::identity_file::ClusterIdentity;
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::peer_service::PeerService;
use flowstone_protocol::{BrokerId, ClusterId, DirectoryId, ReplicaId, pb};
use flowstone_storage::small_file::{self, FrameError};
use flowstone_storage::{DataDir, RealDisk};
use flowstone_test_worlds::single::get;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::super::world::{Client, World, error_of, soon, until};
use super::level_is;

/// Returns three stopped brokers whose cluster was formed at the feature level `level`, and its bootstrap record.
async fn formed_at(level: i32) -> (World, BootstrapRecord) {
    let world = World::places(3).await;
    let voters = world.places.iter().map(|(id, place)| MetadataMember {
        broker: BrokerId::new(*id),
        directory: DirectoryId::new(rand::random()),
        replica: ReplicaId::new(id.unsigned_abs().into()),
        peer_address: place.peer.clone(),
    });
    let record = BootstrapRecord { cluster: ClusterId::new(9), voters: voters.collect(), feature_level: level };
    for (voter, place) in record.voters.iter().zip(world.places.values()) {
        let disk = Arc::new(RealDisk::with_process_limit());
        let mut data_dir = DataDir::open_or_create(disk, &place.dir, voter.directory, 1).expect("created");
        ClusterIdentity::new(record.clone(), voter.broker, &data_dir).save(&data_dir).expect("written");
        data_dir.set_cluster(record.cluster).expect("its first");
    }
    (world, record)
}

/// Answers `Hello` as broker 3 does with a release of the level of `record`. Never returns.
async fn older_broker(world: &World, record: &BootstrapRecord, listener: TcpListener) {
    let voter = &record.voters[2];
    let me = ThisBroker {
        broker: voter.broker,
        directory: voter.directory,
        incarnation: 1,
        peer_address: voter.peer_address.clone(),
        cluster: Some(record.cluster),
        feature_level: record.feature_level,
    };
    let joined = JoinedCluster::new(me, world.seeds.clone(), PeerBook::new());
    joined.publish_bootstrap_record(record.clone());
    let config = PeerConfig::new(&world.config(3).limits);
    let network = PeerNetwork::start(config, joined.identity(), PeerBook::new(), Handle::current());
    let (_running, stops) = watch::channel(false);
    let served = network.serve(listener, PeerService::new(&joined), String::new(), stops.clone(), stops).await;
    panic!("it has stopped: {served:?}");
}

/// Returns the content of each file below `root`. A folder has none.
fn files(root: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(root).into_iter().flatten() {
        let path = entry.expect("an entry").path();
        found.extend(files(&path));
        found.insert(path.clone(), std::fs::read(&path).ok());
    }
    found
}

/// Returns whether releases up to 0.5.0, which know the manifest up to version 3, refuse the broker's data directory.
fn keeps_older_out(world: &World, id: i32) -> bool {
    let manifest = std::fs::read(world.places[&id].dir.join("manifest")).expect("read");
    matches!(small_file::unframe(*b"FLOWDATA", 3, &manifest), Err(FrameError::Newer { .. }))
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_refuses_to_start_beside_an_older_one_and_changes_nothing() {
    let (mut world, record) = formed_at(5).await;
    world.add_place(4).await;
    let listener = TcpListener::bind(&world.places[&3].peer).await.expect("a free port");
    let before = files(world.home.path());
    let refusals = async {
        for id in [1, 4] {
            let error = soon("refusal", world.starting(id)).await.expect_err("an older broker runs").to_string();
            assert!(
                error.contains("broker 3 at") && error.contains("stop all brokers, then start them all"),
                "{error}"
            );
        }
    };
    tokio::select! {
        () = older_broker(&world, &record, listener) => {}
        () = refusals => {}
    }
    assert_eq!(files(world.home.path()), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn majority_migrates_after_a_kill_and_the_others_follow() {
    let (mut world, _) = formed_at(1).await;
    let [admin, client] = [(); 2].map(|()| flowstone_test_support::free_address());
    world.set(1, "listen.admin", &admin.to_string());
    world.set(1, "listen.client", &client.to_string());
    world.set_all(&[("cluster.upgrade_wait", "1d")]);
    let alone = tokio::spawn(world.starting(1));
    until("the reason for the wait", async || {
        TcpStream::connect(admin).await.map_err(|error| error.to_string())?;
        match get(admin, "/readyz").await {
            (503, text) if text.contains("start all brokers with this release") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let mut waiting = Client::of(client);
    let refused = soon("refusal", waiting.log.metadata(pb::MetadataRequest::default())).await;
    assert!(error_of(refused.expect_err("no client is served")).is_retriable());
    assert!(keeps_older_out(&world, 1) && !keeps_older_out(&world, 2));
    alone.abort();
    drop(alone.await);

    world.start_all(&[1, 2]).await;
    level_is(&world, 7).await;
    let topic = world.any().create("orders", 1, 2).await.expect("created");
    world.produce(&topic, 0, "first").await;

    // Both replay the metadata from level 1 on.
    world.add_place(4).await;
    world.start_all(&[3, 4]).await;
    level_is(&world, 7).await;
    assert!((1..=4).all(|id| keeps_older_out(&world, id)));
    assert_eq!(world.values(&topic, 0).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_that_is_taken_for_an_old_one_keeps_its_way_back() {
    let mut world = World::places(3).await;
    (1..=3).for_each(|id| world.install(id, 6));
    world.start_all(&[1, 2, 3]).await;
    assert!(!(1..=3).any(|id| keeps_older_out(&world, id)));
    let last_run = world.places[&1].dir.join("last-run");
    until("the file", async || std::fs::metadata(&last_run).map_err(|error| error.to_string())).await;
    world.stop(1).await;
    world.ended(1).await;
    // A broker lacks the file if it was down while its cluster rose to level 6.
    std::fs::remove_file(&last_run).expect("removed");
    world.install(1, 7);
    world.start(1).await;
    level_is(&world, 6).await;
    assert!(!keeps_older_out(&world, 1));
}
