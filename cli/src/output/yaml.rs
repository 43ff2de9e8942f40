//! Turns JSON into YAML. Serializing each result to YAML directly would compile that serializer once per type.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::error::Error;
use std::fmt;

/// Returns the same fields as `json` has, in the same order.
pub(super) fn from_json(json: &str) -> Result<String, Box<dyn Error>> {
    Ok(serde_saphyr::to_string(&serde_json::from_str::<Tree>(json)?)?)
}

/// A JSON value. Unlike [`Value`], it keeps the order of an object's fields.
enum Tree {
    Scalar(Value),
    List(Vec<Tree>),
    Fields(Vec<(String, Tree)>),
}

impl Serialize for Tree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Tree::Scalar(value) => value.serialize(serializer),
            Tree::List(items) => serializer.collect_seq(items),
            Tree::Fields(fields) => serializer.collect_map(fields.iter().map(|(name, value)| (name, value))),
        }
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

macro_rules! scalars {
    ($($visit:ident($type:ty)),*) => {
        $(fn $visit<E>(self, value: $type) -> Result<Tree, E> {
            Ok(Tree::Scalar(value.into()))
        })*
    };
}

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    scalars!(visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose()).collect::<Result<_, _>>().map(Tree::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Tree, A::Error> {
        std::iter::from_fn(|| fields.next_entry().transpose()).collect::<Result<_, _>>().map(Tree::Fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    #[serde(rename_all = "lowercase")]
    enum State {
        Stable,
        Moving { to: i32 },
    }

    #[derive(Serialize)]
    struct Shown {
        zone: &'static str,
        numbers: (u64, i64, f64, f64),
        absent: Option<bool>,
        on: bool,
        states: Vec<State>,
        inner: Vec<Shown>,
    }

    #[test]
    fn yaml_from_json_equals_yaml_from_the_value() {
        let shown = |zone, inner| {
            let states = vec![State::Stable, State::Moving { to: 2 }];
            Shown { zone, numbers: (u64::MAX, i64::MIN, 1.0, 0.25), absent: None, on: true, states, inner }
        };
        let texts = ["", "no", "017", "null", "a: b", "two\nlines\n", "ü\u{1}"];
        let all = shown("plain", texts.map(|text| shown(text, Vec::new())).into());
        let json = serde_json::to_string_pretty(&all).unwrap();
        assert_eq!(from_json(&json).unwrap(), serde_saphyr::to_string(&all).unwrap());
    }
}
