//! What the records say: the envelope, the types and the formats.

use flowstone_client::NewTopic;
use flowstone_registry::{Encoder, Registry};
use flowstone_schemas::wire;
use serde_json::{Value, json};

use super::shop::{Change, Shop, operations};

/// A text that does not compress, and so is stored outside its row.
const LARGE: &str = "(select string_agg(md5(g::text), '') from generate_series(1, 400) g)";
const PLACEHOLDER: &str = "__debezium_unavailable_value";

/// The expected values are those that Debezium 3.7 has written for the same statements, except two: it turns the null in
/// `with_default` into 7, and skips the truncation.
#[tokio::test(flavor = "multi_thread")]
async fn records_equal_those_of_debezium() {
    let sql = format!(
        "create table t (id int primary key, must text not null, with_default int default 7, price numeric(10, 2),
            any_scale numeric, nan numeric(5, 1), day date, ms timestamp(3), us timestamp, zoned timestamptz, clock time,
            span interval, doc jsonb, raw bytea, list int[], u uuid, big text);
        insert into t select 1, 'a', null, 12.5, 1.250, 'NaN', '2026-01-02', '2026-01-02 03:04:05.678',
            '2026-01-02 03:04:05.678', '2026-01-02 03:04:05.678+01', '03:04:05', '1 month', '{{\"a\": 1}}', 'ab',
            '{{1,2}}', md5('')::uuid, {LARGE};"
    );
    let Some(shop) = Shop::new(&sql, "tables = ['t']\ntypes = 'debezium'\nunchanged = 'placeholder'").await else {
        return;
    };
    let running = shop.run().await;
    let xid = shop.sql("update t set must = 'b' returning xmin; update t set id = 2; truncate t; insert into t (id, must) values (3, 'last')");
    let changes = shop.changes("t", 7).await;
    assert_eq!(operations(&changes), "rud-ctc");

    let text = |change: &Change| String::from_utf8(change.record.value.clone().unwrap().to_vec()).unwrap();
    let updated = r#"{"before":null,"after":{"id":1,"must":"b","with_default":null,"price":"BOI=","any_scale":{"scale":2,"value":"fQ=="},"nan":null,"day":20455,"ms":1767323045678,"us":1767323045678000,"zoned":"2026-01-02T02:04:05.678000Z","clock":11045000000,"span":2629800000000,"doc":"{\"a\": 1}","raw":"YWI=","list":[1,2],"u":"d41d8cd9-8f00-b204-e980-0998ecf8427e","big":"__debezium_unavailable_value"},"source":{"version":"#;
    assert!(text(&changes[1]).starts_with(updated), "{}", text(&changes[1]));
    let deleted = r#"{"before":{"id":1,"must":"","with_default":null,"price":null,"any_scale":null,"nan":null,"day":null,"ms":null,"us":null,"zoned":null,"clock":null,"span":null,"doc":null,"raw":null,"list":null,"u":null,"big":null},"after":null,"source":"#;
    assert!(text(&changes[2]).starts_with(deleted), "{}", text(&changes[2]));
    let shape = text(&changes[1]).split_once(r#","connector""#).unwrap().1.replace(shop.database.name(), "shop");
    let shape = shape.replace(|letter: char| letter.is_ascii_digit(), "");
    let wanted = r#":"postgresql","name":"shop","ts_ms":,"snapshot":"false","db":"shop","sequence":"[\"\",\"\"]","ts_us":,"ts_ns":,"schema":"public","table":"t","txId":,"lsn":,"xmin":null,"origin":null,"origin_lsn":null},"transaction":null,"op":"u","ts_ms":,"ts_us":,"ts_ns":}"#;
    assert_eq!(shape, wanted);
    assert_eq!(changes[1].value["source"]["txId"].to_string(), xid);
    assert_eq!(changes[0].value["source"]["snapshot"], "last");
    assert_eq!(changes[0].value["after"]["big"].as_str().unwrap().len(), 12_800);

    let (one, two) = (Some(&br#"{"id":1}"#[..]), Some(&br#"{"id":2}"#[..]));
    let keys = Vec::from_iter(changes[..6].iter().map(|change| change.record.key.as_deref()));
    assert_eq!(keys, [one, one, one, one, two, None]);
    assert_eq!([changes[2].header("__debezium.newkey"), changes[3].header("__debezium.newkey")], [two, two]);
    assert_eq!((changes[4].header("__debezium.oldkey"), &changes[4].value["after"]["big"]), (one, &json!(PLACEHOLDER)));
    flowstone_test_support::until("a warning of the lost NaN", async || {
        running.warnings().iter().any(|it| it.contains("NaN"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stand_ins_for_missing_values_are_those_of_debezium() {
    let sql = "create table t (id int primary key, n int, numbers int[], ids uuid[], at timestamptz not null);
        alter table t alter numbers set storage external, alter ids set storage external;
        insert into t select 1, 1, array_agg(g), array_agg(md5(g::text)::uuid), 'infinity' from generate_series(1, 1000) g";
    let Some(shop) = Shop::new(sql, "tables = ['t']\ntypes = 'debezium'\nunchanged = 'placeholder'").await else {
        return;
    };
    let _running = shop.run().await;
    shop.sql("update t set n = 2; delete from t");
    let ids = ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"];
    let wanted = json!({ "id": 1, "n": 2, "numbers": PLACEHOLDER.as_bytes(), "ids": ids, "at": "infinity" });
    let changes = shop.changes("t", 3).await;
    assert_eq!(changes[1].value["after"], wanted);
    assert_eq!(changes[2].value["before"]["at"], "1970-01-01T00:00:00Z");
}

/// A type, a value in SQL, its JSON by default, and its JSON with `types = "debezium"` if that differs.
const VALUES: [(&str, &str, &str, &str); 49] = [
    ("bool", "true", "true", ""),
    ("smallint", "-32768", "-32768", ""),
    ("bigint", "9223372036854775807", "9223372036854775807", ""),
    ("oid", "4294967295", "4294967295", ""),
    ("real", "1", "1.0", ""),
    ("float8", "1e-300", "1e-300", ""),
    ("numeric(5,2)", "-1.28", r#""-1.28""#, r#""gA==""#),
    ("numeric", "100", r#""100""#, r#"{"scale":0,"value":"ZA=="}"#),
    ("numeric", "'-Infinity'", r#""-Infinity""#, "null"),
    ("money", "-1234.5", r#""-1234.50""#, r#""/h3G""#),
    ("text", r#"E'a\t\n\\N"é\b\x01'"#, r#""a\t\n\\N\"é\b\u0001""#, ""),
    ("text", "''", r#""""#, ""),
    ("text", "null", "null", ""),
    ("char(3)", "'a'", r#""a  ""#, ""),
    ("bytea", r"'\x00ff5c'", r#""AP9c""#, ""),
    ("date", "'0044-03-15 BC'", "-735160", ""),
    ("date", "'2000-02-29'", "11016", ""),
    ("date", "'infinity'", "2147483647", ""),
    ("time(0)", "'24:00'", "86400000", ""),
    ("timetz", "'00:04:05.5+01'", r#""00:04:05.5+01:00""#, r#""23:04:05.5Z""#),
    ("timestamp(0)", "'1969-12-31 23:59:59'", "-1000", ""),
    ("timestamp", "'-infinity'", "-9223372036832400000", ""),
    ("timestamptz(0)", "'0002-01-01 00:00+00 BC'", r#""-0001-01-01T00:00:00Z""#, ""),
    ("timestamptz", "'12345-01-01 00:00+00'", r#""+12345-01-01T00:00:00.000000Z""#, ""),
    ("timestamptz", "'infinity'", r#""infinity""#, ""),
    ("interval", "'1 day -1.5 s'", r#""P1DT-1.5S""#, "86398500000"),
    ("bit(1)", "b'1'", "true", ""),
    ("varbit", "b'100000011'", r#""100000011""#, r#""AwE=""#),
    ("point", "'(1,0)'", r#""(1,0)""#, r#"{"x":1.0,"y":0.0,"wkb":"AQEAAAAAAAAAAADwPwAAAAAAAAAA","srid":null}"#),
    ("json", r#"'{"a" : 1}'"#, r#""{\"a\" : 1}""#, ""),
    ("inet", "'::1'", r#""::1""#, ""),
    ("tstzrange", "'[2026-01-01 01:00+01,)'", r#""[\"2026-01-01 00:00:00+00\",)""#, ""),
    ("tsvector", "'a b'", r#""'a' 'b'""#, ""),
    ("mood", "'glad'", r#""glad""#, ""),
    ("pair", "row(1, 'a b')", r#""(1,\"a b\")""#, ""),
    ("cents", "1.5", r#""1.50""#, r#""AJY=""#),
    ("cents[]", "'{1.5}'", r#"["1.50"]"#, r#"["AJY="]"#),
    ("text[]", r#"array['NULL', null, 'a,"\}', '']"#, r#"["NULL",null,"a,\"\\}",""]"#, ""),
    ("timestamp(3)[]", "'{1970-01-01 00:00:01}'", "[1000]", ""),
    ("box[]", "'{(1,1),(0,0);(2,2),(0,0)}'", r#"["(1,1),(0,0)","(2,2),(0,0)"]"#, ""),
    ("int2vector", "'1 2'", r#""1 2""#, ""),
    ("numeric", "'NaN'", r#""NaN""#, "null"),
    ("timestamp(3)", "'infinity'", "9223372036825200000", ""),
    ("bit(10)", "b'0000000001'", r#""0000000001""#, r#""AQ==""#),
    ("timetz", "'24:00+00'", r#""24:00:00Z""#, ""),
    ("bit(2)", "b'00'", r#""00""#, r#""""#),
    // A JSON Schema has no place for these three.
    ("int[]", "'{{1,2},{3,4}}'", "[[1,2],[3,4]]", ""),
    ("int[]", "'[0:1]={7,8}'", r#""[0:1]={7,8}""#, ""),
    ("float8", "'NaN'", r#""NaN""#, ""),
];
const WITHIN_SCHEMAS: usize = VALUES.len() - 3;

/// Returns the statements that make a table with one row of `values`, in a database with unusual styles.
fn table_of(values: &[(&str, &str, &str, &str)]) -> String {
    let columns = Vec::from_iter(values.iter().enumerate().map(|(at, (kind, ..))| format!("c{at} {kind}"))).join(", ");
    let values = Vec::from_iter(values.iter().map(|(_, value, ..)| *value)).join(", ");
    format!(
        "create type mood as enum ('glad'); create type pair as (a int, b text); create domain cents as numeric(9, 2);
        create table t ({columns}); alter table t replica identity full; insert into t values ({values});
        select format('alter database %I set %s', current_database(), setting) from unnest(array['timezone = ''Asia/Tokyo''',
            'datestyle = german', 'intervalstyle = postgres', 'bytea_output = escape', 'extra_float_digits = -5']) setting \\gexec"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn every_type_is_the_same_in_the_copy_and_the_stream() {
    for types in ["exact", "debezium"] {
        let Some(shop) = Shop::new(&table_of(&VALUES), &format!("tables = ['t']\ntypes = '{types}'")).await else {
            return;
        };
        let _running = shop.run().await;
        shop.sql("insert into t table t");
        let changes = shop.changes("t", 2).await;
        assert_eq!(changes[0].value["after"], changes[1].value["after"]);
        for (at, (kind, value, exact, debezium)) in VALUES.into_iter().enumerate() {
            let wanted = if types == "exact" || debezium.is_empty() { exact } else { debezium };
            let wanted: Value = serde_json::from_str(wanted).unwrap();
            assert_eq!(changes[1].value["after"][format!("c{at}")], wanted, "{value}::{kind} as {types}");
        }

        let (id, _) = wire::split(&[], changes[1].header("__value_schema_id")).unwrap();
        let schema = Encoder::new(Registry::of(&shop.world.client).load(id).await.unwrap(), None).unwrap();
        let mut value = changes[1].value.clone();
        assert!(schema.encode(value.to_string().as_bytes()).is_err());
        (WITHIN_SCHEMAS..VALUES.len()).for_each(|at| value["after"][format!("c{at}")] = Value::Null);
        schema.encode(value.to_string().as_bytes()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_and_avro_carry_their_schemas() {
    let sql = table_of(&VALUES[..WITHIN_SCHEMAS]) + "\nalter table t add primary key (c1);";
    let Some(shop) = Shop::new(&sql, "tables = ['t']\nformat = 'connect'").await else { return };
    shop.run().await.stop().await;
    let Change { key, value, .. } = shop.changes("t", 1).await.remove(0);
    let fields = json!([{ "type": "int16", "optional": false, "field": "c1" }]);
    let schema = json!({ "type": "struct", "fields": fields, "optional": false, "name": shop.topic("t.Key") });
    assert_eq!(key, json!({ "schema": schema, "payload": { "c1": -32768 } }));
    assert_eq!(value["schema"]["fields"][1]["fields"][20]["name"], "io.debezium.time.Timestamp");
    assert_eq!(value["payload"]["after"]["c20"], -1000);

    let Some(shop) = Shop::new(&sql, "tables = ['t']\nformat = 'avro'\ntypes = 'debezium'").await else { return };
    let _running = shop.run().await;
    // The registry's default level refuses this change of a type.
    shop.sql("alter table t alter c0 type text");
    for (change, first) in shop.changes("t", 2).await.iter().zip([json!(true), json!("true")]) {
        let key = decoded(&shop, change.record.key.as_deref().unwrap()).await;
        let value = decoded(&shop, change.record.value.as_deref().unwrap()).await;
        assert_eq!((key, &value["op"], &value["after"]["c0"]), (json!({ "c1": -32768 }), &json!("r"), &first));
        assert_eq!(value["after"]["c6"].to_string().trim_matches('"'), "-1.28");
    }
}

async fn decoded(shop: &Shop, bytes: &[u8]) -> Value {
    let (id, payload) = wire::split(bytes, None).unwrap();
    let schema = Registry::of(&shop.world.client).load(id).await.unwrap().schema;
    serde_json::from_str(&schema.decode(payload).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn full_identity_gives_large_values_and_keys_and_no_generated_column() {
    let sql = format!(
        "create table t (a int, twice int generated always as (a * 2) stored, big text, b int, n int, primary key (b, a));
        alter table t replica identity full; insert into t (a, big, b) values (1, {LARGE}, 2);
        create table log (line text); alter table log replica identity full;"
    );
    let Some(shop) = Shop::new(&sql, "tables = ['t', 'log']").await else { return };
    let compacted = NewTopic::new(shop.topic("t")).partitions(2).config("cleanup.policy", "compact");
    shop.world.client.admin().create_topic(compacted).await.unwrap();
    let _running = shop.run().await;
    shop.sql(
        "update t set n = 1; update t set a = 5; truncate t; insert into log values ('x'), ('x'); delete from log",
    );

    assert_eq!(operations(&shop.changes("log", 4).await), "ccdd");
    let (truncations, changes): (Vec<_>, Vec<_>) =
        shop.changes("t", 7).await.into_iter().partition(|it| it.value["op"] == "t");
    let mut partitions = Vec::from_iter(truncations.iter().map(|it| (it.record.partition, it.key.to_string())));
    partitions.sort();
    assert_eq!(partitions, [(0, "{}".to_owned()), (1, "{}".to_owned())]);
    let big = shop.sql(&format!("select {LARGE}"));
    for (operation, key, part, row) in [
        ("r", r#"{"b":2,"a":1}"#, "after", json!({ "a": 1, "big": big, "b": 2, "n": null })),
        ("u", r#"{"b":2,"a":1}"#, "after", json!({ "a": 1, "big": big, "b": 2, "n": 1 })),
        ("d", r#"{"b":2,"a":1}"#, "before", json!({ "a": 1, "big": big, "b": 2, "n": 1 })),
        ("c", r#"{"b":2,"a":5}"#, "after", json!({ "a": 5, "big": big, "b": 2, "n": 1 })),
    ] {
        let change = changes.iter().find(|change| change.value["op"] == operation).unwrap();
        assert_eq!((change.record.key.as_deref(), &change.value[part]), (Some(key.as_bytes()), &row), "{operation}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_with_quotes_and_statements_stay_text() {
    let table = r#""a.B"."x""; drop table 'é'\ --""#;
    let sql = format!(
        r#"create schema "a.B"; create table {table} ("select" int primary key, "a""\b" int); insert into {table} values (1, 2)"#
    );
    let from = format!("tables = [{}]\npublication = {}", json!(table), json!(r#"it's, "mine""#));
    let Some(shop) = Shop::new(&sql, &from).await else { return };
    let _running = shop.run().await;
    shop.sql(&format!("insert into {table} values (3, 4)"));
    let topic = format!("{}.a.B.x___drop_table______--", shop.database.name());
    for (change, (key, other)) in super::shop::changes(&shop.world, &topic, 2).await.iter().zip([(1, 2), (3, 4)]) {
        assert_eq!(change.value["after"], json!({ "select": key, "a\"\\b": other }));
        assert_eq!(change.value["source"]["table"], r#"x"; drop table 'é'\ --"#);
    }
}
