//! Describes keys and envelopes in Kafka Connect's types, and prints that in the language of each format.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::values::Kind;

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
const PRECISION: &str = "connect.decimal.precision";

#[derive(Clone, Debug)]
pub(super) struct Schema {
    body: Body,
    name: Option<String>,
    parameters: Vec<(&'static str, String)>,
    is_optional: bool,
}

#[derive(Clone, Debug)]
enum Body {
    /// A type by its name in Connect's JSON, such as `int32`.
    Scalar(&'static str),
    Array(Box<Schema>),
    Struct(Vec<(String, Schema)>),
}

/// Returns the schema of a topic's keys.
pub(super) fn key<'a>(topic: &str, columns: impl Iterator<Item = (&'a str, &'a Kind)>) -> Schema {
    let fields = columns.map(|(name, kind)| match kind {
        // A key's bytes have its schema or that schema's id, and must not change with a new label.
        Kind::Enum(_) => (name, scalar("string").named("io.debezium.data.Enum")),
        _ => (name, of_kind(kind)),
    });
    structure(&format!("{topic}.Key"), fields)
}

/// Returns the schema of a topic's values. Every column is optional, since a deletion may have only the key.
pub(super) fn envelope<'a>(topic: &str, columns: impl Iterator<Item = (&'a str, &'a Kind)>) -> Schema {
    let (text, long) = (scalar("string"), scalar("int64"));
    let (any_text, any_long) = (text.clone().optional(), long.clone().optional());
    let fields = columns.map(|(name, kind)| (name, of_kind(kind).optional()));
    let row = structure(&format!("{topic}.Value"), fields).optional();
    let source = [
        ("version", &text),
        ("connector", &text),
        ("name", &text),
        ("ts_ms", &long),
        ("snapshot", &any_text),
        ("db", &text),
        ("sequence", &any_text),
        ("ts_us", &any_long),
        ("ts_ns", &any_long),
        ("schema", &text),
        ("table", &text),
        ("txId", &any_long),
        ("lsn", &any_long),
        ("xmin", &any_long),
        ("origin", &any_text),
        ("origin_lsn", &any_long),
    ];
    let source = structure("io.debezium.connector.postgresql.Source", source.map(|(name, of)| (name, of.clone())));
    let block = [("id", text.clone()), ("total_order", long.clone()), ("data_collection_order", long)];
    let fields = [
        ("before", row.clone()),
        ("after", row),
        ("source", source),
        ("transaction", structure("event.block", block).optional()),
        ("op", text),
        ("ts_ms", any_long.clone()),
        ("ts_us", any_long.clone()),
        ("ts_ns", any_long),
    ];
    structure(&format!("{topic}.Envelope"), fields)
}

/// Returns whether Avro allows a field with this name.
pub(super) fn is_avro_name(name: &str) -> bool {
    name.starts_with(|letter: char| !letter.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

impl Schema {
    /// Returns whether the fields of a schema in Connect's JSON have the same names, order and types.
    pub(super) fn is_like(&self, connect: &str) -> bool {
        serde_json::from_str(connect).is_ok_and(|other: Value| outline(&other) == outline(&self.to_connect()))
    }

    /// Returns what Connect's JSON has in `schema`.
    pub(super) fn to_connect(&self) -> Value {
        let mut json = match &self.body {
            Body::Scalar(name) => json!({ "type": name }),
            Body::Array(items) => json!({ "type": "array", "items": items.to_connect() }),
            Body::Struct(fields) => {
                let field = |(name, schema): &(String, Self)| {
                    let mut field = schema.to_connect();
                    field["field"] = json!(name);
                    field
                };
                json!({ "type": "struct", "fields": Vec::from_iter(fields.iter().map(field)) })
            }
        };
        json["optional"] = json!(self.is_optional);
        self.label(&mut json, "name", "parameters");
        json
    }

    /// Returns the JSON Schema as text, because the order of its properties is that of the columns.
    pub(super) fn to_json_schema(&self, index: Option<usize>) -> String {
        let (kind, members) = match &self.body {
            Body::Scalar("float" | "double") => ("number", String::new()),
            Body::Scalar("int16" | "int32" | "int64") => ("integer", String::new()),
            Body::Scalar("bytes") => ("string", r#""connect.type":"bytes","#.to_owned()),
            Body::Scalar(name) => (*name, String::new()),
            Body::Array(items) => ("array", format!(r#""items":{},"#, items.to_json_schema(None))),
            Body::Struct(fields) => {
                let properties = fields.iter().enumerate();
                let properties =
                    properties.map(|(at, (name, of))| format!("{}:{}", json!(name), of.to_json_schema(Some(at))));
                let properties = Vec::from_iter(properties).join(",");
                ("object", format!(r#""properties":{{{properties}}},"additionalProperties":false,"#))
            }
        };
        let mut json = if self.is_optional { json!({ "type": ["null", kind] }) } else { json!({ "type": kind }) };
        if let Some(index) = index {
            json["connect.index"] = json!(index);
        }
        self.label(&mut json, "title", "connect.parameters");
        format!("{{{members}{}", &json.to_string()[1..])
    }

    /// `defined` has the names of the records so far, which Avro allows to be defined only once.
    pub(super) fn to_avro(&self, defined: &mut BTreeSet<String>) -> Value {
        let record_name = avro_name(self.name.as_deref().unwrap_or_default());
        let mut json = match &self.body {
            Body::Scalar("int16" | "int32") => json!({ "type": "int" }),
            Body::Scalar("int64") => json!({ "type": "long" }),
            Body::Scalar(name) => json!({ "type": name }),
            Body::Array(items) => json!({ "type": "array", "items": items.to_avro(defined) }),
            Body::Struct(_) if !defined.insert(record_name.clone()) => json!(record_name),
            Body::Struct(fields) => {
                let field = |(name, schema): &(String, Self)| match schema.to_avro(defined) {
                    union if schema.is_optional => json!({ "name": name, "type": union, "default": null }),
                    other => json!({ "name": name, "type": other }),
                };
                json!({ "type": "record", "name": record_name, "fields": Vec::from_iter(fields.iter().map(field)) })
            }
        };
        if json.is_object() {
            self.label(&mut json, "connect.name", "connect.parameters");
        }
        if self.name.as_deref() == Some(DECIMAL) {
            let number = |wanted| self.parameters.iter().find(|(key, _)| *key == wanted)?.1.parse::<u32>().ok();
            json["logicalType"] = json!("decimal");
            // Connect's own decimals have no precision, and its converter then declares 64 digits.
            json["precision"] = json!(number(PRECISION).unwrap_or(64));
            json["scale"] = json!(number("scale"));
        }
        if self.is_optional { json!(["null", json]) } else { json }
    }

    fn label(&self, json: &mut Value, name_key: &str, parameters_key: &str) {
        if let Some(name) = &self.name {
            json[name_key] = json!(name);
        }
        if !self.parameters.is_empty() {
            let parameters = self.parameters.iter().map(|(key, value)| ((*key).to_owned(), json!(value)));
            json[parameters_key] = Value::Object(Map::from_iter(parameters));
        }
    }

    fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    fn named(self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self }
    }

    fn with(mut self, key: &'static str, value: impl ToString) -> Self {
        self.parameters.push((key, value.to_string()));
        self
    }
}

/// Returns the parts of a schema in Connect's JSON that tell how its fields are read.
fn outline(schema: &Value) -> Value {
    let inner = schema["fields"].as_array().into_iter().flatten().chain(schema.get("items"));
    inner.map(|it| json!([it["field"], it["type"], it["name"], it["parameters"]["scale"], outline(it)])).collect()
}

fn of_kind(kind: &Kind) -> Schema {
    match kind {
        Kind::Boolean => scalar("boolean"),
        Kind::Integer { bits: 16 } => scalar("int16"),
        Kind::Integer { bits: 32 } => scalar("int32"),
        Kind::Integer { .. } => scalar("int64"),
        Kind::Float { bits: 32 } => scalar("float"),
        Kind::Float { .. } => scalar("double"),
        Kind::Text { name: None } => scalar("string"),
        Kind::Text { name: Some(name) } => scalar("string").named(name),
        Kind::Enum(labels) => scalar("string").named("io.debezium.data.Enum").with("allowed", labels),
        Kind::Bytes => scalar("bytes"),
        Kind::Date => scalar("int32").named("io.debezium.time.Date"),
        Kind::Time { is_millis: true } => scalar("int32").named("io.debezium.time.Time"),
        Kind::Time { .. } => scalar("int64").named("io.debezium.time.MicroTime"),
        Kind::Timestamp { is_millis: true } => scalar("int64").named("io.debezium.time.Timestamp"),
        Kind::Timestamp { .. } => scalar("int64").named("io.debezium.time.MicroTimestamp"),
        Kind::ZonedTimestamp { .. } => scalar("string").named("io.debezium.time.ZonedTimestamp"),
        Kind::ZonedTime { .. } => scalar("string").named("io.debezium.time.ZonedTime"),
        Kind::Money { number, .. } => of_kind(number),
        Kind::Decimal { precision, scale, .. } => {
            let decimal = scalar("bytes").named(DECIMAL).with("scale", scale);
            precision.iter().fold(decimal, |decimal, precision| decimal.with(PRECISION, precision))
        }
        Kind::VariableDecimal => {
            structure("io.debezium.data.VariableScaleDecimal", [("scale", scalar("int32")), ("value", scalar("bytes"))])
        }
        Kind::Microseconds => scalar("int64").named("io.debezium.time.MicroDuration"),
        Kind::Bits { length } => scalar("bytes").named("io.debezium.data.Bits").with("length", length),
        Kind::Point => {
            let (binary, system) = (scalar("bytes").optional(), scalar("int32").optional());
            let fields = [("x", scalar("double")), ("y", scalar("double")), ("wkb", binary), ("srid", system)];
            structure("io.debezium.data.geometry.Point", fields)
        }
        Kind::Array { element, .. } => unnamed(Body::Array(Box::new(of_kind(element).optional()))),
    }
}

fn unnamed(body: Body) -> Schema {
    Schema { body, name: None, parameters: Vec::new(), is_optional: false }
}

fn scalar(name: &'static str) -> Schema {
    unnamed(Body::Scalar(name))
}

fn structure<'a>(name: &str, fields: impl IntoIterator<Item = (&'a str, Schema)>) -> Schema {
    unnamed(Body::Struct(fields.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect())).named(name)
}

/// Turns a name that begins with a topic's into one that Avro allows.
fn avro_name(name: &str) -> String {
    let part = |part: &str| match part.replace('-', "_") {
        part if is_avro_name(&part) => part,
        part => format!("_{part}"),
    };
    Vec::from_iter(name.split('.').map(part)).join(".")
}
