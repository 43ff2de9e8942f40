//! Runners: standing by, their reports, and a team's permissions.

use std::time::{Duration, SystemTime};

use flowstone_client::spaces::NewSpace;
use flowstone_client::{Client, Login, NewTopic, Record, Secret, Tls};
use flowstone_pipes::{Level, Reset, State, Status};
use flowstone_test_support::until;
use flowstone_test_worlds::secured::{PASSWORD, Secured};

use crate::receiver::Receiver;
use crate::support::{Running, World, file};

async fn listed(client: &Client, state: State) -> Status {
    until("the listed state", async || match &flowstone_pipes::list(client).await.unwrap()[..] {
        [only] if only.state == state => Ok(only.clone()),
        other => Err(format!("{other:?}")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn second_runner_stands_by_and_takes_over_and_a_silent_one_is_listed_as_gone() {
    let (world, receiver) = (World::new().await, Receiver::start(|_, _| 200).await);
    world.create("orders", 1).await;
    world.create("water.pipe", 1).await;
    world.send("water.pipe", &[("status", "dripping")]).await;
    let text = receiver.pipe("hook", "orders", "", "");
    let first = Running::start(&world.client, &text);
    listed(&world.client, State::Running).await;
    let second = Running::start(&world.client, &text);
    second.until("standing by", |status| status.state == State::Standby).await;
    assert!(second.monitor.metrics().unwrap().contains("flowstone_pipe_standby{pipe=\"hook\"} 1"));
    world.send("orders", &[("", "a")]).await;
    first.until("the record", |status| status.records == 1).await;

    first.stop().await;
    world.send("orders", &[("", "b")]).await;
    let running = second.until("the record", |status| status.records == 1 && status.lag_offsets == Some(0)).await;
    second.stop().await;
    assert_eq!(receiver.all().len(), 2);
    assert_eq!(listed(&world.client, State::Stopped).await.from, "topics orders");

    // This is what a runner leaves that was killed a minute ago.
    let report = Record::to("hook.pipe").key("status").json(&running).unwrap();
    world.producer.send(report.timestamp(SystemTime::now() - Duration::from_secs(60))).await.unwrap().await.unwrap();
    let positions = vec![("position", "7"); 300];
    world.send("hook.pipe", &positions).await;
    assert_eq!(listed(&world.client, State::Gone).await.lag_offsets, None);

    flowstone_pipes::reset(&world.client, &file(&text), &Reset { table: None, remove: true }).await.unwrap();
    assert_eq!(flowstone_pipes::list(&world.client).await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_of_a_space_runs_a_pipe_within_its_prefix_only() {
    let secured = Secured::start(&[]).await;
    secured.create_user("ads", &[]).await;
    let socket = format!("unix:{}", secured.broker.local_socket.as_ref().unwrap().display());
    Client::connect(&socket).await.unwrap().spaces().create(NewSpace::new("ads", "ads.").owner("ads")).await.unwrap();
    let owner = Client::builder(secured.broker.client_addr.to_string()).tls(Tls::ca(secured.dir.path().join("tls.ca")));
    let owner = owner.login(Login::password("ads", Secret::new(PASSWORD))).connect().await.unwrap();
    owner.admin().create_topic(NewTopic::new("ads.clicks")).await.unwrap();
    let producer = owner.producer().build().await.unwrap();
    producer.send(Record::to("ads.clicks").value("click")).await.unwrap().await.unwrap();

    let receiver = Receiver::start(|_, _| 400).await;
    let foreign = flowstone_pipes::check(&owner, &file(&receiver.pipe("hook", "ads.clicks", "", ""))).await;
    assert!(foreign.as_ref().map_or(true, |all| all.iter().any(|it| it.level == Level::Refused)), "{foreign:?}");

    let text = receiver.pipe("ads.hook", "ads.clicks", "bad_records = 'keep'", "");
    let pipe = Running::start(&owner, &text);
    pipe.until("the dead letter", |status| status.bad_records == 1).await;
    assert_eq!(listed(&owner, State::Running).await.topics, ["ads.hook.rejected"]);
    pipe.stop().await;
    flowstone_pipes::reset(&owner, &file(&text), &Reset { table: None, remove: true }).await.unwrap();
}
