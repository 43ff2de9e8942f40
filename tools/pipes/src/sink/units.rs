//! Reads from a schema, or from the pipe's file, what numbers count. JSON alone does not tell milliseconds from
//! microseconds, nor a decimal's digits from base64.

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
    /// A string that PostgreSQL reads as it is.
    Text,
}

/// Units by the names of fields.
pub(super) type Units = HashMap<String, Unit>;

/// What the pipe's file says about values that no schema explains.
#[derive(Clone, Debug)]
pub(super) struct Stated {
    /// By the name of a column, which may follow that of its table.
    pub(super) units: Units,
    pub(super) types: Option<Types>,
}

/// The records have Debezium's units for the types of their table's columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Types {
    /// Decimals are digits.
    Exact,
    /// Decimals are base64, with the scale of their column.
    Debezium,
}

impl Unit {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let scaled = || text.strip_prefix("base64 with scale ")?.parse().ok().map(Self::Scaled);
        Ok(match text {
            "days" => Self::Days,
            "seconds" => Self::Seconds,
            "milliseconds" => Self::Millis,
            "microseconds" => Self::Micros,
            "nanoseconds" => Self::Nanos,
            "text" => Self::Text,
            _ => scaled().ok_or(
                "a unit is days, seconds, milliseconds, microseconds, nanoseconds, text, or as in \"base64 with scale 2\"",
            )?,
        })
    }
}

impl Stated {
    /// Returns what holds for one table, by the bare names of its columns.
    pub(super) fn of_table(&self, table: &str) -> Self {
        let own =
            self.units.iter().filter_map(|(name, unit)| Some((name.strip_prefix(table)?.strip_prefix('.')?, *unit)));
        let mut units = self.units.clone();
        units.extend(own.map(|(column, unit)| (column.to_owned(), unit)));
        Self { units, types: self.types }
    }
}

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
