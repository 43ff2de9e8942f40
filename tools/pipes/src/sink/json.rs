//! Splits JSON into its fields, whose values stay the text that they are. So a number keeps all its digits.

use std::borrow::Cow;

use flowstone_schemas::json::syntax;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

/// The fields of an object in their order, each with its value as JSON.
#[derive(Default)]
pub(super) struct Fields<'a>(pub(super) Vec<(Cow<'a, str>, &'a str)>);

impl<'a> Fields<'a> {
    pub(super) fn parse(json: &'a str) -> Result<Self, String> {
        if !json.trim_start().starts_with('{') {
            // Serde's message would quote the value.
            return Err("it is not a JSON object".to_owned());
        }
        let text = |part: &[u8]| &json[part.as_ptr().addr() - json.as_ptr().addr()..][..part.len()];
        let (mut fields, mut fault) = (Vec::with_capacity(16), None);
        let is_valid = syntax::each_member(json.as_bytes(), |name, value| match name.plain {
            Some(plain) => fields.push((Cow::Borrowed(text(plain)), text(value))),
            None => match string(text(name.json)) {
                Ok(name) => fields.push((name, text(value))),
                Err(why) => fault = Some(why),
            },
        });
        if !is_valid {
            fault = Some(serde_json::from_str::<IgnoredAny>(json).err().map(|it| it.to_string()).unwrap_or_default());
        }
        fault.map_or(Ok(Self(fields)), |why| Err(format!("it is not valid JSON: {why}")))
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(field, _)| field == name).map(|(_, json)| *json)
    }

    /// Like [`Self::get`], but `None` for null too.
    pub(super) fn present(&self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|json| *json != "null")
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
