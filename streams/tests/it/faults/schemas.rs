//! Topics with schemas, with the cluster's registry and with another one that fails.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use flowstone_client::Record;
use flowstone_client::schemas::{Format, GetSchema, RegisterSchema, Source};
use flowstone_streams::{App, BoxError, ErrorKind, RemoteRegistry, Row, Schema, Sink, Topic, json, registered_with};
use flowstone_test_support::{soon, until};
use serde_json::Value;

use super::scene::{Scene, assert_says};

const OLD: &str = r#"{"type":"record","name":"Order","fields":[{"name":"total","type":"int"}]}"#;
const CURRENT: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"cents","type":"long","aliases":["total"]},{"name":"note","type":"string","default":"none"}]}"#;
const NEW: &str = r#"{"type":"record","name":"Order","fields":[{"name":"is_paid","type":"boolean","default":false},
    {"name":"cents","type":"long"},{"name":"note","type":"string","default":"none"}]}"#;
const PROTO: &str = r#"syntax = "proto3"; message Order { int64 cents = 1; string note = 2; }"#;
const JSON: &str = r#"{"type":"object","required":["cents"]}"#;
const STRICTER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"missing","type":"long"}]}"#;

/// Has the values that it was given.
#[derive(Clone, Default)]
struct Collected(Arc<Mutex<Vec<String>>>);

impl Sink<String, Value> for Collected {
    async fn write(&mut self, rows: &[Row<String, Value>]) -> Result<(), BoxError> {
        self.0.lock().unwrap().extend(rows.iter().map(|row| row.value.to_string()));
        Ok(())
    }

    async fn correct(&mut self, _: Row<String, Value>, row: Option<Row<String, Value>>) -> Result<(), BoxError> {
        self.write(row.as_slice()).await
    }
}

fn topic(name: &'static str, schema: Schema) -> Topic<String, Value> {
    Topic::new(name, registered_with(schema))
}

fn framed(id: i32, body: &[u8]) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), body].concat()
}

fn order(cents: i64, note: &str) -> String {
    format!(r#"{{"cents":{cents},"note":"{note}"}}"#)
}

/// Waits until a topic has this many records, and returns their values as text.
async fn values(scene: &Scene, topic: &str, count: usize) -> Vec<String> {
    let records = until(topic, async || Some(scene.brokers.records(topic).await).filter(|it| it.len() >= count)).await;
    records.iter().map(|it| it.value_text().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn app_reads_all_versions_writes_three_formats_and_waits_for_a_registry() {
    let topics = ["orders", "avro", "proto", "json", "dead", "far", "near", "plain", "found"];
    let scene = Scene::of(1, &topics.map(|name| (name, 1))).await;
    with_the_registry_of_the_cluster(&scene).await;
    with_a_registry_that_fails(&scene).await;
}

async fn with_the_registry_of_the_cluster(scene: &Scene) {
    let schemas = scene.brokers.client.schemas();
    let register = async |subject: &str, format, text: &str| {
        schemas.register(RegisterSchema::new(subject, Source::new(format, text))).await.unwrap().version.id
    };
    let sunk = Collected::default();
    let app = |source: Schema, avro: &'static str| {
        let app = scene.app("state").dead_letters("dead");
        let orders = app.stream(topic("orders", source));
        orders.to(topic("json", Schema::json(JSON)));
        orders.to(topic("proto", Schema::latest()));
        orders.to(topic("avro", Schema::avro(avro)).key_schema(Schema::avro(r#""string""#)));
        app.sink("sink", topic("avro", Schema::latest()).key_schema(Schema::latest()), sunk.clone());
        app
    };
    let old = register("orders-value", Format::Avro, OLD).await;
    register("orders-value", Format::Avro, CURRENT).await;
    let error = scene.failure(app(Schema::latest(), CURRENT)).await;
    assert_says(&error, ErrorKind::Setup, &["flowstone schema create proto-value FILE"]);
    register("proto-value", Format::Protobuf, PROTO).await;
    let error = scene.failure(app(Schema::avro(STRICTER), CURRENT)).await;
    assert_says(&error, ErrorKind::Setup, &["`orders-value`", "cannot read version 2", "missing", "default"]);
    assert!(scene.try_command("flowstone schema get json-value").is_err(), "a refused start has registered a schema");

    // The newer version comes after the start. It is named by a prefix, and by a GUID in a header.
    let running = scene.start(app(Schema::latest(), CURRENT)).await;
    let new = register("orders-value", Format::Avro, NEW).await;
    let guid = [&[1][..], &schemas.get(GetSchema::by_id(new)).await.unwrap().guid.bytes()].concat();
    let record = |value: Vec<u8>| Record::to("orders").key("a").value(value);
    let records = [
        record(framed(old, b"\x02")),
        record(framed(999, b"\x02")),
        record(framed(new, b"\x01\x04\x02x")),
        record(framed(old, b"")),
        record(b"\x01\x06\x02y".to_vec()).header("__value_schema_id", guid),
    ];
    scene.brokers.send(records).await;
    let wanted = [order(1, "none"), order(2, "x"), order(3, "y")];
    let decoded = |topic| scene.brokers.cluster.ok(&["consume", topic, "-e", "--decode", "-f", "%k %v\\n"]).unwrap();
    values(scene, "json", 3).await;
    until("the sink", async || *sunk.0.lock().unwrap() == wanted).await;
    assert_eq!(decoded("json").lines().collect::<Vec<_>>(), wanted.each_ref().map(|it| format!("a {it}")));
    assert_eq!(decoded("avro").lines().collect::<Vec<_>>(), wanted.each_ref().map(|it| format!("\"a\" {it}")));
    assert_eq!(decoded("proto").lines().last(), Some(r#"a {"cents":"3","note":"y"}"#));
    assert_eq!(values(scene, "dead", 2).await.len(), 2);
    running.stop().await.unwrap();

    let error = scene.failure(app(Schema::latest(), STRICTER)).await;
    assert_says(&error, ErrorKind::Setup, &["`avro-value`", "is refused", "missing", "default"]);

    let app = App::new("whole").state_dir(scene.brokers.path("whole"));
    let table = app.everywhere(topic("proto", Schema::latest()));
    let found = app.stream(topic("json", Schema::latest())).lookup_by(&table, |_| "a".into(), |_, it| it.cloned());
    found.to_with_tombstones(Topic::new("found", json()));
    let running = scene.start(app).await;
    assert_eq!(values(scene, "found", 3).await[0], wanted[2]);
    running.stop().await.unwrap();
}

/// The status with which another registry answers for an id, and how often it has.
type Answers = Arc<Mutex<(u16, BTreeMap<u16, usize>)>>;

/// Starts a registry in which each subject's version is [`CURRENT`] with id 2, and each id is [`OLD`].
fn other_registry(answers: Answers) -> RemoteRegistry {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, schema) = if head.starts_with("GET /subjects/") {
                (200, CURRENT)
            } else {
                let (status, counts) = &mut *answers.lock().unwrap();
                *counts.entry(*status).or_default() += 1;
                (*status, OLD)
            };
            let body = serde_json::json!({"id": 2, "version": 1, "schema": schema}).to_string();
            let _ = write!(socket, "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        }
    });
    RemoteRegistry::new(&url).unwrap()
}

async fn with_a_registry_that_fails(scene: &Scene) {
    let (answers, sunk) = (Answers::default(), Collected::default());
    let registry = other_registry(answers.clone());
    let app = |output: &'static str| {
        let app = App::new("far").state_dir(scene.brokers.path("far")).standbys(1).workers(1);
        let app = app.dead_letters("dead").registry(registry.clone());
        app.stream(topic("far", Schema::latest())).to(topic("near", Schema::avro(output)));
        app.stream(Topic::<String, Value>::new("json", json())).to(Topic::new("plain", json()));
        app.sink("sink", topic("far", Schema::avro(CURRENT)), sunk.clone());
        app
    };
    assert_says(&scene.failure(app(NEW)).await, ErrorKind::Setup, &["`near-value`", "register it there"]);

    // The three records of `json` have a prefix, so they are dead letters of this app.
    let mut running = scene.start(app(CURRENT)).await;
    values(scene, "dead", 5).await;
    for (round, status) in [(1, 503), (2, 403)] {
        answers.lock().unwrap().0 = status;
        scene.brokers.send([Record::to("far").key("a").value(framed(1, &[2 * round]))]).await;
        until("repeated lookups", async || answers.lock().unwrap().1.get(&status) >= Some(&4)).await;
        // The worker goes on with its other task, and can stop.
        scene.brokers.send([Record::to("json").key("a").value("1")]).await;
        values(scene, "plain", round.into()).await;
        if round == 1 {
            soon("the stop", running.stop()).await.unwrap();
            running = scene.start(app(CURRENT)).await;
        }
    }
    scene.brokers.send([Record::to("far").key("a").value(framed(1, b"\x06"))]).await;
    answers.lock().unwrap().0 = 200;
    values(scene, "near", 3).await;
    let correction = Record::to("far").key("a").header("flowstone.correction", framed(5, b"\x06"));
    scene.brokers.send([correction.value(framed(1, b"\x08"))]).await;
    let wanted = [2, 4, 6, 8].map(|cents| String::from_utf8(framed(2, &[&[cents][..], b"\x08none"].concat())).unwrap());
    assert_eq!(values(scene, "near", 4).await, wanted);
    until("the sink", async || *sunk.0.lock().unwrap() == [1, 2, 3, 4].map(|cents| order(cents, "none"))).await;
    assert_eq!(scene.brokers.records("dead").await.len(), 5);
    running.stop().await.unwrap();
}
