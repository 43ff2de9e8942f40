//! Tests of controllers that have lost their leadership, or that have just started.

use std::collections::BTreeMap;

use flowstone_api::peer_client::PeerClient;
use flowstone_protocol::{Error, peer};
use tonic::transport::{Channel, Endpoint};

use super::broker_failures::hello;
use super::world::{World, error_of, free_address, soon, until};

fn peer_of(world: &World, id: i32) -> PeerClient<Channel> {
    let address = format!("http://{}", world.places[&id].peer);
    PeerClient::new(Endpoint::from_shared(address).expect("an address").connect_lazy())
}

/// Sends a heartbeat of a broker to the controller, and returns the response.
async fn send_heartbeat(
    controller: &mut PeerClient<Channel>,
    caller: &peer::Caller,
    metadata_replica_id: u64,
) -> Result<peer::BrokerHeartbeatResponse, Error> {
    let request = peer::BrokerHeartbeatRequest {
        caller: Some(caller.clone()),
        metadata_replica_id,
        ..peer::BrokerHeartbeatRequest::default()
    };
    let answer = soon("a heartbeat", controller.broker_heartbeat(request)).await.map_err(error_of)?.into_inner();
    match &answer.error {
        Some(error) => Err(Error::from_detail(error)),
        None => Ok(answer),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_controller_answers_heartbeat_with_retriable_error() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    let fourth = format!("http://{}", world.places[&4].peer);
    let caller = hello(&fourth, None).await.expect("it answers").answerer.expect("said");
    world.kill(4).await;
    // A controller with a majority returns the id of the broker's metadata replica.
    let (number, caller, replica) = until("the controller's answer", async || {
        let number = world.any().health().await.map_err(|error| error.to_string())?.controller_id;
        let caller = peer::Caller { to_broker_id: number, ..caller.clone() };
        let answer =
            send_heartbeat(&mut peer_of(&world, number), &caller, 0).await.map_err(|error| error.to_string())?;
        Ok((number, caller, answer.metadata_replica_id))
    })
    .await;
    assert_ne!(replica, 0);
    let mut controller = peer_of(&world, number);
    // From here on, this controller has no majority, but does not know it yet. A new controller may have assigned
    // another metadata replica to broker 4.
    let others: BTreeMap<_, _> = world.running.extract_if(.., |id, _| *id != number).collect();
    drop(others);
    let answered = send_heartbeat(&mut controller, &caller, replica ^ 1).await;
    let error = answered.expect_err("the controller's metadata may be outdated");
    assert!(error.is_retriable(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn registration_at_moved_controller_returns_its_new_address() {
    let mut world = World::of(1).await;
    let first = format!("http://{}", world.places[&1].peer);
    let mut caller = hello(&first, None).await.expect("it answers").answerer.expect("said");
    caller.broker_id = 7;
    caller.directory_id = vec![7; 16].into();
    caller.incarnation = 7;
    caller.to_broker_id = 1;
    let mut before = world.places[&1].peer.clone();
    for round in 0..5 {
        world.kill(1).await;
        let address = free_address();
        world.places.get_mut(&1).expect("a place").peer = address.clone();
        world.seeds = vec![address.clone()];
        let starting = tokio::spawn(world.starting(1));
        // Sent as soon as the controller accepts connections. The broker that it registers, number 7, does not run.
        let request = peer::RegisterRequest {
            caller: Some(caller.clone()),
            client_address: "127.0.0.1:7".to_owned(),
            peer_address: "127.0.0.1:8".to_owned(),
            version: "test".to_owned(),
            feature_level: flowstone_basics::levels::NEWEST.cast_signed(),
            ..peer::RegisterRequest::default()
        };
        let mut controller = peer_of(&world, 1);
        let taken_in = until("the registration is accepted", async || {
            let answer = soon("a registration", controller.register(request.clone())).await;
            let answer = answer.map_err(|status| status.to_string())?.into_inner();
            match &answer.error {
                Some(error) => Err(Error::from_detail(error).to_string()),
                None => Ok(answer),
            }
        })
        .await;
        let told: Vec<&str> = taken_in.metadata_replicas.iter().map(|it| it.peer_address.as_str()).collect();
        assert!(told.contains(&address.as_str()), "round {round}: {told:?} may be the outdated address {before}");
        let broker = soon("start", starting).await.expect("no panic").expect("it starts");
        world.running.insert(1, broker);
        before = address;
    }
}
