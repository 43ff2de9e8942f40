//! Splits Avro schemas into their named types. In the result, each nested definition is replaced by its full name, so
//! it no longer matters which text defines a type. The texts are not validated.

use std::collections::{BTreeMap, BTreeSet};

use super::parse::{JSON_LEVELS_MAX, without_comments};
use super::print::string;
use super::types::Name;
use crate::error::SchemaError;
use crate::json::{Json, Kind};

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
/// Maximum size of all full names together, in bytes.
const NAME_BYTES_MAX: usize = 32 << 20;

/// A type without nested definitions.
pub(crate) struct Flat {
    pub(crate) json: Json,
    /// Full names of the named types in `json`.
    pub(crate) used: BTreeSet<String>,
}

/// The named types of one or more texts.
#[derive(Default)]
pub(crate) struct Definitions {
    pub(crate) by_name: BTreeMap<String, Flat>,
    name_bytes: usize,
}

impl Definitions {
    /// Adds the named types of `text`, and returns its outermost type.
    pub(crate) fn add(&mut self, text: &str) -> Result<Flat, SchemaError> {
        let (mut json, mut used) = (Json::parse(&without_comments(text), JSON_LEVELS_MAX)?, BTreeSet::new());
        self.flatten(&mut json, "", &mut used)?;
        json.sort();
        Ok(Flat { json, used })
    }

    fn flatten(&mut self, json: &mut Json, namespace: &str, used: &mut BTreeSet<String>) -> Result<(), SchemaError> {
        let keyword = json.get("type").and_then(Json::as_str).unwrap_or_default().to_owned();
        let full_name = match (&mut json.kind, keyword.as_str()) {
            (Kind::Array(branches), _) => {
                return branches.iter_mut().try_for_each(|it| self.flatten(it, namespace, used));
            }
            (Kind::Object(_), "record" | "error" | "enum" | "fixed") => {
                self.define(std::mem::replace(json, Kind::Null.into()), namespace)?
            }
            (Kind::Object(_), keyword) => {
                let key = match keyword {
                    "array" => "items",
                    "map" => "values",
                    _ => "type",
                };
                return member(json, key).map_or(Ok(()), |inner| self.flatten(inner, namespace, used));
            }
            (Kind::String(text), _) if !PRIMITIVES.contains(&text.as_str()) => {
                let qualified = Name::new(text, namespace).full;
                let has_no_namespace = !self.by_name.contains_key(&qualified) && self.by_name.contains_key(text);
                if has_no_namespace { text.clone() } else { qualified }
            }
            _ => return Ok(()),
        };
        self.name_bytes += full_name.len();
        if self.name_bytes > NAME_BYTES_MAX {
            return Err(SchemaError::too_large(format!(
                "the full names have more than {NAME_BYTES_MAX} bytes together"
            )));
        }
        *json = string(&full_name);
        used.insert(full_name);
        Ok(())
    }

    /// Stores a record, enum or fixed, and returns its full name.
    fn define(&mut self, mut json: Json, enclosing: &str) -> Result<String, SchemaError> {
        let text = |key| json.get(key).and_then(Json::as_str);
        let name = Name::new(text("name").unwrap_or_default(), text("namespace").unwrap_or(enclosing));
        // The name must be known while the fields are read, since they may use it.
        self.by_name.insert(name.full.clone(), Flat { json: Kind::Null.into(), used: BTreeSet::new() });
        let mut used = BTreeSet::new();
        if let Some(Json { kind: Kind::Array(fields), .. }) = member(&mut json, "fields") {
            for of_field in fields.iter_mut().filter_map(|field| member(field, "type")) {
                self.flatten(of_field, name.namespace(), &mut used)?;
            }
        }
        if let Kind::Object(members) = &mut json.kind {
            members.retain(|(key, _)| key != "name" && key != "namespace");
        }
        json.sort();
        self.by_name.insert(name.full.clone(), Flat { json, used });
        Ok(name.full)
    }
}

fn member<'a>(json: &'a mut Json, key: &str) -> Option<&'a mut Json> {
    let Kind::Object(members) = &mut json.kind else { return None };
    members.iter_mut().rfind(|(name, _)| name == key).map(|(_, value)| value)
}
