//! Columns that the table's owner drops.

use super::*;

/// Removes all columns of this name from a schema's JSON, at any depth.
fn drop_column(json: &mut Value, name: &str) {
    match json {
        Value::Array(fields) => {
            fields.retain(|field| field["name"] != name);
            fields.iter_mut().for_each(|field| drop_column(field, name));
        }
        Value::Object(members) => members.values_mut().for_each(|member| drop_column(member, name)),
        _ => {}
    }
}

#[test]
fn dropped_field_is_in_no_column_and_not_in_raw() {
    let person = json!({"type": "object", "properties": {"card": {"type": "string"}, "n": {"type": "integer"}}});
    let schema = json_schema(json!({"card": {"type": "string"}, "n": {"type": "integer"},
        "list": {"type": "array", "items": person}, "map": {"type": "object", "additionalProperties": person}}));
    for is_old in [false, true] {
        let mut table = Table::new();
        table.put(1, &schema, &json!({}));
        table.restart(|fields, origins| {
            drop_column(fields, "card");
            if is_old {
                forget_notes(origins);
            }
        });

        let whole =
            json!({"card": "x", "list": [{"card": "x", "n": 1}, {"card": "x"}], "map": {"card": {"card": "x"}}});
        table.put(1, &schema, &whole);
        table.put_bytes(1, &schema, br#"{"card":"x","list":[{"card":"x"}],"more":1}"#).unwrap();
        table.put(2, &json_schema(json!({"card": {"type": "integer"}})), &json!({"card": 7}));
        let bad = br#"{"card":"x","n":"one"}"#;
        let reading = Reading::Typed { id: SchemaId::Id(1), schema: &schema, payload: Payload::new(bad) };
        table.rows.push_bad(&record(9, Some(bad), reading), Reading::Plain, "why").unwrap();

        let expected = json!([
            {"list": [{"n": 1}, {}], "map": {"card": {}}},
            {"list": [{}], "_raw": r#"{\"list\":[{}],\"more\":1}"#},
            {},
            {"_raw": r#"{\"n\":\"one\"}"#, "_error": "why"},
        ]);
        assert_eq!(table.merged(), expected);
        assert!(!table.types().concat().contains("card"));
    }
}

#[test]
fn raw_of_protobuf_keeps_unknown_fields_but_not_dropped_ones() {
    let schema = protobuf("message M { message N { string card = 1; int32 n = 2; } string card = 1; N inner = 2; }");
    let mut table = Table::new();
    table.put(1, &schema, &json!({}));
    table.restart(|fields, _| drop_column(fields, "card"));
    table.put_bytes(1, &schema, b"\0\x0a\x01x\x12\x05\x0a\x01x\x10\x07HA").unwrap();
    assert_eq!(table.merged(), json!([{"inner": {"n": 7}, "_raw": r"\x00\x12\x02\x10\x07HA"}]));
}

#[test]
fn field_of_the_same_name_elsewhere_and_column_that_is_added_again_are_filled() {
    let text = json!({"type": "string"});
    let mut table = Table::new();
    table.put(1, &json_schema(json!({"inner": {"properties": {"card": text, "n": text}}, "gone": text})), &json!({}));
    let id = table.rows.columns().last_id() + 1;
    table.restart(|fields, origins| {
        forget_notes(origins);
        drop_column(fields, "card");
        drop_column(fields, "gone");
        fields.as_array_mut().unwrap().push(json!({"id": id, "name": "gone", "required": false, "type": "string"}));
    });
    table.put(2, &json_schema(json!({"card": text, "gone": text})), &json!({"card": "a", "gone": "b"}));
    assert_eq!(table.merged(), json!([{"card": "a", "gone": "b"}]));
}
