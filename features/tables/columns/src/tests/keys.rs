//! The columns of keys with a schema.

use super::*;

fn put_key(table: &mut Table, id: i32, schema: &Schema, key: &[u8], value: Option<&[u8]>) {
    let reading = Reading::Typed { id: SchemaId::Id(id), schema, payload: Payload::new(key) };
    table.rows.push_with_key(&record(0, value, Reading::Plain), reading).unwrap();
}

#[test]
fn fields_of_keys_get_columns_also_in_tombstones() {
    let first = avro(json!([{"name": "value", "type": "int"}]));
    let second = avro(json!([{"name": "value", "type": "long"}, {"name": "zone", "type": "string", "default": "eu"}]));
    let mut table = Table::new();
    put_key(&mut table, 1, &first, b"\x02", Some(b"text"));
    put_key(&mut table, 2, &second, b"\x04\x04us", None);
    put_key(&mut table, 2, &second, b"\x04\x04u", Some(b"cut"));
    let rows = json!([{"value": "text", "_key_value": 1}, {"_key_value": 2, "_key_zone": "us"}, {"value": "cut"}]);
    assert_eq!(table.merged(), rows);
    assert!(table.rows.take_warnings()[0].contains("only in `_key`"));

    let keys = table.rows.columns().keys();
    let described = keys.fields.iter().map(|field| json!([field.name, field.is_in_all_keys, field.default]));
    assert_eq!(described.collect::<Value>(), json!([["value", true, null], ["zone", false, "eu"]]));
    assert_eq!(keys.types, None);
}

#[test]
fn properties_of_json_keys_get_columns_also_in_a_table_that_has_rows_without_them() {
    let key = schema(Format::Json, r#"{"properties": {"id": {"type": "integer"}, "zone": {"type": "string"}}}"#);
    let mut table = Table::new();
    put_key(&mut table, 1, &key, br#"{"id":1,"undeclared":2}"#, Some(b"old"));
    assert_eq!(table.types(), ["value: string"]);
    put_key(&mut table, 1, &key, br#"{"zone":"eu","id":2}"#, Some(b"new"));
    assert_eq!(table.merged(), json!([{"value": "old"}, {"value": "new", "_key_id": 2, "_key_zone": "eu"}]));
}

#[test]
fn second_type_of_keys_gets_a_column() {
    let mut table = Table::new();
    for (id, name) in [(1, "Customer"), (2, "Order")] {
        put_key(&mut table, id, &protobuf(&format!("message {name} {{ int32 id = 1; }}")), b"\0\x08\x05", None);
    }
    assert_eq!(table.merged(), json!([{"_key_id": 5}, {"_key_id": 5, "_type_of_key": "Order"}]));
    assert_eq!(table.rows.columns().keys().types, Some(("_type_of_key".to_owned(), "Customer".to_owned())));
}

#[test]
fn second_namespace_of_keys_is_noted_and_gets_no_column() {
    let mut table = Table::new();
    let both = Some(("orders".to_owned(), "returns".to_owned()));
    for (id, package, noted) in [(1, "orders", None), (2, "orders", None), (3, "returns", both)] {
        let key = protobuf(&format!("package {package}; message Key {{ int32 id = 1; }}"));
        put_key(&mut table, id, &key, b"\0\x08\x05", None);
        assert_eq!(table.rows.columns().keys().namespaces, noted);
    }
    assert_eq!(table.types(), ["_key_id: int"]);
}
