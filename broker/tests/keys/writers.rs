//! Writers that compete for keys, while leaders die and answers get lost.

use std::net::SocketAddr;

use flowstone_client::{Client, ErrorCode, Event, Keys};
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::keys::support::*;
use crate::keys::world::{World, soon, until};

/// Has 100 writers append to `key` with one version. Returns the value of the one that succeeded.
async fn race(keys: &Keys, key: &str) -> String {
    let version = keys.get(key).await.expect("an answer").version();
    let results = join_all((0..100).map(|writer| keys.append(key, version, [Event::new(writer.to_string())]))).await;
    let mut winners = Vec::new();
    for (writer, result) in results.into_iter().enumerate() {
        match result {
            Ok(_) => winners.push(writer.to_string()),
            Err(error) => assert_eq!(error.code(), ErrorCode::KeyChanged, "{error:?}"),
        }
    }
    assert_eq!(winners.len(), 1, "{winners:?}");
    winners.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_100_writers_with_one_version_wins_while_leaders_die() {
    let mut world = cluster(3, &[]).await;
    let keys = create(&client(&world).await, indexed("seats", 1)).await;
    let (rounds, done) = (watch::Sender::new(0), watch::Sender::new(false));
    let racing = async {
        let mut winners = Vec::new();
        while !*done.borrow() {
            winners.push(race(&keys, "12A").await);
            rounds.send_replace(winners.len());
        }
        winners
    };
    let killing = async {
        let two_rounds = async || {
            let from = *rounds.borrow();
            drop(soon("two rounds", rounds.subscribe().wait_for(|rounds| *rounds >= from + 2)).await);
        };
        two_rounds().await;
        let leader = world.leader(1, "seats", 0).await;
        world.kill(leader).await;
        two_rounds().await;
        world.start(leader).await;
        world.hand_over("seats", 0, leader).await;
        two_rounds().await;
        done.send_replace(true);
    };
    let (winners, ()) = tokio::join!(racing, killing);
    assert_eq!(values(&keys, "12A").await, winners);
    assert_verified(&keys).await;
    broker_that_was_down_removes_an_index_that_was_turned_off(&mut world, &keys).await;
}

async fn broker_that_was_down_removes_an_index_that_was_turned_off(world: &mut World, keys: &Keys) {
    let folder = folder(world, 3, keys.topic()).await;
    world.stop(3).await;
    assert!(!runs(&folder).is_empty());
    let status = keys.status().await.expect("the others answer");
    assert_eq!(Vec::from_iter(status.iter().map(|it| (it.broker, it.is_ready))), [(1, true), (2, true), (3, false)]);
    assert!(status[2].problem.is_some(), "{status:?}");
    set_index(&client(world).await, keys.topic(), false).await;
    world.start(3).await;
    removed(&folder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fifty_writers_on_ten_keys_all_make_progress() {
    const UPDATES: usize = 4;
    let world = cluster(1, &[]).await;
    let keys = create(&client(&world).await, indexed("counters", 2)).await;
    let mut writers = JoinSet::new();
    for writer in 0..50 {
        let keys = keys.clone();
        writers.spawn(async move {
            for _ in 0..UPDATES {
                let counted =
                    keys.update((writer % 10).to_string(), |history| Ok([Event::json(&history.records().len())?]));
                counted.await.expect("stored");
            }
        });
    }
    soon("all writers", writers.join_all()).await;
    let counts: Vec<String> = (0..5 * UPDATES).map(|count| count.to_string()).collect();
    for key in 0..10 {
        assert_eq!(values(&keys, &key.to_string()).await, counts);
    }
}

/// Passes connections on to `broker`. While `is_mute` is true, answers are lost. Its connections end when it is false again.
async fn forward(listener: TcpListener, broker: SocketAddr, is_mute: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let mut is_mute = is_mute.clone();
        connections.spawn(async move {
            let mut broker = TcpStream::connect(broker).await?;
            let ((mut requests, mut to_client), (mut answers, mut to_broker)) = (client.split(), broker.split());
            let back = async {
                let mut buffer = vec![0; 1 << 16];
                while let length @ 1.. = answers.read(&mut buffer).await? {
                    if *is_mute.borrow() {
                        drop(is_mute.wait_for(|is_mute| !is_mute).await);
                        break;
                    }
                    to_client.write_all(&buffer[..length]).await?;
                }
                Ok(())
            };
            tokio::select! {
                ended = back => ended,
                ended = tokio::io::copy(&mut requests, &mut to_broker) => ended.map(drop),
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn append_whose_answer_is_lost_is_stored_once_and_gets_no_conflict() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let world: World = cluster(1, &[("advertise.client", &address)]).await;
    let (is_mute, mut proxy) = (watch::Sender::new(false), JoinSet::new());
    proxy.spawn(forward(listener, world.running[&1].client_addr, is_mute.subscribe()));
    let client =
        Client::builder(address).request_timeout(crate::keys::world::PATIENCE).connect().await.expect("connected");
    let keys = create(&client, indexed("accounts", 1)).await;
    let version = put(&keys, "ada", "opened").await;

    is_mute.send_replace(true);
    let healing = async {
        until("the first attempt", async || match metric(&world, 1, "key_appends_total{result=\"stored\"}").await {
            2 => Ok(()),
            stored => Err(format!("{stored} stored")),
        })
        .await;
        is_mute.send_replace(false);
    };
    let impatient = keys.clone().timeout(std::time::Duration::from_millis(200));
    let unanswered = async {
        let given_up = impatient.append("ada", version.at(None, 0), [Event::new("late")]).await;
        assert_refused(given_up, ErrorCode::TimedOut, "may or may not be stored");
        healing.await;
    };
    let (appended, ()) = tokio::join!(keys.append("ada", version, [Event::new("paid")]), unanswered);
    assert_eq!(appended.expect("stored").last_offset(), Some(version.since()));
    assert_eq!(metric(&world, 1, "key_appends_total{result=\"duplicate\"}").await, 1);
    assert_eq!(values(&keys, "ada").await, ["opened", "paid"]);
}
