//! Continuous queries, to a topic and to PostgreSQL.

use std::collections::BTreeMap;

use flowstone_pipes::{Level, Reset};
use flowstone_test_support::postgres::Database;
use flowstone_test_support::until;

use crate::support::{Running, World, erase, file};

const ORDERS: &str = "CREATE TABLE orders (id BIGINT PRIMARY KEY, customer TEXT, cents BIGINT);";
const TOTALS: &str = "SELECT customer, sum(cents) AS cents FROM orders GROUP BY customer";

fn order(id: i32, customer: &str, cents: i32) -> (String, String) {
    (format!(r#"{{"id":{id}}}"#), format!(r#"{{"id":{id},"customer":"{customer}","cents":{cents}}}"#))
}

#[tokio::test(flavor = "multi_thread")]
async fn query_goes_on_after_a_stop_keeps_bad_records_and_refuses_a_change() {
    let (world, folder) = (World::new().await, tempfile::tempdir().unwrap());
    let text = |select: &str| {
        let state = folder.path().display();
        format!(
            "name = 'totals'\nsql = '{ORDERS} {select}'\nstate_dir = '{state}'\nbad_records = 'keep'\nto.topic = 'sums'"
        )
    };
    let has = async |expected: &str| {
        until("the sums", async || {
            let last = BTreeMap::from_iter(world.records("sums").await.into_iter().map(|it| (it.key, it.value)));
            let rows = Vec::from_iter(last.values().flatten().map(|row| String::from_utf8_lossy(row))).join(" ");
            if rows == expected { Ok(()) } else { Err(rows) }
        })
        .await;
    };
    world.create("orders", 1).await;
    let findings = flowstone_pipes::check(&world.client, &file(&text("SELECT missing FROM orders"))).await.unwrap();
    assert!(findings.iter().any(|it| it.level == Level::Refused && it.text.contains("missing")), "{findings:?}");

    world.send("orders", &[order(1, "ada", 5), (r#"{"id":2}"#.to_owned(), "no JSON".to_owned())]).await;
    let pipe = Running::start(&world.client, &text(TOTALS));
    pipe.until("the records", |it| it.records > 0 && it.bad_records == 1 && it.lag_offsets == Some(0)).await;
    has(r#"{"customer":"ada","cents":5}"#).await;
    assert_eq!(pipe.status().topics, ["sums", "totals.rejected"]);
    pipe.stop().await;

    let error = Running::start(&world.client, &text(&TOTALS.replace("sum(", "count("))).ended().await.to_string();
    assert!(error.contains("flowstone pipe reset"), "{error}");
    world.send("orders", &[order(3, "ada", 2)]).await;
    let pipe = Running::start(&world.client, &text(TOTALS));
    has(r#"{"customer":"ada","cents":7}"#).await;
    assert_eq!(world.records("totals.rejected").await.len(), 1);

    erase(&world.client, "orders", r#"{"id":2}"#).await;
    until("no letter", async || world.records("totals.rejected").await.iter().all(|it| it.value.is_none())).await;
    assert!(!pipe.warnings().concat().contains("was erased"));
    for topic in ["sums", "totals.table-1.changelog"] {
        let configs = world.client.admin().describe_topic(topic).await.unwrap().configs;
        assert!(configs.iter().any(|it| it.key == "max.compaction.lag.ms" && it.value == "86400000"), "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_in_a_stream_gives_a_warning() {
    let (world, folder) = (World::new().await, tempfile::tempdir().unwrap());
    world.create("orders", 1).await;
    world.send("orders", &[order(1, "ada", 5)]).await;
    let (sql, state) = ("CREATE TABLE orders (customer TEXT); SELECT customer FROM orders", folder.path().display());
    let pipe =
        Running::start(&world.client, &format!("name = 'a'\nsql = '{sql}'\nstate_dir = '{state}'\nto.topic = 'b'"));
    pipe.until("the result", |it| it.records == 1).await;
    erase(&world.client, "orders", r#"{"id":1}"#).await;
    until("the warning", async || pipe.warnings().concat().contains("a key was erased from orders")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn results_fill_the_table_that_the_check_describes_and_a_reset_admits_another_query() {
    let Some(db) = Database::create() else { return };
    let (world, folder) = (World::new().await, tempfile::tempdir().unwrap());
    let text = |select: &str| {
        let (state, url) = (folder.path().display(), db.url());
        format!(
            "name = 'totals'\nsql = '{ORDERS} {select}'\nstate_dir = '{state}'\n[to]\npostgres = '{url}'\ntable = 'sums'"
        )
    };
    let has = async |expected: &str| {
        until("the sums", async || match db.sql("table sums order by 1") {
            rows if rows == expected => Ok(()),
            rows => Err(rows),
        })
        .await;
    };
    world.create("orders", 2).await;
    let findings = flowstone_pipes::check(&world.client, &file(&text(TOTALS))).await.unwrap();
    db.sql(findings.iter().find_map(|finding| finding.sql.as_ref()).expect("a CREATE TABLE"));

    world.send("orders", &[order(1, "ada", 5), order(2, "bob", 1), order(3, "ada", 2)]).await;
    let pipe = Running::start(&world.client, &text(TOTALS));
    has("ada|7\nbob|1").await;
    erase(&world.client, "orders", r#"{"id":2}"#).await;
    has("ada|7").await;
    pipe.stop().await;

    let counts = text(&TOTALS.replace("sum(", "count("));
    flowstone_pipes::reset(&world.client, &file(&counts), &Reset::default()).await.unwrap();
    let _pipe = Running::start(&world.client, &counts);
    has("ada|2").await;
}
