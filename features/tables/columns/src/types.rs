//! The types of Iceberg's format version 2, and their JSON. Everything but the key of a map is optional.

use std::fmt;

use flowstone_basics::text::printable;
use flowstone_schemas::typed::{DIGITS_MAX, Scalar, Shape};
use serde_json::{Value, json};

use crate::error::Error;

/// The shape of the keys of all maps.
pub(crate) static MAP_KEY: Shape = Shape::Scalar(Scalar::String);

const NAMES: [(&str, Scalar); 11] = [
    ("boolean", Scalar::Boolean),
    ("int", Scalar::Int),
    ("long", Scalar::Long),
    ("float", Scalar::Float),
    ("double", Scalar::Double),
    ("date", Scalar::Date),
    ("time", Scalar::Time),
    ("timestamptz", Scalar::Timestamp),
    ("timestamp", Scalar::LocalTimestamp),
    ("string", Scalar::String),
    ("binary", Scalar::Bytes),
];

/// A column, or a part of one. Files name it by its id, so its name can change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) id: i32,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The members of a struct, the element of a list, or the key and the value of a map.
    pub(crate) children: Vec<Field>,
    /// A comment that another engine has added.
    doc: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Never [`Scalar::Json`], which is stored as a string.
    Scalar(Scalar),
    Struct,
    List,
    Map,
}

impl Kind {
    /// Returns whether a column of this kind can hold every value of `other`, and read its files.
    pub(crate) fn holds(self, other: Self) -> bool {
        let (Self::Scalar(wide), Self::Scalar(narrow)) = (self, other) else { return self == other };
        match (wide, narrow) {
            (Scalar::Long, Scalar::Int) | (Scalar::Double, Scalar::Float) => true,
            (Scalar::Decimal { precision, scale }, Scalar::Decimal { precision: needed, scale: given }) => {
                scale == given && precision >= needed
            }
            _ => wide == narrow,
        }
    }
}

impl Field {
    pub(crate) fn new(id: i32, name: &str, kind: Kind, children: Vec<Self>) -> Self {
        Self { id, name: name.to_owned(), kind, children, doc: None }
    }

    /// Calls `each` with this field and all fields inside it.
    pub(crate) fn visit(&self, each: &mut dyn FnMut(&Self)) {
        each(self);
        self.children.iter().for_each(|child| child.visit(each));
    }

    pub(crate) fn parse_all(fields: &Value) -> Result<Vec<Self>, Error> {
        let fields = fields.as_array().filter(|list| !list.is_empty());
        let parse = |json: &Value| {
            let name = json["name"].as_str().ok_or_else(|| Error::Schema("a column has no name".into()))?;
            let field = Self::parse(name, &json["id"], &json["required"], &json["type"])?;
            Ok(Self { doc: json["doc"].as_str().map(str::to_owned), ..field })
        };
        fields.ok_or_else(|| Error::Schema("a struct has no fields".into()))?.iter().map(parse).collect()
    }

    fn parse(name: &str, id: &Value, required: &Value, of: &Value) -> Result<Self, Error> {
        let refused = |why: &str| Error::Schema(printable(&format!("the column `{name}` {why}")));
        let id = id.as_i64().and_then(|id| i32::try_from(id).ok()).ok_or_else(|| refused("has no id"))?;
        if required == true {
            return Err(refused("is required, but a record may lack it; make it optional"));
        }
        let part =
            |name: &str| Self::parse(name, &of[format!("{name}-id")], &of[format!("{name}-required")], &of[name]);
        let (kind, children) = match of["type"].as_str() {
            Some("struct") => (Kind::Struct, Self::parse_all(&of["fields"])?),
            Some("list") => (Kind::List, vec![part("element")?]),
            Some("map") => (Kind::Map, vec![part("key")?, part("value")?]),
            _ => match of.as_str().and_then(parse_scalar) {
                Some(scalar) => (Kind::Scalar(scalar), Vec::new()),
                None => return Err(refused(&format!("has the type {of}, which Flowstone cannot write; drop it"))),
            },
        };
        Ok(Self::new(id, name, kind, children))
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut json = json!({"id": self.id, "name": self.name, "required": false, "type": self.type_json()});
        if let Some(doc) = &self.doc {
            json["doc"] = doc.as_str().into();
        }
        json
    }

    fn type_json(&self) -> Value {
        match (self.kind, &self.children[..]) {
            (Kind::Scalar(_), _) => self.to_string().into(),
            (Kind::List, [element]) => {
                json!({
                    "type": "list",
                    "element-id": element.id, "element-required": false, "element": element.type_json(),
                })
            }
            (Kind::Map, [key, value]) => json!({
                "type": "map", "key-id": key.id, "key": key.type_json(),
                "value-id": value.id, "value-required": false, "value": value.type_json(),
            }),
            (_, fields) => json!({"type": "struct", "fields": fields.iter().map(Self::to_json).collect::<Value>()}),
        }
    }
}

/// Prints the field's type, such as `list<struct<sku: string>>`.
impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.kind, &self.children[..]) {
            (Kind::Scalar(Scalar::Decimal { precision, scale }), _) => write!(f, "decimal({precision}, {scale})"),
            (Kind::Scalar(scalar), _) => {
                f.write_str(NAMES.iter().find(|(_, named)| *named == scalar).map_or("string", |(name, _)| *name))
            }
            (Kind::List, [element]) => write!(f, "list<{element}>"),
            (Kind::Map, [key, value]) => write!(f, "map<{key}, {value}>"),
            (_, fields) => {
                let members: Vec<_> = fields.iter().map(|field| format!("{}: {field}", field.name)).collect();
                write!(f, "struct<{}>", members.join(", "))
            }
        }
    }
}

fn parse_scalar(text: &str) -> Option<Scalar> {
    let Some(numbers) = text.strip_prefix("decimal(") else {
        return NAMES.iter().find(|(name, _)| *name == text).map(|(_, scalar)| *scalar);
    };
    let (precision, scale) = numbers.strip_suffix(')')?.split_once(',')?;
    let precision = precision.trim().parse().ok()?;
    let scale = scale.trim().parse().ok()?;
    ((1..=DIGITS_MAX).contains(&precision) && scale <= precision).then_some(Scalar::Decimal { precision, scale })
}
