//! Finds the names by which Avro and JSON schemas refer to each other. It does not validate a schema, and so works
//! before the references are known.

use std::collections::{BTreeMap, BTreeSet};

use crate::avro::flat::Definitions;
use crate::dialect::Referenced;
use crate::error::SchemaError;
use crate::json::{Json, Kind};
use crate::json_schema::url;
use crate::limits::LEVELS_MAX;

/// Maximum size of a resolved `$id`, in bytes. The parser refuses a longer one.
const URL_BYTES_MAX: usize = 2_048;

/// The names that one text defines and uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Names {
    /// The full name of the outermost Avro type, if that is a named type.
    pub root: Option<String>,
    /// The names by which other schemas can refer to this one.
    pub defined: BTreeSet<String>,
    /// The name of each reference that the text needs, with the defined names that would satisfy it, the best first.
    pub used: BTreeMap<String, Vec<String>>,
}

impl Names {
    /// Returns the full names of the types in an Avro schema.
    ///
    /// # Errors
    /// If the text is not JSON.
    pub fn of_avro(text: &str) -> Result<Self, SchemaError> {
        let mut types = Definitions::default();
        let root = types.add(text)?;
        let defined: BTreeSet<String> = types.by_name.keys().cloned().collect();
        let used = types.by_name.values().chain([&root]).flat_map(|it| it.used.difference(&defined));
        // Inside a namespace, a short name may also mean a type that has no namespace.
        let short = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
        let used = used.map(|name| (name.clone(), vec![name.clone(), short(name)])).collect();
        Ok(Self { root: root.json.as_str().and_then(|name| defined.get(name)).cloned(), defined, used })
    }

    /// Returns the URLs in a JSON Schema whose file has the relative `path`.
    ///
    /// # Errors
    /// If the text is not JSON.
    pub fn of_json(text: &str, path: &str) -> Result<Self, SchemaError> {
        let json = Json::parse(text, LEVELS_MAX)?;
        let of_draft_4 = json.get("id").and_then(Json::as_str).unwrap_or_default();
        let base = url::resolve(path, url::split(of_draft_4).0);
        let mut names = Self { defined: [path.to_owned(), base.clone()].into(), ..Self::default() };
        names.add_urls(&json, &base, path);
        names.used.retain(|_, meanings| !names.defined.contains(&meanings[0]));
        Ok(names)
    }

    fn add_urls(&mut self, json: &Json, base: &str, path: &str) {
        let url_in = |keyword| json.get(keyword)?.as_str().map(|it| url::split(it).0).filter(|it| !it.is_empty());
        let own = url_in("$id").map(|id| url::resolve(base, id));
        let base = own.as_deref().unwrap_or(base);
        if base.len() > URL_BYTES_MAX {
            return;
        }
        self.defined.extend(own.clone());
        for written in ["$ref", "$dynamicRef"].into_iter().filter_map(url_in) {
            let file = url::resolve(path, &url::decode(written).unwrap_or_default());
            self.used.insert(written.to_owned(), vec![url::resolve(base, written), file, written.to_owned()]);
        }
        match &json.kind {
            Kind::Array(items) => items.iter().for_each(|item| self.add_urls(item, base, path)),
            Kind::Object(members) => members.iter().for_each(|(_, value)| self.add_urls(value, base, path)),
            _ => {}
        }
    }
}

/// The types that an Avro schema uses. Two values are equal if the schemas differ only in which types are written out
/// and which come from references, or in the order of attributes.
#[derive(Debug, PartialEq)]
pub struct AvroTypes {
    root: Json,
    named: BTreeMap<String, Json>,
}

impl AvroTypes {
    /// Collects the types of a schema. All texts must be in the canonical or the normalized form.
    ///
    /// # Errors
    /// If a text is not JSON.
    pub fn of(text: &str, referenced: &[Referenced]) -> Result<Self, SchemaError> {
        let mut types = Definitions::default();
        for reference in referenced {
            types.add(&reference.text)?;
        }
        let root = types.add(text)?;
        let (mut waiting, mut named) = (Vec::from_iter(root.used), BTreeMap::new());
        while let Some(name) = waiting.pop() {
            let Some(definition) = types.by_name.remove(&name) else { continue };
            waiting.extend(definition.used);
            named.insert(name, definition.json);
        }
        Ok(Self { root: root.json, named })
    }
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    use super::*;

    const CITY: &str = r#"{"type":"enum","name":"City","namespace":"geo","symbols":["A"]}"#;

    fn order(city: &str) -> String {
        let fields = format!(
            r#"[{{"name":"a","type":["Order",{city}]}},{{"name":"b","type":{{"type":"map","values":"geo.City"}}}}]"#
        );
        format!(r#"{{"type":"record","name":"Order","namespace":"shop","fields":{fields}}}"#)
    }

    #[test]
    fn referenced_and_written_out_types_are_equal() {
        let text = format!(r#"[{CITY},{{"type":"fixed","name":"Unused","size":1}}]"#);
        let named = AvroTypes::of(&order(r#""geo.City""#), &[Referenced { name: "any".into(), text }]).unwrap();
        assert_eq!(named, AvroTypes::of(&order(CITY), &[]).unwrap());
        assert_ne!(named, AvroTypes::of(&order(&CITY.replace('A', "B")), &[]).unwrap());
    }

    #[test]
    fn only_names_from_other_files_count_as_used() {
        let avro = Names::of_avro(&order(r#""int""#)).unwrap();
        assert_eq!(
            (avro.root.as_deref(), Vec::from_iter(avro.used.into_keys())),
            (Some("shop.Order"), vec!["geo.City".to_owned()])
        );
        let text = r##"{"$id":"x://h/v/a","allOf":[{"$ref":"#/b"},{"$ref":"a#/b"},{"$ref":"../c.json#/d"}]}"##;
        let json = Names::of_json(text, "shop/a.json").unwrap();
        assert_eq!(Vec::from_iter(json.used.into_values()), [["x://h/c.json", "c.json", "../c.json"]]);

        let mut random = Random::from_seed(1);
        for _ in 0..500 {
            let [avro, json] = [&order(CITY), text]
                .map(|it| it.chars().filter(|c| "\"{}[]:,".contains(*c) || random.below(9) > 0).collect::<String>());
            for names in [Names::of_avro(&avro), Names::of_json(&json, "a")].map(Result::unwrap) {
                assert!(names.used.values().all(|meanings| !names.defined.contains(&meanings[0])));
            }
        }
    }
}
