//! Restarts, takeovers and failovers: the pipe goes on without a gap or a repetition, or it stops.

use std::time::Duration;

use flowstone_client::{AlterTopic, Client, NewTopic};
use flowstone_pipes::State;
use flowstone_postgres::{Connection, Target};
use flowstone_test_support::postgres::{Database, Postgres};
use flowstone_test_support::{until, until_within};
use flowstone_test_worlds::single;

use super::shop::{Shop, changes, operations};
use crate::support::{Running, World};

const TABLE: &str = "create table t (id int primary key); insert into t values (1)";

#[tokio::test(flavor = "multi_thread")]
async fn copy_goes_on_after_its_last_committed_key() {
    // The pipe commits after about 6 MiB. Row 18 is too large for the topic, which ends the first run.
    let sql = r#"create table t (name text collate "C", id int, body text, primary key (name, id));
        alter table t replica identity full;
        insert into t select 'it''s \', g, repeat('x', case g when 18 then 1100000 when 14 then 1 else 500000 end)
        from generate_series(1, 19) g"#;
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    shop.world.client.admin().create_topic(NewTopic::new(shop.topic("t")).partitions(1)).await.unwrap();
    let error = shop.start().ended().await.to_string();
    assert!(error.contains("raise its `max.message.bytes`"), "{error}");
    assert_eq!(operations(&shop.changes("t", 13).await), "r".repeat(13));

    shop.sql("update t set id = 0 where id = 14; insert into t values ('z', 1, '')");
    shop.world
        .client
        .admin()
        .alter_topic(AlterTopic::new(shop.topic("t")).set("max.message.bytes", "2000000"))
        .await
        .unwrap();
    let _running = shop.run().await;
    let changes = shop.changes("t", 23).await;
    assert_eq!(operations(&changes[13..]), "d-ccrrrrrr");
    assert_eq!(Vec::from_iter(changes[17..].iter().map(|it| it.key["id"].as_i64().unwrap())), [15, 16, 17, 18, 19, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_beyond_the_buffers_appears_whole_or_not_at_all() {
    let sql = "create table t (id int primary key, body text);
        alter table t replica identity full, alter body set storage external";
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    shop.world.client.admin().create_topic(NewTopic::new(shop.topic("t")).partitions(1)).await.unwrap();
    shop.run().await.stop().await;
    // In this backlog, the first row's commit is put off, and must not be aborted with the others.
    shop.sql("insert into t values (0, repeat('x', 600000))");
    shop.sql("insert into t select g, repeat('x', case g when 19 then 1100000 else 500000 end) from generate_series(1, 19) g");
    // The first 8 MiB are sent before the last row turns out to be too large for the topic.
    assert!(shop.start().ended().await.to_string().contains("raise its `max.message.bytes`"));
    assert_eq!(operations(&shop.changes("t", 0).await), "c");

    shop.world
        .client
        .admin()
        .alter_topic(AlterTopic::new(shop.topic("t")).set("max.message.bytes", "2000000"))
        .await
        .unwrap();
    let _running = shop.run().await;
    assert_eq!(operations(&shop.changes("t", 2).await), "c".repeat(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_get_the_longest_timeout_that_the_brokers_allow() {
    for (setting, seconds) in [("15m", 900), ("16m", 960), ("59s", 59)] {
        let Some(database) = Database::create() else { return };
        database.sql(TABLE);
        let broker = single::World::with(&[("transaction.max_timeout", setting)]).await;
        let client = Client::builder(broker.address()).connect().await.unwrap();
        let text = format!("name = '{}'\n[from]\npostgres = '{}'\ntables = ['t']", database.name(), database.url());
        let running = Running::start(&client, &text);
        running.until("the end of the copy", |status| status.state == State::Running).await;
        let described = client.admin().describe_transaction(&format!("{}.pipe", database.name())).await.unwrap();
        assert_eq!(described.summary.timeout_ms, seconds * 1000);
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn runners_that_take_over_pass_each_change_once() {
    let Some(shop) = Shop::new(TABLE, "tables = ['t']").await else { return };
    let mut running = shop.run().await;
    for turn in 1..=3 {
        let standby = shop.start();
        standby.until("a runner that stands by", |status| status.state == State::Standby).await;
        shop.sql(&String::from_iter((0..40).map(|row| format!("insert into t values ({});", turn * 100 + row))));
        running = standby;
        running.until("the takeover", |status| status.state == State::Running).await;
    }
    assert_eq!(operations(&shop.until_equal("t").await), format!("r{}", "c".repeat(120)));
    running.until("no lag", |status| status.lag_bytes == Some(0) && status.held_bytes.is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_is_older_than_the_position_arrives_after_a_restart() {
    // A server of its own, since the transaction would hold up the copies of other tests.
    let Some(server) = Postgres::start() else { return };
    server.sql("postgres", TABLE);
    let (world, url) = (World::new().await, server.url("postgres"));
    let text = format!("name = 'a'\n[from]\npostgres = '{url}'\ntables = ['t']");
    let running = Running::start(&world.client, &text);
    running.until("the end of the copy", |status| status.state == State::Running).await;
    let mut session = Connection::open(&Target::parse(&url).unwrap()).await.unwrap();
    session.execute("begin; insert into t values (2)").await.unwrap();
    // The rows of a `COPY` share one position in the WAL.
    server.sql("postgres", "copy t from stdin;\n3\n4\n\\.\n");
    changes(&world, "a.public.t", 3).await;
    running.stop().await;

    session.execute("commit").await.unwrap();
    let _running = Running::start(&world.client, &text);
    let changes = changes(&world, "a.public.t", 4).await;
    assert_eq!(Vec::from_iter(changes.iter().map(|it| it.key["id"].as_i64().unwrap())), [1, 3, 4, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_goes_on_while_a_copy_waits_for_an_open_transaction() {
    // A server of its own, since the transaction would hold up the copies of other tests.
    let Some(server) = Postgres::start() else { return };
    server.sql("postgres", &format!("{TABLE}; create table added (id int primary key); insert into added values (1)"));
    let world = World::new().await;
    let text = |tables| format!("name = 'a'\n[from]\npostgres = '{}'\ntables = [{tables}]", server.url("postgres"));
    let running = Running::start(&world.client, &text("'t'"));
    running.until("the end of the copy", |status| status.state == State::Running).await;
    running.stop().await;

    let mut session = Connection::open(&Target::parse(&server.url("postgres")).unwrap()).await.unwrap();
    session.execute("begin; insert into added values (2)").await.unwrap();
    let running = Running::start(&world.client, &text("'t', 'added'"));
    running.until("the copy", |status| status.state == State::Snapshot).await;
    server.sql("postgres", "insert into t values (2)");
    assert_eq!(operations(&changes(&world, "a.public.t", 2).await), "rc");
    assert_eq!(running.status().state, State::Snapshot);
    session.execute("commit").await.unwrap();
    assert_eq!(operations(&changes(&world, "a.public.added", 2).await), "rr");

    // WAL without changes of the tables is given up too.
    server.sql("postgres", "create table idle (); select pg_switch_wal(); drop table idle; select pg_switch_wal()");
    let end = server.sql("postgres", "select pg_current_wal_lsn()");
    let is_confirmed = format!("select confirmed_flush_lsn >= '{end}' from pg_replication_slots where not temporary");
    until("a slot at the end of the WAL", async || server.sql("postgres", &is_confirmed) == "t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slot_that_is_lost_or_made_anew_stops_the_pipe_until_a_reset() {
    let Some(shop) = Shop::new(TABLE, "tables = ['t']").await else { return };
    shop.run().await.stop().await;
    let slot = shop.slot();
    until("a free slot", async || shop.database.try_sql(&format!("select pg_drop_replication_slot('{slot}')"))).await;
    assert!(shop.start().ended().await.to_string().contains("is gone"));
    shop.sql(&format!("update t set id = 2; select pg_create_logical_replication_slot('{slot}', 'pgoutput')"));
    assert!(shop.start().ended().await.to_string().contains("is ahead of the pipe's position"));

    shop.reset(None).await;
    let _running = shop.run().await;
    assert_eq!(operations(&shop.until_equal("t").await), "rtr");
}

#[tokio::test(flavor = "multi_thread")]
async fn pipe_outlives_a_crash_and_a_promotion_but_not_an_invalidated_slot() {
    let Some(mut server) = Postgres::start() else { return };
    server.sql("postgres", TABLE);
    let (world, text) =
        (World::new().await, format!("name = 'a'\n[from]\npostgres = '{}'\ntables = ['t']", server.url("postgres")));
    let running = Running::start(&world.client, &text);
    running.until("the end of the copy", |status| status.state == State::Running).await;
    server.sql("postgres", "insert into t values (2)");
    changes(&world, "a.public.t", 2).await;

    // The slot goes back to where the last checkpoint has saved it.
    server.kill();
    server.restart();
    server.sql("postgres", "insert into t values (3)");
    assert_eq!(operations(&changes(&world, "a.public.t", 3).await), "rcc");
    running.stop().await;

    server.write_file("standby.signal", "");
    server.restart();
    assert!(Running::start(&world.client, &text).ended().await.to_string().contains("is a standby"));
    server.sql("postgres", "select pg_promote(); insert into t values (4)");
    let running = Running::start(&world.client, &text);
    assert_eq!(operations(&changes(&world, "a.public.t", 4).await), "rccc");
    running.stop().await;

    server.sql("postgres", "alter system set max_slot_wal_keep_size = 0");
    server.restart();
    server.sql(
        "postgres",
        "insert into t values (5); select pg_switch_wal(); delete from t; select pg_switch_wal(); checkpoint",
    );
    assert!(Running::start(&world.client, &text).ended().await.to_string().contains("has invalidated the slot"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: PostgreSQL waits a minute for the runner"]
async fn runner_that_freezes_in_a_copy_loses_its_lock_and_goes_on_later() {
    let sql = "create table t (id int primary key, body text); alter table t replica identity full;
        insert into t select g, repeat('x', 500000) from generate_series(1, 150) g";
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let running = {
        let _entered = runtime.enter();
        shop.start()
    };
    running.until("the first rows", |status| status.snapshot.as_ref().is_some_and(|it| it.rows > 0)).await;
    let (thaw, frozen) = std::sync::mpsc::channel::<()>();
    runtime.spawn(async move { frozen.recv() });

    let alter = || shop.database.try_sql("set lock_timeout = '1s'; alter table t add note text");
    assert!(alter().is_err());
    until_within(Duration::from_secs(120), "the end of the runner's session", async || alter()).await;
    drop(thaw);
    running.until("the end of the copy", |status| status.state == State::Running).await;
    assert_eq!(operations(&shop.changes("t", 150).await), "r".repeat(150));
    running.stop().await;
    runtime.shutdown_background();
}
