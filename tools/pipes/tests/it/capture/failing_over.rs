//! A standby is promoted, or a server is put back from a copy of its disk: each pipe goes on without a gap, or stops.

use std::process::Command;

use flowstone_pipes::{Reset, State};
use flowstone_test_support::postgres::Postgres;
use flowstone_test_support::until;

use super::shop::changes;
use crate::support::{Running, World, file};

/// Leaves both servers stopped.
fn copy_files(from: &mut Postgres, to: &mut Postgres) {
    to.kill();
    from.stop();
    std::fs::remove_dir_all(to.data()).unwrap();
    assert!(Command::new("cp").arg("-a").args([from.data(), to.data()]).status().unwrap().success());
}

/// Returns a standby that is made from the primary's files. So it has the slots as they are now, and they do not follow.
fn standby_of(primary: &mut Postgres) -> Postgres {
    let mut standby = Postgres::start().expect("the primary has started");
    copy_files(primary, &mut standby);
    let settings = format!("primary_conninfo = '{}'\nhot_standby_feedback = on", primary.url("postgres"));
    standby.write_file("postgresql.auto.conf", &settings);
    standby.write_file("standby.signal", "");
    primary.restart();
    standby.restart();
    standby
}

#[tokio::test(flavor = "multi_thread")]
async fn promoted_standby_continues_only_a_pipe_whose_slot_and_past_it_has() {
    let Some(mut old) = Postgres::start() else { return };
    old.sql("postgres", "create table t (id int primary key); insert into t values (1)");
    let world = World::new().await;
    let text = |name: &str, hosts: &str| {
        format!("name = '{name}'\n[from]\npostgres = 'postgresql://postgres@{hosts}/postgres'\ntables = ['t']")
    };
    let ids = async |name: &str, count: usize| {
        let changes = changes(&world, &format!("{name}.public.t"), count).await;
        Vec::from_iter(changes.iter().map(|it| it.key["id"].as_i64().unwrap_or(0)))
    };
    for name in ["behind", "missing", "ahead", "beyond"] {
        let running = Running::start(&world.client, &text(name, &old.address().to_string()));
        running.until("the end of the copy", |status| status.state == State::Running).await;
        running.stop().await;
    }
    let new = standby_of(&mut old);
    let hosts = format!("{},{}", old.address(), new.address());
    let start = |name: &str| Running::start(&world.client, &text(name, &hosts));

    old.sql("postgres", "insert into t values (2)");
    let behind = start("behind");
    assert_eq!(ids("behind", 2).await, [1, 2]);
    behind.stop().await;
    old.sql("postgres", "insert into t values (3)");
    until("the standby's last row", async || new.sql("postgres", "select max(id) from t") == "3").await;
    new.sql("postgres", "select pg_promote(); select pg_drop_replication_slot('flowstone_missing')");

    // The row 4 is lost with the old primary. The new one writes far beyond its position.
    old.sql("postgres", "insert into t values (4)");
    let beyond = start("beyond");
    assert_eq!(ids("beyond", 4).await, [1, 2, 3, 4]);
    new.sql("postgres", "select pg_switch_wal(); insert into t values (5)");
    new.sql("postgres", "select pg_replication_slot_advance('flowstone_ahead', pg_current_wal_lsn())");
    old.kill();
    for (running, cause) in [(beyond, "lacks changes"), (start("missing"), "is gone"), (start("ahead"), "is ahead")] {
        let error = running.ended().await.to_string();
        assert!(error.contains(cause) && error.contains("flowstone pipe reset"), "{error}");
    }
    let behind = start("behind");
    assert_eq!(ids("behind", 4).await, [1, 2, 3, 5]);
    flowstone_pipes::reset(&world.client, &file(&text("beyond", &hosts)), &Reset::default()).await.unwrap();
    let beyond = start("beyond");
    assert_eq!(ids("beyond", 9).await, [1, 2, 3, 4, 0, 1, 2, 3, 5]);
    beyond.stop().await;

    // The old primary returns, and would answer the next copy.
    old.restart();
    new.sql("postgres", "alter table t add n int default 1; insert into t values (6)");
    assert!(behind.ended().await.to_string().contains("lacks changes"));
    assert!(!ids("behind", 4).await.contains(&4));
}

#[tokio::test(flavor = "multi_thread")]
async fn server_from_a_copy_of_its_disk_stops_the_pipes_whose_past_differs() {
    let Some((mut old, mut copy)) = Postgres::start().zip(Postgres::start()) else { return };
    let world = World::new().await;
    let start = |name: &str, server: &Postgres| {
        let text = format!("name = '{name}'\n[from]\npostgres = '{}'\ntables = ['{name}']", server.url("postgres"));
        Running::start(&world.client, &text)
    };
    let catch_up = async |name: &str, server: &Postgres| {
        let running = start(name, server);
        running.until("no lag", |status| status.state == State::Running && status.lag_bytes == Some(0)).await;
        running.stop().await;
    };
    for name in ["lost", "skipped"] {
        old.sql("postgres", &format!("create table {name} (id int primary key)"));
        catch_up(name, &old).await;
    }
    copy_files(&mut old, &mut copy);
    old.restart();
    old.sql("postgres", "insert into lost values (1); select pg_switch_wal()");
    for name in ["lost", "skipped"] {
        catch_up(name, &old).await;
    }

    // The copy has the same timeline and slots, and writes beyond both positions.
    copy.restart();
    copy.sql("postgres", "insert into skipped values (1)");
    for _ in 0..3 {
        copy.sql("postgres", "create table idle (); select pg_switch_wal(); drop table idle");
    }
    // A refusal leaves the slot as it is, so the next start is refused too.
    for name in ["lost", "skipped", "lost"] {
        let error = start(name, &copy).ended().await.to_string();
        assert!(error.contains("has other changes") && error.contains("flowstone pipe reset"), "{error}");
    }
}
