//! The dates, times and decimals of Kafka Connect and Debezium.

use super::*;

fn connect(of: &str, name: &str) -> Value {
    json!({"type": of, "connect.name": name})
}

fn debezium(of: &str, name: &str) -> Value {
    connect(of, &format!("io.debezium.time.{name}"))
}

fn one_field(of: Value) -> Schema {
    avro(json!([{"name": "f", "type": ["null", of]}]))
}

/// Returns the column's type, its value, and whether the row has `_raw`.
fn stored(schema: &Schema, value: Value) -> (String, Value, bool) {
    let mut table = Table::new();
    let mut bytes = value.to_string().into_bytes();
    if schema.format() != Format::Json {
        bytes.clear();
        schema.encode(&value.to_string(), None, &mut bytes).unwrap();
    }
    table.put_bytes(1, schema, &bytes).unwrap();
    let row = table.merged()[0].take();
    (table.types()[0].replace("f: ", ""), row["f"].clone(), row.get("_raw").is_some())
}

#[test]
fn avro_gets_declared_types_and_raw_where_they_hold_less() {
    let mut unlimited = connect("bytes", "org.apache.kafka.connect.data.Decimal");
    unlimited["connect.parameters"] = json!({"scale": "2"});
    let mut of_confluent = unlimited.clone();
    of_confluent["logicalType"] = json!("decimal");
    of_confluent["precision"] = json!(64);
    of_confluent["scale"] = json!(2);
    let variable = json!({"type": "record", "name": "V", "connect.name": "io.debezium.data.VariableScaleDecimal",
        "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]});
    let dates = json!({"type": "array", "items": debezium("int", "Date")});
    let zoned = || debezium("string", "ZonedTimestamp");
    let second = json!("1970-01-01 00:00:01.000000");
    let second_in_utc = json!("1970-01-01 00:00:01.000000 +00:00");

    for (of, given, column, value, has_raw) in [
        (debezium("int", "Date"), json!(-1), "date", json!("1969-12-31"), false),
        (debezium("int", "Date"), json!(null), "date", json!(null), false),
        (debezium("int", "Date"), json!(i32::MAX), "date", json!(null), true),
        (dates, json!([0, 1]), "list<date>", json!(["1970-01-01", "1970-01-02"]), false),
        (debezium("int", "Time"), json!(1004), "time", json!("00:00:01.004000"), false),
        (debezium("long", "MicroTime"), json!(86_400_000_000_i64), "time", json!(null), true),
        (debezium("long", "Timestamp"), json!(1000), "timestamp", second.clone(), false),
        (debezium("long", "MicroTimestamp"), json!(1_000_000), "timestamp", second.clone(), false),
        (debezium("long", "NanoTimestamp"), json!(1_000_000_001), "timestamp", second, true),
        (zoned(), json!("1970-01-01T00:00:01Z"), "timestamptz", second_in_utc.clone(), false),
        (zoned(), json!("1970-01-01T01:00:01+01:00"), "timestamptz", second_in_utc, true),
        (zoned(), json!("infinity"), "timestamptz", json!(null), true),
        (unlimited, json!("+x4="), "decimal(38, 2)", json!("-12.50"), false),
        (of_confluent.clone(), json!(-12.5), "decimal(38, 2)", json!("-12.50"), false),
        (of_confluent, json!(1e50), "decimal(38, 2)", json!(null), true),
        (variable, json!({"scale": 5, "value": "+x4="}), "string", json!("-0.01250"), false),
    ] {
        let (found_column, found, found_raw) = stored(&one_field(of.clone()), json!({"f": given}));
        // The judge prints local timestamps as if they were in UTC.
        let found =
            if column == "timestamp" { json!(found.as_str().unwrap().trim_end_matches(" +00:00")) } else { found };
        assert_eq!((found_column.as_str(), found, found_raw), (column, value, has_raw), "{of}: {given}");
    }
}

#[test]
fn json_schema_and_protobuf_get_declared_types() {
    let property = |of: Value| {
        let optional = json!({"connect.index": 0, "oneOf": [{"type": "null"}, of]});
        schema(Format::Json, &json!({"type": "object", "properties": {"f": optional}}).to_string())
    };
    let date = property(json!({"type": "integer", "title": "io.debezium.time.Date"}));
    let decimal = property(json!({"type": "number", "title": "org.apache.kafka.connect.data.Decimal",
        "connect.parameters": {"scale": "2", "connect.decimal.precision": "12"}}));
    let message = |import: &str, field: &str| protobuf(&format!("import '{import}.proto'; message M {{ {field}; }}"));
    let scaled =
        r#"confluent.type.Decimal f = 1 [(confluent.field_meta) = { params: [{ value: "2", key: "scale" }] }]"#;
    let cents = json!({"value": "+x4=", "scale": 2});

    for (schema, given, column, value) in [
        (date.clone(), json!(1), "date", json!("1970-01-02")),
        (date, json!(null), "date", json!(null)),
        (decimal.clone(), json!(-12.5), "decimal(12, 2)", json!("-12.50")),
        (decimal, json!("+x4="), "decimal(12, 2)", json!("-12.50")),
        (
            message("google/type/date", "google.type.Date f = 1"),
            json!({"year": 1969, "month": 12, "day": 31}),
            "date",
            json!("1969-12-31"),
        ),
        (
            message("google/type/timeofday", "google.type.TimeOfDay f = 1"),
            json!({"hours": 1}),
            "time",
            json!("01:00:00.000000"),
        ),
        (message("confluent/type/decimal", scaled), cents.clone(), "decimal(38, 2)", json!("-12.50")),
        (message("confluent/type/decimal", "confluent.type.Decimal f = 1"), cents, "string", json!("-12.50")),
    ] {
        assert_eq!(stored(&schema, json!({"f": given})), (column.to_owned(), value, false));
    }
}

#[test]
fn column_of_the_last_release_keeps_its_numbers_and_their_unit() {
    let mut table = Table::new();
    table.put(1, &one_field(json!("long")), &json!({"f": 0}));
    table.restart_as_old();
    table.put(1, &one_field(debezium("long", "Timestamp")), &json!({"f": 1}));
    assert_eq!(table.merged(), json!([{"f": 1}]));

    table.put(2, &one_field(debezium("long", "MicroTimestamp")), &json!({"f": 1000}));
    assert_eq!(table.types(), ["f: long", "f_2: timestamp"]);
}

#[test]
fn damaged_decimals_and_times_never_panic() {
    let number = json!({"type": "number", "title": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": "2"}});
    let time = json!({"type": "string", "title": "io.debezium.time.ZonedTimestamp"});
    let schema = schema(Format::Json, &json!({"properties": {"n": number, "b": number, "t": time}}).to_string());
    let text = br#"{"n":-1200000000000000000000000000000000.50e-000000000000000000000,"b":"+x4=","t":"9999-12-31T23:59:59.5-01:00"}"#;
    let mut random = flowstone_basics::random::Random::from_seed(1);
    let mut table = Table::new();
    for _ in 0..2000 {
        let mut damaged = text.to_vec();
        for _ in 0..2 {
            damaged[random.index(text.len())] = random.one_of(b"0199e-.\"");
        }
        _ = table.put_bytes(1, &schema, &damaged);
    }
    assert!(table.offset > 500 && table.rows.finish().is_ok());
}
