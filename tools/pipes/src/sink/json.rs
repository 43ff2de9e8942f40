//! Splits JSON into its fields, whose values stay the text that they are. So a number keeps all its digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The fields of an object in their order, each with its value as JSON.
#[derive(Default)]
pub(super) struct Fields<'a>(pub(super) Vec<(Cow<'a, str>, &'a str)>);

/// Without this wrapper, serde copies every name.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Fields<'a> {
    pub(super) fn parse(json: &'a str) -> Result<Self, String> {
        if !json.trim_start().starts_with('{') {
            // Serde's message would quote the value.
            return Err("it is not a JSON object".to_owned());
        }
        serde_json::from_str(json).map_err(|error| format!("it is not valid JSON: {error}"))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(field, _)| field == name).map(|(_, json)| *json)
    }

    /// Like [`Self::get`], but `None` for null too.
    pub(super) fn present(&self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|json| *json != "null")
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Fields(Vec::with_capacity(16)))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((Name(name), value)) = map.next_entry::<Name<'de>, &'de RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(self)
    }
}

/// Returns the text of a JSON string, which must be valid JSON.
#[inline]
pub(super) fn string(json: &str) -> Result<Cow<'_, str>, String> {
    match memchr::memchr(b'\\', json.as_bytes()) {
        None => Ok(Cow::Borrowed(&json[1..json.len() - 1])),
        Some(_) => serde_json::from_str::<String>(json).map(Cow::Owned).map_err(|error| error.to_string()),
    }
}

pub(super) fn elements(json: &str) -> Result<Vec<&str>, String> {
    let elements: Vec<&RawValue> = serde_json::from_str(json).map_err(|error| error.to_string())?;
    Ok(elements.into_iter().map(RawValue::get).collect())
}
