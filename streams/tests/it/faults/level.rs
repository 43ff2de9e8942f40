//! How an app finds the cluster's feature level, also from brokers that do not report it.

use std::io;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_streams::{App, ErrorKind};
use flowstone_test_support::soon;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;

use super::access::enforce;
use super::scene::{Scene, WORDS, assert_says};

/// What precedes the level in an answer to `WhoAmI`: the field `access`, and the tag of `feature_level`.
const BEFORE_LEVEL: &[u8] = b"\x2a\x07enforce\x30";

/// Connects to a broker, and replaces the feature level in its answers to `WhoAmI`.
async fn connect_with_level(address: String, level: u8) -> io::Result<DuplexStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let ((mut from_broker, mut to_broker), (near, far)) = (socket.into_split(), tokio::io::duplex(1 << 16));
    let (mut from_client, mut to_client) = tokio::io::split(far);
    tokio::spawn(async move {
        let answers = async {
            let mut head = [0; 9];
            while from_broker.read_exact(&mut head).await.is_ok() {
                let mut frame = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
                from_broker.read_exact(&mut frame).await?;
                if let Some(at) = frame.windows(BEFORE_LEVEL.len()).position(|bytes| bytes == BEFORE_LEVEL) {
                    frame[at + BEFORE_LEVEL.len()] = level;
                }
                to_client.write_all(&[&head[..], &frame[..]].concat()).await?;
            }
            io::Result::Ok(())
        };
        tokio::select! {
            _ = tokio::io::copy(&mut from_client, &mut to_broker) => {}
            _ = answers => {}
        }
    });
    Ok(near)
}

/// Returns a client to which the broker reports `level`. Brokers up to release 0.3.0 report 0.
async fn client_with_level(scene: &Scene, level: u8) -> Client {
    let address = scene.brokers.cluster.servers();
    Client::relayed(1, move |_| connect_with_level(address.clone(), level)).connect().await.unwrap()
}

/// Starts and stops an app that needs feature level 4.
async fn run(scene: &Scene, name: &str, client: &Client) -> Result<(), flowstone_streams::Error> {
    let app = App::new(name).state_dir(scene.brokers.path(name));
    app.stream(WORDS).count("seen").expire_after(Duration::from_secs(1));
    soon("the start", app.start(client)).await?.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn app_takes_the_reported_level_and_needs_a_dry_run_only_without_one() {
    let scene = Scene::new(1).await;
    enforce(&scene);
    scene.command("flowstone acl deny ANONYMOUS alter-configs --topic limited.*");

    let below = client_with_level(&scene, 3).await;
    assert_eq!(below.admin().feature_level().await.unwrap(), Some(3));
    let error = run(&scene, "early", &below).await.unwrap_err();
    assert_says(&error, ErrorKind::Setup, &["`expire_after`", "once its upgrade is finished"]);

    let older = client_with_level(&scene, 0).await;
    assert_eq!(older.admin().feature_level().await.unwrap(), None);
    run(&scene, "allowed", &older).await.unwrap();
    let error = run(&scene, "limited", &older).await.unwrap_err();
    assert_says(&error, ErrorKind::Setup, &["`expire_after`", "cannot tell whether the cluster has feature level 4"]);

    run(&scene, "limited", &scene.brokers.client).await.unwrap();
}
