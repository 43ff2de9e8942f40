//! Reads from a schema what its fields' numbers count. JSON alone does not tell milliseconds from microseconds.

use std::collections::HashMap;

use serde_json::{Map, Value};

/// The attributes in which Kafka Connect's schemas, JSON Schema and Avro have the name of a logical type.
const NAMES: [&str; 3] = ["name", "title", "connect.name"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Days,
    Seconds,
    Millis,
    Micros,
    Nanos,
    /// A whole number in base64, which has this many decimal places.
    Scaled(i32),
}

/// Units by the names of fields.
pub(super) type Units = HashMap<String, Unit>;

/// Returns the units in a schema of Kafka Connect, a JSON Schema or an Avro schema. Any other text has none.
pub(super) fn of(schema: &str) -> Units {
    let mut units = Units::new();
    collect(&serde_json::from_str(schema).unwrap_or_default(), "", &mut units);
    units
}

/// `field` is the innermost field that `schema` belongs to. The parser has bounded the depth.
fn collect(schema: &Value, field: &str, units: &mut Units) {
    let attributes = match schema {
        Value::Object(attributes) => attributes,
        Value::Array(branches) => return branches.iter().for_each(|branch| collect(branch, field, units)),
        _ => return,
    };
    if let Some(unit) = NAMES.iter().find_map(|name| unit(attributes.get(*name)?.as_str()?, attributes)) {
        units.insert(field.to_owned(), unit);
    }
    for (attribute, inner) in attributes {
        match (attribute.as_str(), inner) {
            ("properties", Value::Object(fields)) => fields.iter().for_each(|(name, it)| collect(it, name, units)),
            ("fields", Value::Array(fields)) => fields.iter().for_each(|it| {
                collect(it, it["field"].as_str().or(it["name"].as_str()).unwrap_or_default(), units);
            }),
            _ => collect(inner, field, units),
        }
    }
}

fn unit(name: &str, attributes: &Map<String, Value>) -> Option<Unit> {
    match name.strip_prefix("io.debezium.time.").or(name.strip_prefix("org.apache.kafka.connect.data."))? {
        "Date" => Some(Unit::Days),
        "Time" | "Timestamp" => Some(Unit::Millis),
        "MicroTime" | "MicroTimestamp" | "MicroDuration" => Some(Unit::Micros),
        "NanoTime" | "NanoTimestamp" | "NanoDuration" => Some(Unit::Nanos),
        "Decimal" => {
            let scale = &attributes.get("parameters").or(attributes.get("connect.parameters"))?["scale"];
            scale.as_str()?.parse().ok().map(Unit::Scaled)
        }
        _ => None,
    }
}
