//! Queries on a real broker: where columns come from, and queries that follow or reach a limit.

use std::time::Duration;

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_client::{Client, NewTopic, Record};
use flowstone_registry::{Part, Registry};
use flowstone_schemas::wire;
use flowstone_streams::App;
use flowstone_test_worlds::single::{World, soon, until};

use super::json_of;
use crate::source::catalog;
use crate::{Error, ErrorKind, GRACE, Limits, Mode, compile, compile_pipe};

struct Cluster {
    client: Client,
    world: World,
}

impl Cluster {
    async fn with(topics: &[&str]) -> Self {
        let world = World::new().await;
        let client = Client::connect(world.broker.client_addr.to_string()).await.expect("a client");
        for topic in topics {
            client.admin().create_topic(NewTopic::new(*topic).partitions(1)).await.expect("a topic");
        }
        Self { client, world }
    }

    async fn send(&self, records: impl IntoIterator<Item = Record<'_>>) {
        let (producer, mut acks) = (self.client.producer().build().await.expect("a producer"), Vec::new());
        for record in records {
            acks.push(producer.send(record).await.expect("sent"));
        }
        for ack in acks {
            ack.await.expect("stored");
        }
    }

    async fn register(&self, topic: &str, format: Format, text: &str) -> i32 {
        let request = RegisterSchema::new(Part::Value.subject(topic), Source::new(format, text));
        self.client.schemas().register(request).await.expect("a schema").version.id
    }

    /// Registers a schema, and writes one record in it.
    async fn send_in(&self, topic: &str, format: Format, text: &str, json: &str) {
        let mut value = wire::prefix(self.register(topic, format, text).await).to_vec();
        let latest = catalog::latest(&Registry::of(&self.client), topic, Part::Value)
            .await
            .expect("an answer")
            .expect("a schema");
        latest.schema.encode(json, None, &mut value).expect("a record");
        self.send([Record::to(topic).value(value)]).await;
    }

    async fn rows(&self, text: &str, limits: Limits) -> Result<Vec<String>, Error> {
        let mut rows = compile(&self.client, text, Mode::Once).await?.rows(&self.client, limits).await?;
        let mut all = Vec::new();
        while let Some(batch) = soon("rows", rows.next()).await? {
            all.extend(batch.iter().map(json_of));
        }
        Ok(all)
    }

    async fn answer(&self, text: &str) -> String {
        self.rows(text, Limits::default()).await.map_or_else(|error| error.to_string(), |rows| rows.join("\n"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_json_gets_its_columns_from_the_first_and_last_records() {
    let cluster = Cluster::with(&["my-events"]).await;
    let json = |number| match number {
        0 => r#"{"id": 0, "at": "2024-03-01T00:00:00Z", "v": 1, "any": 1, "user": {"tags": []}}"#.to_owned(),
        1200 => r#"{"id": 1200, "unseen": 1}"#.to_owned(),
        2499 => r#"{"id": 2499, "v": 0.5, "any": "a", "user": {"tags": ["x"]}}"#.to_owned(),
        _ => format!(r#"{{"id": {number}}}"#),
    };
    cluster.send((0..2500).map(|number| Record::to("my-events").value(json(number)))).await;

    let (client, text) = (&cluster.client, r#"SELECT * FROM "my-events" ORDER BY id DESC LIMIT 1"#);
    assert_eq!(cluster.answer(text).await, r#"{"id":2499,"at":null,"v":0.5,"any":"a","user":{"tags":["x"]}}"#);
    let declaration = r#"CREATE TABLE "my-events" ("id" BIGINT, "at" TIMESTAMP, "v" DOUBLE, "any" JSON, "user" STRUCT("tags" TEXT[]))"#;
    let refusal = compile(client, r#"SELECT id FROM "my-events""#, Mode::Pipe).await.err().expect("a refusal");
    assert!(refusal.message().contains(declaration), "{refusal}");

    let missing = compile(client, "SELECT 1 FROM events", Mode::Once).await.err().expect("an error");
    assert_eq!((missing.kind(), missing.place().map(|place| place.column)), (ErrorKind::NotFound, Some(15)));
    let no_time = Limits { time: Some(Duration::ZERO), ..Limits::default() };
    assert_eq!(cluster.rows(text, no_time).await.map_err(|error| error.kind()), Err(ErrorKind::Limit));
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_give_the_columns_also_for_records_of_earlier_versions() {
    let cluster = Cluster::with(&["avro", "proto", "json"]).await;
    let avro = |name: &str, more: &str| {
        format!(
            r#"{{"type": "record", "name": "R", "fields": [{{{name}, "type": "int"}}, {more}
                {{"name": "at", "type": {{"type": "long", "logicalType": "timestamp-micros"}}}},
                {{"name": "price", "type": {{"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}}}},
                {{"name": "map", "type": {{"type": "map", "values": "long"}}}}]}}"#
        )
    };
    let rest = r#""at": "2024-03-01T00:00:00.000001Z", "price": "1.50", "map": {"a": 1}"#;
    cluster.send_in("avro", Format::Avro, &avro(r#""name": "old""#, ""), &format!(r#"{{"old": 1, {rest}}}"#)).await;
    let stored = compile(&cluster.client, "SELECT * FROM avro", Mode::Pipe).await.expect("a query").declarations();
    let later = avro(
        r#""name": "id", "aliases": ["old"]"#,
        r#"{"name": "note", "type": ["null", "string"], "default": null},"#,
    );
    cluster.send_in("avro", Format::Avro, &later, &format!(r#"{{"id": 2, "note": null, {rest}}}"#)).await;
    let rest = r#""note":null,"at":"2024-03-01T00:00:00.000001Z","price":1.50,"map":[{"key":"a","value":1}]"#;
    assert_eq!(cluster.answer("SELECT * FROM avro").await, format!("{{\"id\":1,{rest}}}\n{{\"id\":2,{rest}}}"));
    assert_eq!(cluster.answer(&format!("{stored} SELECT sum(old) AS n FROM avro")).await, r#"{"n":3}"#);
    let pinned = compile_pipe(&cluster.client, "SELECT * FROM avro", &stored).await.expect("a query");
    assert_eq!((pinned.columns().len(), pinned.declarations()), (4, stored));
    let misfit = cluster.answer("CREATE TABLE avro (price BIGINT); SELECT price FROM avro").await;
    assert!(misfit.contains("field `price`: a value of the type DECIMAL(5,2) does not fit BIGINT"), "{misfit}");

    let proto = |name: &str| format!(r#"syntax = "proto3"; message M {{ string {name} = 1; repeated int32 n = 2; }}"#);
    cluster.send_in("proto", Format::Protobuf, &proto("old"), r#"{"old": "a", "n": [1, 2]}"#).await;
    cluster.send_in("proto", Format::Protobuf, &proto("name"), "{}").await;
    assert_eq!(cluster.answer("SELECT * FROM proto").await, "{\"name\":\"a\",\"n\":[1,2]}\n{\"name\":\"\",\"n\":[]}");

    let json = r#"{"type": "object", "properties": {"v": {"type": "number"}}}"#;
    cluster.send_in("json", Format::Json, json, r#"{"v": 1.5, "open": true}"#).await;
    assert_eq!(cluster.answer("SELECT * FROM json").await, r#"{"v":1.5}"#);
    assert_eq!(cluster.answer("CREATE TABLE json (open BOOLEAN); SELECT * FROM json").await, r#"{"open":true}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_records_get_the_defaults_of_later_fields() {
    let cluster = Cluster::with(&["avro", "proto"]).await;
    let avro = |outer: &str, inner: &str| {
        format!(
            r#"{{"type": "record", "name": "R", "fields": [{outer}, {{"name": "items", "type": {{"type": "array", "items":
                {{"type": "record", "name": "I", "fields": [{{"name": "n", "type": "int"}}{inner}]}}}}}}]}}"#
        )
    };
    let first = avro(r#"{"name": "dropped", "type": "int"}"#, "");
    cluster.send_in("avro", Format::Avro, &first, r#"{"dropped": 1, "items": [{"n": 2}]}"#).await;
    let later = avro(
        r#"{"name": "tags", "type": {"type": "array", "items": "string"}, "default": ["new"]}"#,
        r#", {"name": "unit", "type": "string", "default": "kg"}"#,
    );
    cluster.register("avro", Format::Avro, &later).await;
    assert_eq!(cluster.answer("SELECT * FROM avro").await, r#"{"tags":["new"],"items":[{"n":2,"unit":"kg"}]}"#);
    let both = "CREATE TABLE avro (dropped INT, tags TEXT[]); SELECT * FROM avro";
    assert_eq!(cluster.answer(both).await, r#"{"dropped":1,"tags":["new"]}"#);

    let proto = |more: &str| format!(r#"syntax = "proto3"; message M {{ string a = 1; {more} }}"#);
    cluster.send_in("proto", Format::Protobuf, &proto(""), r#"{"a": "x"}"#).await;
    cluster
        .register("proto", Format::Protobuf, &proto("int32 b = 2; repeated int32 c = 3; optional int32 d = 4;"))
        .await;
    assert_eq!(cluster.answer("SELECT * FROM proto").await, r#"{"a":"x","b":0,"c":[],"d":null}"#);
    assert_eq!(cluster.answer("SELECT c FROM proto").await, r#"{"c":[]}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn value_outside_its_json_schema_fails_only_where_plain_json_would() {
    let cluster = Cluster::with(&["rows"]).await;
    let schema = r#"{"type": "object", "properties": {"row": {"type": "object", "properties": {
        "at": {"type": "integer", "title": "io.debezium.time.MicroTimestamp"}, "f": {"type": "number"},
        "grid": {"type": "array", "items": {"type": "integer"}}}}}}"#;
    let id = wire::prefix(cluster.register("rows", Format::Json, schema).await);
    let value = r#"{"row": {"at": 1, "f": "NaN", "grid": [[1], [2]]}}"#;
    cluster.send([Record::to("rows").value(value).header(wire::VALUE_HEADER, id.to_vec())]).await;
    let with = async |more: &str| {
        let table = format!(r#"CREATE TABLE t ("row" STRUCT("at" TIMESTAMP, {more})) WITH (topic = 'rows')"#);
        cluster.answer(&format!("{table}; SELECT * FROM t")).await
    };
    assert_eq!(with("f DOUBLE").await, r#"{"row":{"at":"1970-01-01T00:00:00.000001Z","f":"NaN"}}"#);
    assert_eq!(with("grid JSON").await, r#"{"row":{"at":"1970-01-01T00:00:00.000001Z","grid":[[1],[2]]}}"#);
    assert!(with("grid BIGINT[]").await.contains("`[1]` does not fit BIGINT"));
}

#[tokio::test(flavor = "multi_thread")]
async fn json_schema_gives_units_and_hides_no_field() {
    let cluster = Cluster::with(&["rows", "counts"]).await;
    let schema = r#"{"type": "object", "properties": {"price": {"type": "number",
        "title": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"}},
        "m": {"type": "object", "additionalProperties": {"type": "array"}}}}"#;
    let lists = Vec::from_iter((0..3).map(|key| format!(r#""{key}": [{}{{}}]"#, "{},".repeat(1000))));
    let json = format!(r#"{{"price": 12.5, "note": "x", "m": {{{}}}}}"#, lists.join(", "));
    cluster.send_in("rows", Format::Json, schema, &json).await;
    let fields = Vec::from_iter((0..500).map(|number| format!("f{number} INT"))).join(", ");
    let columns = format!("price DECIMAL(9,2), note TEXT, m STRUCT(key TEXT, value STRUCT({fields})[])[]");
    let select = async |what: &str| {
        cluster.answer(&format!("CREATE TABLE t ({columns}) WITH (topic = 'rows'); SELECT {what} FROM t")).await
    };
    assert_eq!(select("price, note").await, r#"{"price":12.50,"note":"x"}"#);
    // Each of the lists alone is within the limit.
    assert!(select("length(m)").await.contains("lists and structs have more than"));

    let map = r#"{"type": "object", "additionalProperties": {"type": "integer"}}"#;
    cluster.send_in("counts", Format::Json, map, r#"{"a": 1, "b": 2}"#).await;
    assert_eq!(cluster.answer("CREATE TABLE counts (a INT, b INT); SELECT * FROM counts").await, r#"{"a":1,"b":2}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn envelopes_of_a_pipe_are_a_table_that_a_query_follows() {
    let cluster = Cluster::with(&["shop.public.orders"]).await;
    let row = r#"{"type": ["object", "null"], "properties": {"id": {"type": "integer"},
        "at": {"type": "integer", "title": "io.debezium.time.MicroTimestamp"}}}"#;
    let schema = format!(
        r#"{{"type": "object", "properties": {{"before": {row}, "after": {row}, "op": {{"type": "string"}}}}}}"#
    );
    let id = wire::prefix(cluster.register("shop.public.orders", Format::Json, &schema).await);
    let change = |value: &'static str| {
        [Record::to("shop.public.orders").key(r#"{"id":7}"#).value(value).header(wire::VALUE_HEADER, id.to_vec())]
    };
    cluster.send(change(r#"{"before":null,"after":{"id":7,"at":1},"op":"r"}"#)).await;
    cluster.send(change(r#"{"before":null,"after":{"id":7,"at":2},"op":"u"}"#)).await;
    let (text, last) = ("SELECT orders.* FROM shop.public.orders", r#"{"id":7,"at":"1970-01-01T00:00:00.000002Z"}"#);
    assert_eq!(cluster.answer(text).await, last);

    let query = compile(&cluster.client, text, Mode::Follow).await.expect("a query");
    let mut rows = query.rows(&cluster.client, Limits::default()).await.expect("rows");
    let mut next = async || soon("rows", rows.next()).await.expect("rows").expect("no end").pop().expect("a row");
    while json_of(&next().await) != last {}
    cluster.send(change(r#"{"before":{"id":7},"after":null,"op":"d"}"#)).await;
    let deleted = next().await;
    assert_eq!((deleted.is_withdrawn(), json_of(&deleted).as_str()), (true, r#"{"id":7,"at":null}"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn key_of_an_envelope_has_the_units_of_its_row() {
    let cluster = Cluster::with(&["days"]).await;
    let row =
        r#"{"type": ["object", "null"], "properties": {"day": {"type": "integer", "title": "io.debezium.time.Date"}}}"#;
    let schema = format!(
        r#"{{"type": "object", "properties": {{"before": {row}, "after": {row}, "op": {{"type": "string"}}}}}}"#
    );
    let id = wire::prefix(cluster.register("days", Format::Json, &schema).await);
    let of = |day: i32| Record::to("days").key(format!(r#"{{"day":{day}}}"#));
    let created = |day: i32| {
        of(day).value(format!(r#"{{"after":{{"day":{day}}},"op":"c"}}"#)).header(wire::VALUE_HEADER, id.to_vec())
    };
    cluster.send([created(1), created(2), of(1)]).await;
    assert_eq!(cluster.answer("SELECT * FROM days").await, r#"{"day":"1970-01-03T00:00:00Z"}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipe_writes_in_the_schema_of_its_topic_and_refuses_a_changed_query() {
    let cluster = Cluster::with(&["s", "out"]).await;
    let schema = r#"{"type": "record", "name": "R", "fields": [{"name": "k", "type": "string"}, {"name": "n", "type": "long"}]}"#;
    cluster.register("out", Format::Avro, schema).await;
    cluster.send([1, 2].map(|v| Record::to("s").value(format!(r#"{{"k": "a", "v": {v}}}"#)))).await;
    let start = async |aggregate: &str| {
        let text = format!("CREATE TABLE s (k TEXT, v INT); SELECT k, {aggregate} FROM s GROUP BY k");
        let app = App::new("sums").state_dir(cluster.world.dir.path().join("state"));
        compile(&cluster.client, &text, Mode::Pipe).await?.add_to(&app, &cluster.client, "out", GRACE).await?;
        Ok::<_, Error>(app.start(&cluster.client).await)
    };
    assert!(start("sum(v) AS m").await.is_err_and(|error| error.message().contains("has no field `m`")));

    let running = start("sum(v) AS n").await.expect("a pipe").expect("a start");
    until("the sum", async || match cluster.answer("CREATE TABLE out (PRIMARY KEY (k)); SELECT * FROM out").await {
        found if found == r#"{"k":"a","n":3}"# => Ok(()),
        found => Err(found),
    })
    .await;
    running.stop().await.expect("a stop");
    let changed = start("max(v) AS n").await.expect("a pipe").err().map(|error| error.kind());
    assert_eq!(changed, Some(flowstone_streams::ErrorKind::Changed));
}
