//! Tests who counts as a client of a topic, against a real broker.

use flowstone_client::spaces::NewSpace;
use flowstone_client::usage::{Activity, RackBytes, TopicClient, Verdict};
use flowstone_client::{Admin, AlterQueue, Client, ErrorCode, NewQueue, NewTopic, Record};
use flowstone_test_support::{LIGHT_SETTINGS, soon, until};
use std::time::Duration;

use crate::testkit::TestBroker;

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// So short that only a client which is still there has used a topic within it.
const MOMENT: Duration = Duration::from_millis(1);

/// Starts a broker with the topic `ads.clicks`, to which the client `shop` has written one record.
async fn start() -> (TestBroker, Admin) {
    let broker = TestBroker::with_config(&LIGHT_SETTINGS).await.unwrap();
    let admin = broker.client().await.unwrap().admin();
    admin.create_topic(NewTopic::new("ads.clicks")).await.unwrap();
    let producer = named(&broker, "shop").await.producer().build().await.unwrap();
    producer.send(Record::to("ads.clicks").value("x")).await.unwrap().await.unwrap();
    (broker, admin)
}

async fn named(broker: &TestBroker, client_id: &str) -> Client {
    Client::builder(broker.address()).client_id(client_id).connect().await.unwrap()
}

async fn clients(admin: &Admin) -> Vec<TopicClient> {
    let mut clients = admin.list_topic_clients(&["ads.clicks"], DAY).await.unwrap().clients;
    clients.sort_by(|a, b| a.client_id.cmp(&b.client_id));
    clients
}

async fn until_verdict(admin: &Admin, wanted: Verdict) {
    until("the verdict", async || {
        let uses = admin.list_topic_use(MOMENT).await.unwrap();
        if uses.topics[0].verdict == wanted { Ok(()) } else { Err(format!("{uses:?}")) }
    })
    .await;
}

#[tokio::test]
async fn waiting_reader_uses_a_topic_but_a_copier_does_not() {
    let (broker, admin) = start().await;
    let mut copier = named(&broker, "flowstone-mirror").await.consumer().topic("ads.clicks").build().await.unwrap();
    soon("the record", copier.next_record()).await.unwrap().unwrap();
    until_verdict(&admin, Verdict::Unused).await;

    let mut reader = named(&broker, "report").await.consumer().topic("ads.clicks").build().await.unwrap();
    soon("the record", reader.next_record()).await.unwrap().unwrap();
    let clients = clients(&admin).await;
    let seen = Vec::from_iter(clients.iter().map(|it| (it.client_id.as_str(), it.activity, it.day_bytes > 0)));
    let (reads, writes) = (Activity::Reads, Activity::Writes);
    assert_eq!(seen, [("flowstone-mirror", reads, true), ("report", reads, true), ("shop", writes, true)]);
    until_verdict(&admin, Verdict::Used).await;

    let connections = admin.list_connections(None).await.unwrap().connections;
    let connection = connections.iter().find(|it| it.client_id == "report").unwrap();
    assert!(connection.software.as_ref().unwrap().starts_with("flowstone-client/"), "{connection:?}");
}

#[tokio::test]
async fn worker_is_counted_with_its_queue() {
    let (broker, admin) = start().await;
    admin.create_queue(NewQueue::new("mail").topic("ads.clicks")).await.unwrap();
    let mut worker = named(&broker, "mailer").await.queue("mail").start().await.unwrap();
    let _job = soon("a job", worker.next_job()).await.unwrap().unwrap();
    let worker = &clients(&admin).await[0];
    assert_eq!(
        (&*worker.client_id, worker.activity, worker.queue.as_deref()),
        ("mailer", Activity::Works, Some("mail"))
    );
    assert!(worker.bytes > 0);
}

#[tokio::test]
async fn queue_with_a_worker_uses_its_topic_for_dead_letters_and_a_topic_that_it_gets_later() {
    let (broker, admin) = start().await;
    for topic in ["dead", "later"] {
        admin.create_topic(NewTopic::new(topic)).await.unwrap();
    }
    let queue = NewQueue::new("mail").topic("ads.clicks").config("errors.deadletterqueue.topic.name", "dead");
    admin.create_queue(queue).await.unwrap();
    let used = async || {
        let topics = admin.list_topic_use(DAY).await.unwrap().topics;
        Vec::from_iter(topics.into_iter().filter(|it| it.verdict == Verdict::Used).map(|it| it.topic))
    };
    assert_eq!(used().await, ["ads.clicks"]);
    let mut worker = named(&broker, "mailer").await.queue("mail").start().await.unwrap();
    let _job = soon("a job", worker.next_job()).await.unwrap().unwrap();
    admin.alter_queue(AlterQueue::new("mail").add_topic("later")).await.unwrap();
    assert_eq!(used().await, ["ads.clicks", "dead", "later"]);
}

#[tokio::test]
async fn producer_whose_records_are_refused_uses_the_topic() {
    let (broker, admin) = start().await;
    admin.create_topic(NewTopic::new("fresh").config("message.timestamp.before.max.ms", "1000")).await.unwrap();
    let producer = named(&broker, "late").await.producer().build().await.unwrap();
    producer.send(Record::to("fresh").value("x").timestamp_millis(1)).await.unwrap().await.unwrap_err();
    let clients = admin.list_topic_clients(&["fresh"], DAY).await.unwrap().clients;
    assert_eq!(Vec::from_iter(clients.iter().map(|it| (&*it.client_id, it.bytes))), [("late", 0)]);
}

#[tokio::test]
async fn namesake_inherits_no_clients_and_the_space_keeps_the_bytes() {
    let (broker, admin) = start().await;
    broker.client().await.unwrap().spaces().create(NewSpace::new("ads", "ads.").owner("Role:ads")).await.unwrap();
    let written = clients(&admin).await[0].bytes;
    admin.delete_topic("ads.clicks").await.unwrap();
    admin.create_topic(NewTopic::new("ads.clicks")).await.unwrap();
    assert_eq!(clients(&admin).await, []);
    assert_eq!(admin.list_topic_use(DAY).await.unwrap().topics[0].verdict, Verdict::Unknown);

    let spaces = admin.sum_space_usage(DAY).await.unwrap().spaces;
    let seen = Vec::from_iter(spaces.iter().map(|it| (it.space.as_deref(), it.in_bytes, it.out_bytes, it.users.len())));
    assert_eq!(seen, [(Some("ads"), written, 0, 1)]);
}

#[tokio::test]
async fn impossible_questions_are_refused() {
    let (_broker, admin) = start().await;
    let refusal = async |topics: &[&str], window| admin.list_topic_clients(topics, window).await.unwrap_err().code();
    assert_eq!(refusal(&[], DAY).await, ErrorCode::InvalidRequest);
    assert_eq!(refusal(&["missing"], DAY).await, ErrorCode::UnknownTopic);
    assert_eq!(refusal(&["ads.clicks"], 91 * DAY).await, ErrorCode::InvalidRequest);
    assert_eq!(refusal(&["ads.clicks"], Duration::MAX).await, ErrorCode::InvalidRequest);
}

#[tokio::test]
async fn bytes_count_by_the_rack_of_the_client_unless_its_consumer_names_another() {
    let broker = TestBroker::with_config(&[&LIGHT_SETTINGS[..], &[("node.rack", "süd")]].concat()).await.unwrap();
    let admin = broker.client().await.unwrap().admin();
    let sides = |it: RackBytes| [it.other_rack_bytes, it.same_rack_bytes, it.unknown_rack_bytes].map(|bytes| bytes > 0);
    let (other, same, unknown) = ([true, false, false], [false, true, false], [false, false, true]);
    for (topic, of_client, of_consumer, expected) in [
        ("far", "nord", None, [other, other]),
        ("near", "süd", None, [same, same]),
        ("mixed", "nord", Some("süd"), [other, same]),
        ("nameless", "", None, [unknown, unknown]),
        ("unsendable", "süd", Some("a\nb"), [same, unknown]),
    ] {
        admin.create_topic(NewTopic::new(topic)).await.unwrap();
        let client = Client::builder(broker.address()).rack(of_client).connect().await.unwrap();
        let producer = client.producer().build().await.unwrap();
        producer.send(Record::to(topic).value("x")).await.unwrap().await.unwrap();
        let consumer = of_consumer.into_iter().fold(client.consumer().topic(topic), |it, rack| it.rack(rack));
        soon("the record", consumer.build().await.unwrap().next_record()).await.unwrap().unwrap();

        let topics = admin.sum_rack_traffic(DAY).await.unwrap().topics;
        let traffic = topics.iter().find(|it| it.topic.as_deref() == Some(topic)).unwrap();
        assert_eq!([sides(traffic.producers), sides(traffic.readers)], expected, "{traffic:?}");
    }
    let refused = Client::builder(broker.address()).rack("süd\n").connect().await;
    assert_eq!(refused.unwrap_err().code(), ErrorCode::InvalidRequest);
    let measured = admin.measure_rack_traffic(MOMENT).await.unwrap();
    assert!(measured.topics.iter().all(|it| it.topic.as_deref() != Some("far")), "{measured:?}");
    assert_eq!(measured.coverage.doubts, [""; 0], "the time before the measurement does not matter");
}
