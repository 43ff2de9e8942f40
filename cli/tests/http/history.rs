//! Tests what the console's charts and lists rest on: history, lag in seconds, surveys, and the plan of a reset.

use std::time::{Duration, SystemTime};

use flowstone_client::security::{Acl, Operation, Resource};
use flowstone_client::{
    Admin, Client, ErrorCode, History, HistoryOf, HistorySpan, Login, NewTopic, Position, Record, ResetTo, Secret,
    StopAt, Tls,
};
use flowstone_test_support::until;
use rustix::process::Signal;

use crate::support::{Api, Cluster, unique};

const MINUTE: Duration = Duration::from_secs(60);

/// Creates a topic with three partitions, one on each broker.
async fn create(client: &Client) -> String {
    let topic = unique("charted");
    client.admin().create_topic(NewTopic::new(&topic).partitions(3).replicas(1)).await.expect("created");
    topic
}

fn record(topic: &str, partition: i32, minutes_ago: u32) -> Record<'_> {
    Record::to(topic).partition(partition).value("x").timestamp(SystemTime::now() - minutes_ago * MINUTE)
}

/// Writes one batch for each age to each partition.
async fn write(client: &Client, topic: &str, minutes_ago: &[u32]) {
    let producer = client.producer().build().await.expect("a producer");
    for age in minutes_ago {
        for partition in 0..3 {
            drop(producer.send(record(topic, partition, *age)).await.expect("accepted"));
        }
        producer.flush().await.expect("stored");
    }
}

async fn commit(admin: &Admin, group: &str, topic: &str, offsets: [i64; 3]) {
    let positions: Vec<_> =
        (0..).zip(offsets).map(|(partition, offset)| Position::new(topic, partition, offset)).collect();
    admin.reset_offsets(group, &positions, false).await.expect("committed");
}

/// Returns the sum of the series of all brokers whose line begins with `start`; `None` if there is none.
pub(crate) async fn metric(cluster: &Cluster, start: &str) -> Option<f64> {
    let mut values = Vec::new();
    for broker in 1..=3 {
        let text = Api::at(cluster.broker(broker)["admin"].as_str().expect("an address")).get("/metrics").await.text();
        let lines = text.lines().filter(|line| line.starts_with(start));
        values.extend(lines.map(|line| line.rsplit(' ').next().and_then(|it| it.parse::<f64>().ok()).expect(line)));
    }
    values.into_iter().reduce(|a, b| a + b)
}

/// Returns the newest value of a series of the first item.
fn newest(history: &History, series: &str) -> Option<f64> {
    *history.items.first()?.series[series].last()?
}

/// Returns the minutes, rounded down to tens, so that the test's own duration does not matter.
fn minutes(seconds: Option<u64>) -> Option<u64> {
    seconds.map(|seconds| seconds / 600 * 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_and_traffic_reach_lists_metrics_and_history() {
    let cluster = Cluster::open();
    let client = cluster.client().await;
    let (admin, topic, group) = (client.admin(), create(&client).await, unique("slow"));
    // Partition 0 begins with an aborted record and its marker, which are no lag.
    let mut aborting = client.producer().transactional_id(unique("aborting")).build().await.expect("a producer");
    let transaction = aborting.begin().await.expect("begun");
    drop(transaction.send(record(&topic, 0, 90)).await.expect("accepted"));
    transaction.flush().await.expect("stored");
    assert!(metric(&cluster, "flowstone_transactions_open ").await >= Some(1.0));
    transaction.abort().await.expect("aborted");
    until("the marker", async || metric(&cluster, "flowstone_transactions_aborted_total").await >= Some(1.0)).await;
    // The second batch is older than the first.
    write(&client, &topic, &[20, 50, 10]).await;
    commit(&admin, &group, &topic, [0, 1, 3]).await;

    let lag =
        until("the end of the transaction", async || admin.group_lag(&group).await.ok().filter(|lag| lag[0].lag == 3))
            .await;
    let lag: Vec<_> = lag.iter().map(|it| (it.lag, minutes(it.lag_seconds))).collect();
    assert_eq!(lag, [(3, Some(20)), (2, Some(50)), (0, Some(0))]);
    let mut consumer = client.consumer().topic(&topic).stop_at(StopAt::End).build().await.expect("a consumer");
    while let Some(batch) = consumer.next_batch().await {
        batch.expect("records");
    }

    let listed = until("the lag in the list", async || {
        let found = admin.survey_groups(Some(&topic)).await.expect("a list");
        found.items.into_iter().next().filter(|listed| listed.lag == Some(5))
    })
    .await;
    assert_eq!((&listed.group, minutes(listed.lag_seconds), &listed.topics[0].topic), (&group, Some(50), &topic));
    assert_eq!(listed.offsets.iter().map(|it| it.offset).collect::<Vec<_>>(), [0, 1, 3]);
    let table = cluster.run(&["group", "list", &group]).text();
    let cells: Vec<&str> = table.split_whitespace().collect();
    assert!(cells[3..5] == ["LAG", "BEHIND"] && cells[8] == "5" && cells[9].starts_with('5'), "{table}");
    let seconds = metric(&cluster, &format!("flowstone_group_lag_seconds{{group=\"{group}\"")).await;
    assert_eq!(minutes(seconds.map(|seconds| seconds as u64)), Some(50));
    let counter =
        async |name: &str| metric(&cluster, &format!("flowstone_topic_{name}_total{{topic=\"{topic}\"}}")).await;
    assert_eq!((counter("records_in").await, counter("records_out").await), (Some(10.0), Some(10.0)));
    assert!(counter("out_bytes").await > counter("in_bytes").await, "readers get the marker too");
    assert!(
        metric(&cluster, "flowstone_user_in_bytes_total{user=\"User:ANONYMOUS\"}").await >= counter("in_bytes").await
    );

    let (topics, groups) = (HistoryOf::Topics(vec![topic.clone()]), HistoryOf::Groups(vec![group.clone()]));
    let hour = until("the group's lag in its history", async || {
        admin.read_history(groups.clone(), HistorySpan::Hour).await.ok().filter(|it| newest(it, "lag") == Some(5.0))
    })
    .await;
    assert_eq!((hour.points, hour.step_ms, hour.items[0].series["lag"][0]), (120, 30_000, None));
    assert!(newest(&hour, "lag_seconds") >= Some(3_000.0));
    until("the writes in the topic's history", async || {
        let hour = admin.read_history(topics.clone(), HistorySpan::Hour).await.expect("a history");
        let rates: f64 = hour.items.iter().flat_map(|item| &item.series["records_in"]).flatten().sum();
        // Ten records in 30 s, or in an unfinished step of at least 5 s. A late sample covers several ticks.
        if (0.1..=2.01).contains(&rates) { Ok(()) } else { Err(format!("{hour:?}")) }
    })
    .await;
    let all = admin.read_history(HistoryOf::Topics(Vec::new()), HistorySpan::Latest).await.expect("a history");
    assert!(all.points == 1 && all.items.iter().any(|item| item.name == topic), "{all:?}");
    // The cluster's history ends at the newest tick that all brokers have sampled.
    let whole = until("the writes in the cluster's history", async || {
        let whole = admin.read_history(HistoryOf::Cluster, HistorySpan::Hour).await.expect("a history");
        let has_writes = whole.items[0].series["write_p99_seconds"].iter().any(|p99| *p99 > Some(0.0));
        if has_writes { Ok(whole) } else { Err(format!("{whole:?}")) }
    })
    .await;
    assert_eq!((whole.starts.len(), whole.missing.len()), (3, 0));

    let surveyed = admin.survey_topics(false).await.expect("a list").items;
    let partitions = &surveyed.iter().find(|it| it.name == topic).expect("the topic").partitions;
    assert_eq!(partitions.iter().map(|it| it.records).collect::<Vec<_>>(), [4, 3, 3]);
    assert!(partitions.iter().all(|it| it.log_bytes > 0 && it.in_sync == it.replicas), "{partitions:?}");
    admin.delete_topic(&topic).await.expect("deleted");
    until("the end of the topic's series", async || counter("records_in").await.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_of_a_reset_counts_skipped_and_repeated_records() {
    let cluster = Cluster::open();
    let client = cluster.client().await;
    let (admin, topic, group) = (client.admin(), create(&client).await, unique("moved"));
    write(&client, &topic, &[30, 20, 10]).await;
    let topics = [topic.clone()];
    let plan = async |to, topics: &[String], partitions: &[i32]| {
        let changes = admin.plan_reset(&group, to, topics, partitions).await.map_err(|error| error.code())?;
        Ok::<Vec<_>, _>(changes.iter().map(|it| (it.from, it.to, it.records)).collect())
    };
    assert_eq!(plan(ResetTo::End, &[], &[]).await, Err(ErrorCode::UnknownGroup));
    assert_eq!(plan(ResetTo::End, &topics, &[1]).await, Ok(vec![(None, 3, 3)]));
    commit(&admin, &group, &topic, [0, 2, 3]).await;
    assert_eq!(plan(ResetTo::FromEnd(1), &[], &[]).await, Ok(vec![(Some(0), 2, 2), (Some(2), 2, 0), (Some(3), 2, -1)]));
    admin.trim(&topic, 0, 2).await.expect("trimmed");
    assert_eq!(plan(ResetTo::End, &[], &[0]).await, Ok(vec![(Some(0), 3, 1)]), "deleted records are not skipped");
    assert_eq!(plan(ResetTo::Offset(1), &[], &[]).await, Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(plan(ResetTo::Start, &[], &[3]).await, Err(ErrorCode::UnknownPartition));
    let table = cluster.run(&["group", "seek", &group, "--to", "start", "-p", "2", "--dry-run"]).text();
    let row: Vec<&str> = table.lines().last().expect("a row").split_whitespace().skip(1).collect();
    assert_eq!(row, ["2", "3", "0", "0", "3"], "{table}");

    for names in [Vec::new(), vec![topic; 101]] {
        let refused = admin.read_history(HistoryOf::Topics(names), HistorySpan::Day).await.expect_err("too much");
        assert_eq!(refused.code(), ErrorCode::InvalidRequest, "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn latest_values_and_lag_leave_out_topics_that_the_user_may_not_describe() {
    let cluster = Cluster::secure();
    let client = cluster.client().await;
    let (user, group, shown, hidden) = (unique("ann"), unique("mixed"), create(&client).await, create(&client).await);
    // In this order, no sample of the group lacks the hidden topic.
    for topic in [&hidden, &shown] {
        commit(&client.admin(), &group, topic, [0; 3]).await;
    }
    let password = Secret::new("correct horse");
    client.security().create_user(&user, &password).await.expect("created");
    let acls = [Resource::topic(&shown), Resource::group(&group)].map(|it| Acl::allow(&user, Operation::Describe, it));
    client.security().add_acls(acls).await.expect("added");
    let tls = Tls::ca(cluster.ready["security"]["ca"].as_str().expect("a file"));
    let builder = Client::builder(cluster.ready["server"].as_str().expect("addresses")).tls(tls);
    let connect = async || builder.clone().login(Login::password(&user, password.clone())).connect().await.ok();
    let ann = until("the new user's login", connect).await.admin();

    let latest = async |admin: &Admin| {
        let history = admin.read_history(HistoryOf::Topics(Vec::new()), HistorySpan::Latest).await.ok()?;
        Some(history.items.into_iter().map(|item| item.name).collect::<Vec<_>>())
    };
    until("a sample", async || latest(&client.admin()).await.is_some_and(|names| names.contains(&hidden))).await;
    until("the user's topic alone", async || latest(&ann).await == Some(vec![shown.clone()])).await;
    let groups = ann.survey_groups(None).await.expect("a list");
    assert_eq!(groups.items[0].topics.iter().map(|it| &it.topic).collect::<Vec<_>>(), [&shown]);
    let has_group = async |admin: &Admin| {
        let history = admin.read_history(HistoryOf::Groups(vec![group.clone()]), HistorySpan::Hour).await;
        !history.expect("a history").items.is_empty()
    };
    until("a sample of the group", async || has_group(&client.admin()).await).await;
    assert!(!has_group(&ann).await, "its sums include the hidden topic");
    for of in [HistoryOf::Cluster, HistoryOf::Topics(vec![shown, hidden])] {
        let denied = ann.read_history(of, HistorySpan::Hour).await.expect_err("no permission");
        assert_eq!(denied.code(), ErrorCode::PermissionDenied);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_the_rest_and_name_what_is_missing_while_brokers_are_down() {
    let cluster = Cluster::start(&["-n", "3"]);
    let client = cluster.client().await;
    let (admin, topic) = (client.admin(), create(&client).await);
    commit(&admin, "billing", &topic, [0; 3]).await;
    let names = |missing: &[String], broker: &str| missing.iter().any(|sentence| sentence.contains(broker));

    cluster.signal(3, Signal::KILL);
    let history = admin.read_history(HistoryOf::Brokers, HistorySpan::Hour).await.expect("a history");
    assert!(history.missing.len() == 1 && names(&history.missing, "broker 3"), "{:?}", history.missing);
    assert_eq!(history.starts.len(), 2);
    let topics = admin.survey_topics(false).await.expect("a list");
    let failed = topics.items[0].partitions.iter().filter(|partition| partition.error.is_some());
    assert_eq!(failed.map(|partition| partition.replicas.clone()).collect::<Vec<_>>(), [[3]]);
    assert!(names(&topics.missing, "broker 3"), "{:?}", topics.missing);
    until("other coordinators, after which no group is missing", async || {
        admin.survey_groups(None).await.is_ok_and(|groups| groups.missing.is_empty() && groups.items.len() == 1)
    })
    .await;
    let described = admin.describe_group("billing").await.expect("described");
    assert_eq!(admin.known_lag_of(&described, Duration::from_secs(2)).await.len(), 2);

    cluster.signal(2, Signal::KILL);
    until("a list without coordinators", async || {
        admin.survey_groups(None).await.is_ok_and(|groups| names(&groups.missing, "broker 2"))
    })
    .await;
    let listed = until("the answers of the other coordinators within the timeout", async || {
        Some(cluster.run(&["group", "list", "--timeout", "2s"])).filter(|listed| listed.stdout.starts_with(b"GROUP"))
    })
    .await;
    listed.fails(4, &["the list is incomplete", "broker 2"]);
}
