//! The types of a parsed schema. They refer to each other by index, so a type can contain itself.

use std::ops::Index;

use super::decimal::Decimal;
use super::fault::brief;
use super::times::Time;
use crate::json::Kind;

/// Index of a type in [`Types`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct TypeId(pub(super) usize);

#[derive(Debug, Default)]
pub(super) struct Types(pub(super) Vec<Type>);

impl Index<TypeId> for Types {
    type Output = Type;

    #[inline]
    fn index(&self, id: TypeId) -> &Type {
        &self.0[id.0]
    }
}

/// An Avro type, with its logical type if that is known and valid.
#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Int(Option<Time>),
    Long(Option<Time>),
    Float,
    Double,
    Bytes(Option<Decimal>),
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Box<Union>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(Box<Fixed>),
}

#[derive(Debug)]
pub(super) struct Union {
    /// None of them is a union.
    pub(super) branches: Vec<TypeId>,
    /// The [`Type::label`] of each branch.
    pub(super) labels: Names,
    /// Number of branches of each [`Shape`].
    pub(super) shapes: [usize; 6],
}

#[derive(Debug)]
pub(super) struct Record {
    pub(super) name: Name,
    pub(super) fields: Vec<Field>,
    pub(super) field_names: Names,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) id: TypeId,
    pub(super) aliases: Vec<String>,
    pub(super) default: FieldDefault,
}

#[derive(Debug)]
pub(super) enum FieldDefault {
    Missing,
    /// The default does not fit the type. It counts in comparisons, as in Java, but no record can use it.
    Invalid,
    Encoded(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Enum {
    pub(super) name: Name,
    pub(super) symbols: Names,
    /// Index of the symbol that replaces a writer's unknown symbols.
    pub(super) default: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Fixed {
    pub(super) name: Name,
    pub(super) size: usize,
    pub(super) meaning: Meaning,
}

/// The logical type of a [`Fixed`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Meaning {
    Bytes,
    Decimal(Decimal),
    Uuid,
    Duration,
}

/// The members of a duration in JSON, in the order of its bytes.
pub(super) const DURATION_PARTS: [&str; 3] = ["months", "days", "milliseconds"];

/// The name of a record, enum or fixed.
#[derive(Clone, Debug)]
pub(super) struct Name {
    pub(super) full: String,
    /// Offset in `full` of the name without its namespace.
    pub(super) short_at: usize,
    /// Full names, sorted.
    pub(super) aliases: Vec<String>,
}

/// The kind of JSON value that a type usually has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// Distinct names in their order, which can be searched.
#[derive(Debug, Default)]
pub(super) struct Names {
    list: Vec<String>,
    /// Indexes into `list`, sorted by name.
    sorted: Vec<usize>,
}

impl Type {
    pub(super) fn name(&self) -> Option<&Name> {
        match self {
            Self::Record(it) => Some(&it.name),
            Self::Enum(it) => Some(&it.name),
            Self::Fixed(it) => Some(&it.name),
            _ => None,
        }
    }

    pub(super) fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes(_) => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(_) => "record",
            Self::Enum(_) => "enum",
            Self::Fixed(_) => "fixed",
        }
    }

    /// Returns what names the type in a union: its full name, or else its keyword.
    pub(super) fn label(&self) -> &str {
        self.name().map_or(self.keyword(), |name| &name.full)
    }

    /// Returns the type as messages name it.
    pub(super) fn describe(&self) -> String {
        match self.name() {
            Some(name) => format!("the {} `{}`", self.keyword(), brief(&name.full)),
            None => format!("`{}`", self.keyword()),
        }
    }

    pub(super) fn shape(&self) -> Shape {
        match self {
            Self::Null => Shape::Null,
            Self::Boolean => Shape::Boolean,
            Self::Int(None) | Self::Long(None) | Self::Float | Self::Double | Self::Bytes(Some(_)) => Shape::Number,
            Self::Int(Some(_)) | Self::Long(Some(_)) | Self::Bytes(None) | Self::String | Self::Enum(_) => {
                Shape::String
            }
            Self::Array(_) => Shape::Array,
            Self::Map(_) | Self::Record(_) | Self::Union(_) => Shape::Object,
            Self::Fixed(fixed) => match fixed.meaning {
                Meaning::Bytes | Meaning::Uuid => Shape::String,
                Meaning::Decimal(_) => Shape::Number,
                Meaning::Duration => Shape::Object,
            },
        }
    }

    /// Returns whether this type can read `writer`, apart from what the two contain. Neither is a union.
    pub(super) fn matches(&self, writer: &Self) -> bool {
        match (self, writer) {
            (Self::Long(_), Self::Int(_))
            | (Self::Float, Self::Int(_) | Self::Long(_))
            | (Self::Double, Self::Int(_) | Self::Long(_) | Self::Float)
            | (Self::String, Self::Bytes(_))
            | (Self::Bytes(_), Self::String) => true,
            _ if std::mem::discriminant(self) != std::mem::discriminant(writer) => false,
            _ => self.name().zip(writer.name()).is_none_or(|(name, written)| {
                name.short() == written.short() || name.aliases.binary_search(&written.full).is_ok()
            }),
        }
    }

    /// Returns whether this type, which [matches](Self::matches) `writer`, gives its bytes the same meaning. A time and a
    /// plain number count as the same, since a reader gets the number that was written.
    pub(super) fn means_the_same(&self, writer: &Self) -> bool {
        self.scale() == writer.scale() && self.time().zip(writer.time()).is_none_or(|(time, written)| time == written)
    }

    /// Returns the logical type as messages name it, or else the type.
    pub(super) fn describe_meaning(&self) -> String {
        match (self.scale(), self.time()) {
            (Some(scale), _) => format!("a decimal with the scale {scale}"),
            (_, Some(time)) => format!("`{}`", time.name()),
            _ => self.describe(),
        }
    }

    fn scale(&self) -> Option<usize> {
        match self {
            Self::Bytes(decimal) => decimal.map(|it| it.scale),
            Self::Fixed(fixed) => match fixed.meaning {
                Meaning::Decimal(decimal) => Some(decimal.scale),
                _ => None,
            },
            _ => None,
        }
    }

    fn time(&self) -> Option<Time> {
        match self {
            Self::Int(time) | Self::Long(time) => *time,
            _ => None,
        }
    }
}

impl Union {
    /// Returns the index of the branch that the JSON `{"label": value}` stands for. Null is never wrapped.
    pub(super) fn wrapped(&self, label: &str) -> Option<usize> {
        self.labels.position(label).filter(|_| label != "null")
    }
}

impl Record {
    /// Returns the indexes of the fields of `writer` that the field `index` reads, by its name and by its aliases.
    pub(super) fn sources(&self, index: usize, writer: &Self) -> impl Iterator<Item = usize> {
        let name = &self.field_names[index];
        let aliases = self.fields[index].aliases.iter().map(String::as_str).filter(move |alias| *alias != name);
        std::iter::once(name).chain(aliases).filter_map(|name| writer.field_names.position(name))
    }
}

impl Name {
    /// Returns the name that `text` stands for inside `namespace`.
    pub(super) fn new(text: &str, namespace: &str) -> Self {
        let (namespace, short) = text.rsplit_once('.').unwrap_or((namespace, text));
        let full = if namespace.is_empty() { short.to_owned() } else { format!("{namespace}.{short}") };
        Self { short_at: full.len() - short.len(), full, aliases: Vec::new() }
    }

    pub(super) fn short(&self) -> &str {
        &self.full[self.short_at..]
    }

    pub(super) fn namespace(&self) -> &str {
        &self.full[..self.short_at.saturating_sub(1)]
    }
}

impl Shape {
    pub(super) fn of(kind: &Kind) -> Self {
        match kind {
            Kind::Null => Self::Null,
            Kind::Bool(_) => Self::Boolean,
            Kind::Number(_) => Self::Number,
            Kind::String(_) => Self::String,
            Kind::Array(_) => Self::Array,
            Kind::Object(_) => Self::Object,
        }
    }
}

impl Names {
    /// Fails with the index of a name that repeats an earlier one.
    pub(super) fn new(list: Vec<String>) -> Result<Self, usize> {
        let mut sorted: Vec<usize> = (0..list.len()).collect();
        sorted.sort_by_key(|index| &list[*index]);
        match sorted.windows(2).find(|pair| list[pair[0]] == list[pair[1]]) {
            Some(pair) => Err(pair[1]),
            None => Ok(Self { list, sorted }),
        }
    }

    pub(super) fn list(&self) -> &[String] {
        &self.list
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.sorted.binary_search_by(|index| self.list[*index].as_str().cmp(name)).ok().map(|at| self.sorted[at])
    }
}

impl Index<usize> for Names {
    type Output = str;

    fn index(&self, index: usize) -> &str {
        &self.list[index]
    }
}
