//! Columns follow their schemas.

use super::*;

fn one_field(name: &str, of: Value) -> Schema {
    avro(json!([{"name": name, "type": of}]))
}

#[test]
fn changed_type_widens_its_column_or_gets_another() {
    let decimal = |precision: u8, scale: u8| json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale});
    for (old, new, types, rows) in [
        (json!("int"), json!("long"), &["f: long"][..], [json!({"f": -1}), json!({"f": -1})]),
        (json!("double"), json!("float"), &["f: double"], [json!({"f": -1.0}), json!({"f": -1.0})]),
        (decimal(4, 1), decimal(30, 1), &["f: decimal(30, 1)"], [json!({"f": "-1.0"}), json!({"f": "-1.0"})]),
        (
            decimal(4, 1),
            decimal(4, 2),
            &["f: decimal(4, 1)", "f_2: decimal(4, 2)"],
            [json!({"f": "-1.0"}), json!({"f_2": "-1.00"})],
        ),
        (json!("int"), json!("double"), &["f: int", "f_2: double"], [json!({"f": -1}), json!({"f_2": -1.0})]),
    ] {
        let (mut table, versions) = (Table::new(), [old, new].map(|of| one_field("f", of)));
        [0, 1, 0, 1].into_iter().for_each(|id| table.put(id as i32, &versions[id], &json!({"f": -1})));
        assert_eq!(table.types(), types);
        assert_eq!(table.merged(), json!([rows[0], rows[1], rows[0], rows[1]]));
        assert_eq!(table.rows.take_warnings().len(), types.len() - 1);
    }
}

#[test]
fn renamed_field_keeps_its_column_after_a_restart() {
    let aliased = avro(json!([{"name": "b", "aliases": ["a"], "type": "int"}]));
    let old = one_field("a", json!("int"));
    for [first, second] in [[(&old, "a"), (&aliased, "b")], [(&aliased, "b"), (&old, "a")]] {
        let mut table = Table::new();
        table.put(1, first.0, &json!({first.1: 1}));
        table.restart(|_, _| {});
        table.put(2, second.0, &json!({second.1: 2}));
        assert_eq!(table.merged(), json!([{first.1: 2}]));
    }
}

#[test]
fn protobuf_number_with_another_name_gets_another_column() {
    let versions = ["email", "phone"].map(|name| protobuf(&format!("message M {{ string {name} = 1; }}")));
    let mut table = Table::new();
    table.put(1, &versions[0], &json!({"email": "a"}));
    table.put(2, &versions[1], &json!({"phone": "b"}));
    table.put(1, &versions[0], &json!({"email": "c"}));
    assert_eq!(table.merged(), json!([{"email": "a"}, {"phone": "b"}, {"email": "c"}]));
    assert!(table.rows.take_warnings()[0].contains("the Protobuf number of `email`"));
}

#[test]
fn protobuf_field_that_the_last_release_has_renamed_keeps_its_column() {
    let mut table = Table::new();
    table.put(1, &protobuf("message M { int32 a = 1; }"), &json!({"a": 1}));
    table.restart(|_, origins| *origins = json!({"13": ["name:a", "name:b", "number:M#1"]}));
    table.put(2, &protobuf("message M { int32 b = 1; }"), &json!({"b": 2}));
    assert_eq!(table.merged(), json!([{"a": 2}]));
}

#[test]
fn type_gets_a_column_if_records_can_have_several() {
    let event = |name: &str| json!({"type": "record", "name": name, "fields": [{"name": "n", "type": "int"}]});
    let avro_of = |of: Value| schema(Format::Avro, &of.to_string());
    let titled = |title: &str| json!({"title": title, "type": "object", "required": [title]});
    let union = avro_of(json!([event("Paid"), event("Refunded")]));
    let messages = protobuf("message Paid { int32 n = 1; } message Refunded { int32 n = 1; }");
    let one_of = schema(Format::Json, &json!({"oneOf": [titled("Paid"), titled("Refunded")]}).to_string());
    let [paid, refunded] = ["Paid", "Refunded"].map(|name| avro_of(event(name)));
    let types = |records: [(i32, &Schema, &[u8]); 2], is_expected: bool| {
        let mut table = Table::new();
        if is_expected {
            table.rows.expect_several_types();
        }
        records.into_iter().for_each(|(id, schema, value)| table.put_bytes(id, schema, value).unwrap());
        table.rows.finish().unwrap().iter().flat_map(rows).map(|row| row["_type"].clone()).collect::<Value>()
    };

    let both = json!(["Paid", "Refunded"]);
    assert_eq!(types([(1, &union, b"\0\x0a"), (1, &union, b"\x02\x0a")], false), both);
    assert_eq!(types([(1, &messages, b"\0\x08\x05"), (1, &messages, b"\x02\x02\x08\x05")], false), both);
    assert_eq!(types([(1, &one_of, br#"{"Paid":5}"#), (1, &one_of, br#"{"Refunded":5}"#)], false), both);
    assert_eq!(types([(1, &paid, b"\x0a"), (2, &refunded, b"\x0a")], true), both);
    assert_eq!(types([(1, &paid, b"\x0a"), (2, &refunded, b"\x0a")], false), json!([null, "Refunded"]));
    assert_eq!(types([(1, &paid, b"\x0a"), (2, &paid, b"\x0a")], false), json!([null, null]));
}

#[test]
fn warnings_have_no_control_characters() {
    let of = |kind: &str| {
        schema(Format::Json, &json!({"properties": {"a\u{1b}[2J\n\u{202e}é": {"type": kind}}}).to_string())
    };
    let mut table = Table::new();
    table.put(1, &of("integer"), &json!({}));
    table.put(2, &of("string"), &json!({}));
    let warning = table.rows.take_warnings().remove(0);
    assert!(warning.contains(r"`a\u{1b}[2J\n\u{202e}é`") && !warning.contains(char::is_control), "{warning}");
}

#[test]
fn different_fields_never_share_a_column() {
    let mut table = Table::new();
    table.put(1, &protobuf("message Paid { string card = 1; }"), &json!({"card": "a"}));
    table.put(2, &protobuf("message Sent { string city = 1; }"), &json!({"city": "b"}));
    table.put(3, &one_field("City", json!("string")), &json!({"City": "c"}));
    table.put(4, &one_field("_offset", json!("long")), &json!({"_offset": 9}));
    table.put(5, &one_field("card", json!(["int", "string"])), &json!({"card": 1}));
    table.put(6, &one_field("_deleted", json!("int")), &json!({"_deleted": 1}));
    let rows =
        json!([{"card": "a"}, {"city": "b"}, {"City_2": "c"}, {"_offset_2": 9}, {"card_2": "1"}, {"_deleted_2": 1}]);
    assert_eq!(table.merged(), rows);
}

#[test]
fn changed_name_does_not_take_that_of_another_field() {
    let (mut table, row) = (Table::new(), json!({"": 1, "_": 2, "x.y": 3, "x_y": 4, "x_Y_2": 5}));
    let members = Value::from_iter(row.as_object().unwrap().keys().map(|name| (name, json!({"type": "integer"}))));
    table.put(1, &schema(Format::Json, &json!({"type": "object", "properties": members}).to_string()), &row);
    assert_eq!(table.merged(), json!([{"__2": 1, "_": 2, "x_y_3": 3, "x_y": 4, "x_Y_2": 5}]));
}

#[test]
fn damaged_schema_is_refused_or_usable() {
    let mut table = Table::new();
    let sums =
        json!({"type": "map", "values": {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 1}});
    let (schema, row) = (one_field("f", sums), json!({"f": {"a": 1}}));
    table.put(1, &schema, &row);
    let (text, mut random) =
        (table.rows.columns().fields().to_string(), flowstone_basics::random::Random::from_seed(1));
    let parse = |text: &[u8]| Columns::parse(&serde_json::from_slice(text).unwrap_or_default(), 99, None);
    for (from, to, cause) in
        [("false", "true", "is required"), ("_key", "key", "`_key`"), ("20, 1", "39, 1", "drop it")]
    {
        assert!(parse(text.replace(from, to).as_bytes()).unwrap_err().to_string().contains(cause));
    }
    for _ in 0..500 {
        let mut damaged = text.clone().into_bytes();
        damaged[random.index(text.len())] = random.one_of(b"0189a-");
        if let Ok(columns) = parse(&damaged) {
            table.rows = Rows::new(columns);
            table.put(1, &schema, &row);
            assert_eq!(table.rows.finish().unwrap()[0].rows, 1);
        }
    }
}
