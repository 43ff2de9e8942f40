//! From topics to PostgreSQL.

use std::collections::BTreeMap;

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_client::{NewTopic, Record};
use flowstone_pipes::{Level, Reset, State};
use flowstone_test_support::postgres::Database;
use flowstone_test_support::until;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::support::{Running, World, erase, file};

const KEEP: &str = "bad_records = 'keep'";
const PLACEHOLDER: &str = "__debezium_unavailable_value";

struct Setup {
    world: World,
    db: Database,
}

impl Setup {
    /// Runs `sql`, and creates the topic `s.public.TABLE` for each of `tables`.
    async fn new(sql: &str, tables: &[&str]) -> Option<Self> {
        let (db, world) = (Database::create()?, World::new().await);
        db.sql(sql);
        for table in tables {
            world.create(&format!("s.public.{table}"), 1).await;
        }
        Some(Self { world, db })
    }

    fn text(&self, top: &str, to: &str) -> String {
        format!("name = 'copy'\n{top}\n[from]\ntopics = ['s\\..*']\n[to]\npostgres = '{}'\n{to}", self.db.url())
    }

    fn start(&self, top: &str, to: &str) -> Running {
        Running::start(&self.world.client, &self.text(top, to))
    }

    async fn send(&self, table: &str, records: &[(impl AsRef<str>, impl AsRef<str>)]) {
        self.world.send(&format!("s.public.{table}"), records).await;
    }

    async fn reset(&self, table: Option<&str>) -> Result<Vec<String>, String> {
        let what = Reset { table: table.map(str::to_owned), remove: false };
        flowstone_pipes::reset(&self.world.client, &file(&self.text("", "")), &what).await.map_err(|it| it.to_string())
    }

    fn rows(&self, select: &str) -> Vec<String> {
        self.db.sql(select).lines().map(str::to_owned).collect()
    }
}

/// Waits until the runner has written or set aside this many records.
async fn done(pipe: &Running, records: usize) {
    pipe.until("the records", |status| status.records + status.bad_records == records as u64).await;
}

fn envelope(operation: &str, before: Value, after: Value) -> String {
    json!({"before": before, "after": after, "source": {}, "op": operation}).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn random_changes_leave_the_rows_of_a_model_whatever_the_batches_and_kills() {
    let tables = "create table keyed (id int primary key, a int, big text); create table bag (a int, doc json)";
    let Some(it) = Setup::new(tables, &["keyed", "bag"]).await else { return };
    let (mut random, mut keyed, mut bag) = (StdRng::seed_from_u64(117), BTreeMap::new(), Vec::new());
    let (mut pipe, mut sent) = (it.start("", ""), [0, 0]);
    for round in 0..8 {
        let (mut to_keyed, mut to_bag) = (Vec::new(), Vec::new());
        for step in 0..150 {
            let (id, a) = (random.random_range(0..12), round * 1000 + step);
            let key = json!({"id": id}).to_string();
            match (random.random_range(0..40), keyed.get_mut(&id)) {
                (0, _) => {
                    keyed.clear();
                    to_keyed.push(("{}".to_owned(), envelope("t", Value::Null, Value::Null)));
                }
                (1..8, Some(_)) => {
                    keyed.remove(&id);
                    to_keyed
                        .extend([(key.clone(), envelope("d", json!({"id": id}), Value::Null)), (key, String::new())]);
                }
                (8..24, Some((stored, _))) => {
                    *stored = a;
                    to_keyed.push((key, envelope("u", Value::Null, json!({"id": id, "a": a, "big": PLACEHOLDER}))));
                }
                _ => {
                    keyed.insert(id, (a, a));
                    to_keyed.push((key, envelope("c", Value::Null, json!({"id": id, "a": a, "big": a.to_string()}))));
                }
            }
            // Rows of the bag are often equal, and may be null.
            let row = |a: Option<i32>| a.map_or(Value::Null, |a| json!({"a": (a > 0).then_some(a), "doc": "{}"}));
            let old = (!bag.is_empty() && random.random_bool(0.6))
                .then(|| bag.swap_remove(random.random_range(0..bag.len())));
            let new = (old.is_none() || random.random_bool(0.5)).then(|| random.random_range(0..4));
            bag.extend(new);
            let operation = if old.is_none() { "c" } else { new.map_or("d", |_| "u") };
            to_bag.push(("", envelope(operation, row(old), row(new))));
        }
        it.send("keyed", &to_keyed).await;
        it.send("bag", &to_bag).await;
        sent = [sent[0] + to_bag.len(), sent[1] + to_keyed.len()];
        if round % 3 == 1 {
            pipe = it.start("", "");
            continue;
        }
        pipe.until("the start", |status| status.state == State::Running).await;
        let positions = "select next_offset from flowstone_positions order by topic";
        until("the positions", async || it.rows(positions) == sent.map(|count| count.to_string())).await;
        let expected = Vec::from_iter(keyed.iter().map(|(id, (a, big))| format!("{id}|{a}|{big}")));
        assert_eq!(it.rows("select * from keyed order by id"), expected, "round {round}");
        bag.sort();
        assert_eq!(
            it.rows("select coalesce(a, 0) from bag order by 1"),
            Vec::from_iter(bag.iter().map(i32::to_string))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_in_every_form_become_those_of_their_columns() {
    // Each is a type, a value in an envelope, and the text that PostgreSQL then shows.
    let cases = [
        ("text", r#""a\tb\\N\n'é\u00e9""#, "a\tb\\N\n'éé"),
        ("numeric", "12345678901234567890.1234567890", "12345678901234567890.1234567890"),
        ("numeric", r#"{"scale":2,"value":"+x4="}"#, "-12.50"),
        ("float8", r#""-Infinity""#, "-Infinity"),
        ("date", "-1", "1969-12-31"),
        ("date", "2147483647", "infinity"),
        ("date", "2146033979", "infinity"),
        ("date", "-2147472691", "-infinity"),
        ("time", "86400000000", "24:00:00"),
        ("timestamp", "-1", "1969-12-31 23:59:59.999999"),
        ("timestamp(3)", "1767323045678", "2026-01-02 03:04:05.678"),
        ("timestamp", "9224318015999999999", "294276-12-31 23:59:59.999999"),
        ("timestamp", "-9223372036832400000", "-infinity"),
        ("timestamp(3)", "9223372036825200000", "infinity"),
        ("timestamp", "9223372036854775807", "infinity"),
        ("timestamp", "-9223372036854775808", "-infinity"),
        ("timestamptz", r#""-0043-03-15T12:00:00.000000Z""#, "0044-03-15 12:00:00+00 BC"),
        ("timestamptz", r#""+10000-01-01T00:00:00.000000Z""#, "10000-01-01 00:00:00+00"),
        ("timestamptz", r#""-infinity""#, "-infinity"),
        ("interval", r#""P1M2DT3.5S""#, "1 mon 2 days 00:00:03.5"),
        ("bytea", r#""AFw=""#, r"\x005c"),
        ("jsonb", r#""{\"a\": [1]}""#, r#"{"a": [1]}"#),
        ("bit", "true", "1"),
        ("bit(10)", r#""AQI=""#, "1000000001"),
        ("bit(10)", r#""""#, "0000000000"),
        ("varbit(10)", r#""""#, ""),
        ("point", r#"{"x":1.5,"y":2,"wkb":null}"#, "(1.5,2)"),
        ("text[]", r#"[["a\"b",null],["NULL","\\"]]"#, r#"{{"a\"b",NULL},{"NULL","\\"}}"#),
        ("days", "[0]", "{1970-01-01}"),
        ("int[]", r#""[0:1]={1,2}""#, "[0:1]={1,2}"),
    ];
    let each = |form: &dyn Fn(usize, &str, &str) -> String| {
        Vec::from_iter(cases.iter().enumerate().map(|(at, (kind, json, _))| form(at, kind, json))).join(",")
    };
    let tables = format!(
        r#"create domain days as date[]; create table t ({}, twice int generated always as (2) stored);
           create table "odd ""one" (id int generated always as identity primary key, "a; b" timestamp, price numeric, doc jsonb)"#,
        each(&|at, kind, _| format!("c{at} {kind}"))
    );
    let Some(it) = Setup::new(&tables, &["t", "odd"]).await else { return };
    let after = each(&|at, _, json| format!("\"c{at}\":{json}"));
    it.send("t", &[("", format!(r#"{{"op":"r","after":{{{after},"twice":7}}}}"#))]).await;

    // The column has microseconds, so only the schemas say that these are milliseconds.
    let fields = json!([
        {"field": "a; b", "name": "io.debezium.time.Timestamp"},
        {"field": "price", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}},
    ]);
    let payload = json!({"op": "c", "after": {"id": 1, "a; b": 1000, "price": "BOI="}});
    let wrapped = json!({"schema": {"fields": [{"field": "after", "fields": fields}]}, "payload": payload});
    let plain = r#"{"id":2,"a; b":2000,"price":1.10,"doc":{"a":"b"}}"#;
    it.send("odd", &[(r#"{"schema":{},"payload":{"id":1}}"#, wrapped.to_string().as_str()), ("2", plain)]).await;
    let register = async |subject: &str, format: Format, schema: Value| {
        let request = RegisterSchema::new(subject, Source::new(format, schema.to_string()));
        [&[0][..], &it.world.client.schemas().register(request).await.unwrap().version.id.to_be_bytes()].concat()
    };
    let after = json!({"properties": {"a; b": {"type": "integer", "title": "io.debezium.time.Timestamp"}}});
    let header = register("json", Format::Json, json!({"properties": {"after": after}})).await;
    let named = Record::to("s.public.odd").value(envelope("c", Value::Null, json!({"id": 3, "a; b": 3000})));
    it.world.producer.send(named.header("__value_schema_id", header)).await.unwrap();
    let avro = json!({"type": "record", "name": "Odd", "fields": [{"name": "id", "type": "int"}]});
    let encoded = [register("s.public.odd-value", Format::Avro, avro).await, vec![8]].concat();
    it.world.producer.send(Record::to("s.public.odd").value(encoded)).await.unwrap();

    let pipe = it.start(
        "",
        r#"tables = { "s.public.odd" = '"odd ""one"' }
           types = "debezium"
           units = { "a; b" = "milliseconds" }"#,
    );
    done(&pipe, 5).await;
    let shown = it.db.sql(&format!(
        "set timezone = 'UTC'; select json_build_array({}) from t",
        each(&|at, _, _| format!("c{at}::text"))
    ));
    let shown: Vec<String> = serde_json::from_str(shown.lines().last().unwrap()).unwrap();
    assert_eq!(shown, cases.map(|(_, _, text)| text));
    let odd =
        ["1|1970-01-01 00:00:01|12.50|", r#"2|1970-01-01 00:00:02|1.10|{"a": "b"}"#, "3|1970-01-01 00:00:03||", "4|||"];
    assert_eq!(it.rows(r#"select * from "odd ""one" order by id"#), odd);
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_record_stops_the_pipe_at_its_offset_or_is_kept_until_its_key_is_erased() {
    let Some(it) = Setup::new("create table t (id int primary key, name varchar(3) unique)", &["t"]).await else {
        return;
    };
    let row = |id: i32, name: &str| (id.to_string(), json!({"id": id, "name": name}).to_string());
    it.send("t", &[row(1, "a"), row(2, "b")]).await;
    let pipe = it.start("", "");
    done(&pipe, 2).await;
    pipe.stop().await;

    // The first three swap two unique values, which only works in their order.
    let (garbage, absent) = (("5".to_owned(), "not JSON".to_owned()), row(6, PLACEHOLDER));
    it.send("t", &[row(1, "x"), row(2, "a"), row(1, "b"), row(3, "long"), row(4, "a"), garbage, absent, row(7, "c")])
        .await;
    let error = it.start("", "").ended().await.to_string();
    assert!(error.contains("offset 5 of partition 0 of s.public.t") && error.contains("too long"), "{error}");
    assert_eq!(it.rows("select * from t order by id"), ["1|b", "2|a"]);
    let listed = flowstone_pipes::list(&it.world.client).await.unwrap();
    assert_eq!((listed[0].state, listed[0].problem.as_ref()), (State::Failed, Some(&error)));

    let pipe = it.start(KEEP, "");
    done(&pipe, 5).await;
    assert_eq!(it.rows("select * from t order by id"), ["1|b", "2|a", "7|c"]);
    let rejected = "select record_offset, encode(key, 'escape') from flowstone_rejected order by 1";
    assert_eq!(it.rows(rejected), ["5|3", "6|4", "7|5", "8|6"]);
    assert_eq!(it.db.sql("select encode(value, 'escape') from flowstone_rejected where record_offset = 7"), "not JSON");

    for key in ["1", "4"] {
        erase(&it.world.client, "s.public.t", key).await;
    }
    done(&pipe, 7).await;
    assert_eq!(it.rows("select id from t order by id"), ["2", "7"]);
    assert_eq!(it.rows(rejected), ["5|3", "7|5", "8|6"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_that_is_not_the_rows_deletes_only_by_the_column_that_the_file_names() {
    let Some(it) = Setup::new("create table t (id int primary key, customer int)", &["t"]).await else { return };
    it.send("t", &[("2", r#"{"id":1,"customer":2}"#), ("3", r#"{"id":2,"customer":3}"#)]).await;
    let pipe = it.start("", "");
    done(&pipe, 2).await;
    pipe.stop().await;
    erase(&it.world.client, "s.public.t", "2").await;
    let error = it.start("", "").ended().await.to_string();
    assert!(error.contains("`to.key`"), "{error}");
    done(&it.start("", "key = 'customer'"), 1).await;
    assert_eq!(it.rows("select * from t"), ["2|3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_waits_for_its_table_and_columns_while_others_go_on() {
    let Some(it) = Setup::new("create table a (id int primary key, n numeric(5, 1))", &["a"]).await else { return };
    let pipe = it.start("", "");
    it.send("a", &[("1", r#"{"n":1.5}"#)]).await;
    done(&pipe, 1).await;
    it.db.sql("alter table a alter n type numeric(5, 3)");
    it.send("a", &[("2", r#"{"n":1.125}"#), ("3", r#"{"n":3,"added":true}"#)]).await;
    let waits = async |text: &str| pipe.until(text, |it| it.problem.as_ref().is_some_and(|it| it.contains(text))).await;
    waits("lacks the column \"added\"").await;
    assert_eq!(it.rows("select * from a order by id"), ["1|1.500", "2|1.125"], "the old precision rounds nothing");

    it.world.create("s.public.b", 1).await;
    it.send("b", &[(r#"{"id":1}"#, envelope("c", Value::Null, json!({"id": 1})))]).await;
    it.db.sql("alter table a add added bool");
    waits("there is no table").await;
    done(&pipe, 3).await;
    it.db.sql("create table b (id int)");
    waits("ALTER TABLE public.b ADD PRIMARY KEY (\"id\");").await;
    it.db.sql("alter table b add primary key (id)");
    pipe.until("the end", |it| (it.state, it.records, it.lag_offsets) == (State::Running, 4, Some(0))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_of_the_check_mends_each_refusal() {
    let tables = "create table a (id int primary key); create table b (id int primary key references a);
                  create unlogged table c (id int primary key); alter table c enable row level security";
    let Some(it) = Setup::new(tables, &["a", "b", "c"]).await else { return };
    let user = format!("writer_{}", it.db.name());
    it.db.sql(&format!("create role {user} login; revoke temporary on database {} from public", it.db.name()));
    let text = it.text(KEEP, "").replace("//postgres@", &format!("//{user}@"));
    let refusal = Running::start(&it.world.client, &text).ended().await.to_string();
    assert!(refusal.contains("GRANT SELECT, INSERT, UPDATE, DELETE ON public.a"), "{refusal}");
    assert!(it.world.client.admin().describe_topic("copy.pipe").await.is_err(), "a refused pipe leaves nothing");

    let mut mended = String::new();
    for _ in 0..4 {
        let findings = flowstone_pipes::check(&it.world.client, &file(&text)).await.unwrap();
        for refusal in findings.into_iter().filter(|finding| finding.level == Level::Refused) {
            it.db.sql(refusal.sql.as_ref().expect(&refusal.text));
            mended += &refusal.sql.unwrap();
        }
    }
    assert!(mended.contains("DROP CONSTRAINT b_id_fkey") && mended.contains("BYPASSRLS"), "{mended}");
    assert!(mended.contains("SET LOGGED"), "{mended}");
    it.send("b", &[("1", "{}"), ("2", "bad")]).await;
    done(&Running::start(&it.world.client, &text), 2).await;
    assert_eq!(it.rows("table b"), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_takes_over_and_a_moved_position_fences_a_runner() {
    let Some(it) = Setup::new("create table log (n int)", &["log"]).await else { return };
    let first = it.start("", "");
    it.send("log", &[("", r#"{"n":1}"#)]).await;
    done(&first, 1).await;
    let second = it.start("", "");
    second.until("standing by", |status| status.state == State::Standby).await;
    assert!(it.reset(None).await.unwrap_err().contains("is running"));
    drop(first);
    it.send("log", &[("", r#"{"n":2}"#)]).await;
    done(&second, 1).await;

    // As if a runner that has lost its lock had still committed the next record.
    it.db.sql("insert into log values (3); update flowstone_positions set next_offset = next_offset + 1");
    it.send("log", &[("", r#"{"n":3}"#), ("", r#"{"n":4}"#)]).await;
    done(&second, 2).await;
    assert_eq!(it.rows("table log order by n"), ["1", "2", "3", "4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn gap_stops_the_pipe_until_a_reset_which_never_doubles_rows() {
    let Some(it) = Setup::new("create table log (n int); create table t (n int)", &["log"]).await else { return };
    let (admin, rows) = (it.world.client.admin(), [("", r#"{"n":1}"#), ("", r#"{"n":2}"#)]);
    it.send("log", &rows[..1]).await;
    let pipe = it.start("", "");
    done(&pipe, 1).await;
    pipe.stop().await;
    it.send("log", &rows).await;
    admin.trim("s.public.log", 0, 2).await.unwrap();
    assert!(it.start("", "").ended().await.to_string().contains("without a gap"));

    assert!(it.reset(None).await.unwrap_err().contains("TRUNCATE public.log;"));
    assert_eq!(it.reset(Some("t")).await.unwrap(), ["the pipe has no position to forget"]);
    it.db.sql("truncate log");
    it.reset(Some("log")).await.unwrap();
    let pipe = it.start("", "");
    done(&pipe, 1).await;
    assert_eq!(it.rows("table log"), ["2"]);

    admin.create_topic(NewTopic::new("s.public.t").partitions(2)).await.unwrap();
    it.send("t", &[("", envelope("t", Value::Null, Value::Null))]).await;
    assert!(pipe.ended().await.to_string().contains("is a TRUNCATE"));
    admin.delete_topic("s.public.log").await.unwrap();
    it.world.create("s.public.log", 1).await;
    assert!(it.start("", "").ended().await.to_string().contains("created anew"));
}

#[tokio::test(flavor = "multi_thread")]
async fn envelope_deletes_one_row_of_those_that_share_a_plain_key() {
    let Some(it) = Setup::new("create table t (id int primary key, customer int)", &["t"]).await else { return };
    let created = |id: i32| ("7", envelope("c", Value::Null, json!({"id": id, "customer": 7})));
    it.send("t", &[created(1), created(2), ("7", envelope("d", json!({"id": 1}), Value::Null))]).await;
    done(&it.start("", "key = 'customer'"), 3).await;
    assert_eq!(it.rows("table t"), ["2|7"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tombstone_after_a_start_has_the_units_of_its_key_or_of_the_latest_schema() {
    let tables = "create table a (at timestamp primary key); create table b (like a including all);
                  insert into a values ('1970-01-01 00:00:01'), ('1970-01-01 00:00:00.001'); insert into b table a";
    let Some(it) = Setup::new(tables, &["a", "b"]).await else { return };
    let schema = json!({"properties": {"at": {"type": "integer", "title": "io.debezium.time.Timestamp"}}});
    let request = RegisterSchema::new("s.public.a-value", Source::new(Format::Json, schema.to_string()));
    it.world.client.schemas().register(request).await.unwrap();
    it.send("a", &[(r#"{"at":1000}"#, "")]).await;
    let schema = json!({"fields": [{"field": "at", "name": "io.debezium.time.MicroTimestamp"}]});
    it.send("b", &[(json!({"schema": schema, "payload": {"at": 1000}}).to_string(), "")]).await;
    done(&it.start("", ""), 2).await;
    assert_eq!(it.rows("table a; table b"), ["1970-01-01 00:00:00.001", "1970-01-01 00:00:01"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn placeholder_has_the_type_of_its_column_and_is_a_value_in_a_copied_row() {
    let table = "create table t (id int primary key, numbers int[], ids uuid[], note text)";
    let Some(it) = Setup::new(table, &["t"]).await else { return };
    let copied = json!({"id": 1, "numbers": [1], "ids": [], "note": PLACEHOLDER});
    let unchanged =
        json!({"id": 1, "numbers": PLACEHOLDER.as_bytes(), "ids": ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]});
    it.send("t", &[("1", envelope("r", Value::Null, copied)), ("1", envelope("u", Value::Null, unchanged))]).await;
    done(&it.start("", ""), 2).await;
    assert_eq!(it.rows("table t"), [format!("1|{{1}}|{{}}|{PLACEHOLDER}")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unset_field_of_protobuf_clears_its_column() {
    let Some(it) = Setup::new("create table t (id int primary key, n int)", &["t"]).await else { return };
    let schema =
        Source::new(Format::Protobuf, r#"syntax = "proto3"; message T { int32 id = 1; optional int32 n = 2; }"#);
    let registered = it.world.client.schemas().register(RegisterSchema::new("s.public.t-value", schema)).await.unwrap();
    for body in [&[8, 1, 16, 5][..], &[8, 1]] {
        let value = [&[0][..], &registered.version.id.to_be_bytes(), &[0], body].concat();
        it.world.producer.send(Record::to("s.public.t").value(value)).await.unwrap();
    }
    done(&it.start("", ""), 2).await;
    assert_eq!(it.rows("table t"), ["1|"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_keep_their_order_if_they_spell_one_key_differently() {
    let Some(it) = Setup::new("create table t (id numeric primary key, n int)", &["t"]).await else { return };
    let respelled = envelope("u", json!({"id": 3}), json!({"id": "3.0", "n": 4}));
    let records = [
        ("1", r#"{"n":1}"#),
        ("1.0", ""),
        ("2.0", ""),
        ("2", r#"{"n":2}"#),
        ("3", r#"{"n":3}"#),
        ("", respelled.as_str()),
    ];
    it.send("t", &records).await;
    done(&it.start("", ""), 6).await;
    assert_eq!(it.rows("table t order by id"), ["2|2", "3.0|4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn value_with_two_readings_is_bad_until_a_schema_or_the_file_tells_one() {
    let table =
        "create table t (id numeric primary key, n numeric(9, 2), big bigint, at timestamp, t time, span interval)";
    let Some(it) = Setup::new(table, &["t"]).await else { return };
    let days = json!({"fields": [{"field": "at", "name": "io.debezium.time.Date"}]});
    let records = [
        ("1", envelope("c", Value::Null, json!({"n": "1234"}))),
        ("2", json!({"n": "1234"}).to_string()),
        ("3", envelope("c", Value::Null, json!({"big": "1234"}))),
        ("4", json!({"schema": days, "payload": {"at": 2, "n": "1234"}}).to_string()),
        ("5", envelope("c", Value::Null, json!({"at": 157_766_400_000_i64}))),
        ("6", envelope("c", Value::Null, json!({"at": 1_767_323_045_000_i64}))),
        ("7", envelope("c", Value::Null, json!({"t": 3_600_000}))),
        ("8", json!({"span": "1000000"}).to_string()),
        ("1234", json!({"n": 12.5, "big": "1234"}).to_string()),
    ];
    it.send("t", &records).await;
    let error = it.start("", "").ended().await.to_string();
    assert!(error.contains("offset 0 of partition 0") && error.contains(r#"set `types = "exact"`"#), "{error}");

    let units =
        "types = 'exact'\nunits = { at = 'milliseconds', 'public.t.t' = 'milliseconds', big = 'base64 with scale 0' }";
    for (to, expected) in [
        ("", "4 1234.00 1970-01-03 00:00:00, 1234 12.50 1234"),
        (
            "types = 'debezium'",
            "1 -26588.24, 2 -26588.24, 4 1234.00 1970-01-03 00:00:00, 5 1970-01-02 19:49:26.4, 8 00:00:01, 1234 12.50 1234",
        ),
        (
            units,
            "1 1234.00, 2 1234.00, 3 -2658824, 4 1234.00 1970-01-03 00:00:00, 5 1975-01-01 00:00:00, \
             6 2026-01-02 03:04:05, 7 01:00:00, 8 00:00:01, 1234 12.50 -2658824",
        ),
    ] {
        it.db.sql("delete from t; delete from flowstone_positions");
        let pipe = it.start(KEEP, to);
        done(&pipe, records.len()).await;
        pipe.stop().await;
        assert_eq!(it.rows("select concat_ws(' ', id, n, big, at, t, span) from t order by id").join(", "), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn field_that_no_column_can_be_named_after_makes_a_bad_record() {
    let Some(it) = Setup::new("create table t (id int primary key)", &["t"]).await else { return };
    let (long, created) = (format!(r#"{{"{}":1}}"#, "é".repeat(32)), envelope("c", Value::Null, json!({"id": 2})));
    it.send("t", &[("1", long.as_str()), (long.as_str(), created.as_str()), ("3", r#"{"xmin":1}"#), ("4", "{}")]).await;
    done(&it.start(KEEP, ""), 4).await;
    assert_eq!(it.rows("table t"), ["4"]);
}
