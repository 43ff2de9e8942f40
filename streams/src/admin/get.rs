//! Reads the committed value of a key from a store's changelog, as JSON.

use std::fmt::{self, Write};

use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::app::StoredApp;
use super::{Access, Exit, Failure, Outcome, key_text};
use crate::engine::value_key;
use crate::error::BoxError;
use crate::manifest::placement::PARTITIONERS;
use crate::{key, packing};

/// The kinds of stores that have one value for each key.
const KINDS: [&str; 9] = ["table", "count", "sum", "minimum", "maximum", "reduction", "aggregate", "fold", "processor"];

pub async fn get(access: &Access, name: &str, store_name: &str, key: &str) -> Outcome<Value> {
    let app = StoredApp::open(access, name).await?;
    let remedy = format!("`flowstone streams describe {name}` shows the stores");
    let Some(store) = app.manifest.stores.get(store_name) else {
        return Err(Failure::new(Exit::NotFound, format!("app `{name}` has no store `{store_name}`; {remedy}")));
    };
    if !KINDS.contains(&store.kind.as_str()) && !store.kind.starts_with("table of ") {
        let message = format!(
            "store `{store_name}` holds {}, which cannot be queried: read its output topic. `get` reads only tables, \
             aggregates and processors without windows; {remedy}",
            store.kind
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    let Some(bytes) = key_text::parse(&store.key, key) else {
        let (key_type, form) = (&store.key, key_text::form(&store.key));
        let message = format!("`{key}` is no key of store `{store_name}`, whose keys are `{key_type}`; write {form}");
        return Err(Failure::new(Exit::Usage, message));
    };
    let (partitions, entry) = (access.client.partition_count(&store.changelog).await?, value_key(&bytes));
    let partition = store.partitioner().partition(&bytes, partitions);
    let mut stored = access.value(&store.changelog, partition, &entry).await?;
    // The producers of the store's source may follow another partitioner than the topic's setting names.
    let others = PARTITIONERS.map(|other| other.partition(&bytes, partitions));
    for other in others.into_iter().filter(|other| *other != partition && store.is_unchecked == Some(true)) {
        if stored.is_none() {
            stored = access.value(&store.changelog, other, &entry).await?;
        }
    }
    let place = format!("key {} in store `{store_name}`", key::shown(&bytes));
    match stored.map_or(Ok(None), |stored| decode(&store.kind, &stored)) {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(Failure::new(Exit::NotFound, format!("{place} has no committed value"))),
        Err(error) => {
            let message = format!("cannot show the value of {place} as JSON: {error}; query it with `Running::get`");
            Err(Failure::new(Exit::Failed, message))
        }
    }
}

/// The state of a group of `group_by`, without the number of its rows.
#[derive(Deserialize)]
struct Group<A> {
    value: A,
}

fn decode(kind: &str, bytes: &[u8]) -> Result<Option<Value>, BoxError> {
    match kind {
        // Only the program knows the codec of a table's topic.
        "table" => Ok(Some(serde_json::from_slice(bytes).unwrap_or_else(|_| text_or_hex(bytes)))),
        // The state stands before the timers, in a list of its own. A key may have only timers.
        "processor" => Ok(packing::decode::<Json>(bytes)?.0.pointer("/0/0").cloned()),
        "table of a stream that can be corrected" => Ok(packing::decode::<Json>(bytes)?.0.pointer("/row/0").cloned()),
        // MessagePack has a number of 128 bits as bytes.
        "sum" => {
            Ok(Some(packing::decode(bytes).map(wide::<i128>).or_else(|_| packing::decode(bytes).map(|Json(sum)| sum))?))
        }
        _ if kind.starts_with("table of sums of the groups ") => {
            let sum = packing::decode(bytes).map(|Group::<i128> { value }| wide(value));
            Ok(Some(sum.or_else(|_| packing::decode(bytes).map(|Group { value: Json(sum) }| sum))?))
        }
        _ if kind.starts_with("table of aggregates of the groups ") => {
            Ok(Some(packing::decode::<Group<Json>>(bytes)?.value.0))
        }
        _ => Ok(Some(packing::decode::<Json>(bytes)?.0)),
    }
}

/// Returns a number, or its digits as text if it needs more than 64 bits.
fn wide<N: Serialize + ToString>(number: N) -> Value {
    serde_json::to_value(&number).unwrap_or_else(|_| number.to_string().into())
}

fn text_or_hex(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes).map_or_else(|_| hex(bytes), Value::from)
}

fn hex(bytes: &[u8]) -> Value {
    let mut digits = "0x".to_owned();
    for byte in bytes {
        let _ = write!(digits, "{byte:02x}");
    }
    Value::String(digits)
}

/// MessagePack as JSON. What JSON does not have becomes text: bytes, NaN, and keys of maps that are no text.
struct Json(Value);

struct JsonVisitor;

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor).map(Self)
    }
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MessagePack without extensions")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<Value, D::Error> {
        content.deserialize_any(self)
    }

    fn visit_i128<E>(self, value: i128) -> Result<Value, E> {
        Ok(wide(value))
    }

    fn visit_u128<E>(self, value: u128) -> Result<Value, E> {
        Ok(wide(value))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(if value.is_finite() { Value::from(value) } else { Value::String(value.to_string()) })
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<Value, E> {
        Ok(hex(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Json(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((Json(key), Json(value))) = entries.next_entry()? {
            map.insert(key_text::plain(key), value);
        }
        Ok(Value::Object(map))
    }
}
