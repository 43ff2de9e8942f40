//! What a consumer can learn from a record, SQL can learn from its row: random schemas and records of each format.

use flowstone_basics::random::Random;

use super::*;
use crate::{Digest, Likeness, digests};

const EVENTS: [&str; 2] = ["Paid", "Refunded"];

/// A type that all formats have.
enum Type {
    Integer,
    Text,
    Boolean,
    Fraction,
    /// A timestamp with nanoseconds in Protobuf, which is more than its column holds. Elsewhere it is text.
    Moment,
    List(Box<Type>),
    Map(Box<Type>),
    Struct(Vec<Type>),
}

impl Type {
    fn random(random: &mut Random, depth: u64) -> Self {
        match random.below(if depth < 3 { 7 } else { 4 }) {
            4 => Self::List(Self::single(random, depth).into()),
            5 => Self::Map(Self::single(random, depth).into()),
            _ => Self::single(random, depth),
        }
    }

    /// Protobuf has no lists or maps directly inside each other.
    fn single(random: &mut Random, depth: u64) -> Self {
        match random.below(if depth < 3 { 7 } else { 5 }) {
            0 => Self::Integer,
            1 => Self::Text,
            2 => Self::Boolean,
            3 => Self::Fraction,
            4 => Self::Moment,
            _ => Self::record(random, depth + 1),
        }
    }

    fn record(random: &mut Random, depth: u64) -> Self {
        Self::Struct((0..=random.below(3)).map(|_| Self::random(random, depth)).collect())
    }

    fn avro(&self, name: &str) -> Value {
        match self {
            Self::Integer => json!("int"),
            Self::Text | Self::Moment => json!("string"),
            Self::Boolean => json!("boolean"),
            Self::Fraction => json!("double"),
            Self::List(item) => json!({"type": "array", "items": item.avro(name)}),
            Self::Map(value) => json!({"type": "map", "values": value.avro(name)}),
            Self::Struct(members) => {
                let field = |(at, of): (usize, &Self)| json!({"name": format!("f{at}"), "type": ["null", of.avro(&format!("{name}{at}"))], "default": null});
                json!({"type": "record", "name": name, "fields": members.iter().enumerate().map(field).collect::<Value>()})
            }
        }
    }

    fn json_schema(&self) -> Value {
        match self {
            Self::Integer => json!({"type": "integer"}),
            Self::Text | Self::Moment => json!({"type": "string"}),
            Self::Boolean => json!({"type": "boolean"}),
            Self::Fraction => json!({"type": "number"}),
            Self::List(item) => json!({"type": "array", "items": item.json_schema()}),
            Self::Map(value) => json!({"type": "object", "additionalProperties": value.json_schema()}),
            Self::Struct(members) => {
                let properties = members.iter().enumerate().map(|(at, of)| (format!("f{at}"), of.json_schema()));
                json!({"type": "object", "properties": properties.collect::<Value>()})
            }
        }
    }

    /// Returns the type's name, and puts the messages that it needs in front of `file`.
    fn protobuf(&self, name: &str, file: &mut String) -> String {
        match self {
            Self::Integer => "int32".to_owned(),
            Self::Text => "string".to_owned(),
            Self::Boolean => "bool".to_owned(),
            Self::Fraction => "double".to_owned(),
            Self::Moment => "google.protobuf.Timestamp".to_owned(),
            Self::List(item) => format!("repeated {}", item.protobuf(name, file)),
            Self::Map(value) => format!("map<string, {}>", value.protobuf(name, file)),
            Self::Struct(members) => {
                let mut fields = String::new();
                for (at, of) in members.iter().enumerate() {
                    fields += &format!("{} f{at} = {}; ", of.protobuf(&format!("{name}{at}"), file), at + 1);
                }
                file.insert_str(0, &format!("message {name} {{ {fields}}} "));
                name.to_owned()
            }
        }
    }

    /// With `is_loose`, some objects have undeclared members, or `null` for an absent one.
    fn value(&self, random: &mut Random, is_loose: bool) -> Value {
        match self {
            Self::Integer => json!(random.one_of(&[0, -1, i32::MAX])),
            Self::Text => json!(random.one_of(&["", "null", "é\n"])),
            Self::Boolean => json!(random.one_in(2)),
            Self::Fraction => json!(random.one_of(&[0.5, -2.25, 0.1])),
            Self::Moment => {
                json!(if random.one_in(8) { "2020-01-02T03:04:05.000006007Z" } else { "2020-01-02T03:04:05.000006Z" })
            }
            Self::List(item) => (0..random.below(3)).map(|_| item.value(random, is_loose)).collect(),
            Self::Map(value) => {
                (0..random.below(3)).map(|key| (format!("k{key}"), value.value(random, is_loose))).collect()
            }
            Self::Struct(members) => {
                let mut object = json!({});
                for (at, of) in members.iter().enumerate() {
                    match random.below(16) {
                        0 if is_loose => object[format!("f{at}")] = Value::Null,
                        1 if is_loose => object["more"] = json!(at),
                        ..4 => {}
                        _ => object[format!("f{at}")] = of.value(random, is_loose),
                    }
                }
                object
            }
        }
    }
}

/// Returns a schema with two types of the same fields. A JSON Schema has only one.
fn schema_of(format: Format, of: &Type) -> Schema {
    match format {
        Format::Avro => schema(format, &json!(EVENTS.map(|name| of.avro(name))).to_string()),
        Format::Protobuf => {
            let mut file = String::new();
            EVENTS.iter().for_each(|name| _ = of.protobuf(name, &mut file));
            protobuf(&format!("import 'google/protobuf/timestamp.proto'; {file}"))
        }
        _ => schema(format, &of.json_schema().to_string()),
    }
}

/// Returns a record's bytes, and what a consumer learns from them.
fn random_record(schema: &Schema, of: &Type, random: &mut Random) -> (Vec<u8>, Value) {
    let event = random.one_of(&EVENTS);
    let value = of.value(random, schema.format() == Format::Json);
    let mut bytes = Vec::new();
    match schema.format() {
        Format::Avro => schema.encode(&json!({event: value}).to_string(), None, &mut bytes).unwrap(),
        Format::Protobuf => schema.encode(&value.to_string(), Some(event), &mut bytes).unwrap(),
        _ => bytes = value.to_string().into_bytes(),
    }

    let decoded: Value = serde_json::from_str(&schema.decode(Payload::new(&bytes)).unwrap()).unwrap();
    let mut learned = match schema.format() {
        // Each field of Avro is there, so a null column can only be its null.
        Format::Avro => without_nulls(&decoded[event]),
        _ => decoded,
    };
    if let Some(name) = schema.record_name(Payload::new(&bytes)).unwrap() {
        learned["_type"] = name.into();
    }
    (bytes, learned)
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        Value::Object(members) => {
            let present = members.iter().filter(|(_, member)| !member.is_null());
            present.map(|(name, member)| (name, without_nulls(member))).collect()
        }
        other => other.clone(),
    }
}

/// Returns a row's fields and its type, with timestamps as RFC 3339 has them.
fn learned_from(row: &Value) -> Value {
    let mut row = row.clone();
    row.as_object_mut().unwrap().retain(|name, _| !name.starts_with('_') || name == "_type");
    let text = row.to_string().replace("2020-01-02 03", "2020-01-02T03").replace(" +00:00", "Z");
    serde_json::from_str(&text).unwrap()
}

fn digests_of(table: &Table, files: &[DataFile]) -> Vec<Digest> {
    let mut all = Vec::new();
    for file in files {
        digests(table.rows.columns(), file.bytes.clone(), &mut |_, digest| all.push(digest)).unwrap();
    }
    all
}

#[test]
fn row_has_the_whole_record_in_its_columns_or_in_raw() {
    for format in [Format::Avro, Format::Protobuf, Format::Json] {
        let mut with_raw = 0;
        for seed in 0..40 {
            let mut random = Random::from_seed(seed);
            let of = Type::record(&mut random, 0);
            let schema = schema_of(format, &of);
            let records = Vec::from_iter((0..12).map(|_| random_record(&schema, &of, &mut random)));
            let mut table = Table::new();
            records.iter().for_each(|(bytes, _)| table.put_bytes(1, &schema, bytes).unwrap());
            let is_told = table.rows.take_warnings().iter().any(|warning| warning.contains("`_raw`"));

            let found: Vec<Value> = table.rows.finish().unwrap().iter().flat_map(rows).collect();
            assert_eq!(found.len(), records.len());
            for (row, (bytes, learned)) in found.iter().zip(&records) {
                if let Some(raw) = row.get("_raw") {
                    assert!(is_told && *raw == bytes.escape_ascii().to_string(), "{format}, seed {seed}: {row}");
                    assert_ne!(learned_from(row), *learned, "{format}, seed {seed}: `_raw` is needless");
                    with_raw += 1;
                } else {
                    assert_eq!(learned_from(row), *learned, "{format}, seed {seed}");
                }
            }
        }
        assert_eq!(with_raw > 0, format != Format::Avro, "rows of {format} with `_raw`");
    }
}

#[test]
fn digests_are_equal_only_for_equal_records() {
    for (format, seed) in [Format::Avro, Format::Protobuf, Format::Json].into_iter().cycle().zip(0..30) {
        let mut random = Random::from_seed(seed);
        let of = Type::record(&mut random, 0);
        let schema = schema_of(format, &of);
        let records = Vec::from_iter((0..12).map(|_| random_record(&schema, &of, &mut random)));
        let mut table = Table::new();
        for (bytes, _) in &records {
            table.offset = 0;
            table.put_bytes(1, &schema, bytes).unwrap();
        }
        let files = table.rows.finish().unwrap();
        let digests = digests_of(&table, &files);

        for (digest, (_, learned)) in digests.iter().zip(&records) {
            let wanted = if *learned == records[0].1 { Likeness::Same } else { Likeness::Different };
            assert_eq!(digest.compare(&digests[0], table.rows.columns()), wanted, "{format}, seed {seed}");
        }
    }
}
