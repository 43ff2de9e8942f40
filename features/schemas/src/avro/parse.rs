//! Parses a schema into its types and its canonical form, in one pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use flowstone_basics::text::unmarked;

use super::Avro;
use super::decimal::Decimal;
use super::defaults::{self, Defaults};
use super::fault::brief;
use super::print::{self, ENUM_KEYS, FIELD_KEYS, Object, TYPE_KEYS};
use super::times::Time;
use super::types::{Enum, Field, FieldDefault, Fixed, Meaning, Name, Names, Record, Type, TypeId, Types, Union};
use crate::dialect::{Referenced, Strictness};
use crate::error::SchemaError;
use crate::json::{Json, Kind};
use crate::limits::{LEVELS_MAX, SCHEMA_BYTES_MAX};
use crate::typed::Declared;

/// Maximum nesting of a schema's JSON. Each nested record takes up to four levels (its object, `fields`, the field and
/// a union), and one more in a default value.
pub(super) const JSON_LEVELS_MAX: usize = 5 * LEVELS_MAX + 1;
/// Maximum size of all full names together. They can be far larger than the text, since each repeats its namespace.
const NAME_BYTES_MAX: usize = 32 << 20;

/// A type, and its canonical form.
type Parsed = Result<(TypeId, Json), SchemaError>;

pub(crate) fn parse(text: &str, referenced: &[Referenced], strictness: Strictness) -> Result<Avro, SchemaError> {
    let mut parser = Parser {
        text: String::new(),
        first: TypeId(0),
        // A referenced schema is not checked again: an import may have accepted it with mistakes.
        strictness: Strictness::Lenient,
        types: Types::default(),
        named: BTreeMap::new(),
        declared: BTreeMap::new(),
        defaults: Defaults::new(),
        name_bytes: 0,
    };
    for reference in referenced {
        parser.document(&reference.text).map_err(|error| error.in_reference(&reference.name))?;
    }
    parser.strictness = strictness;
    let (root, printed) = parser.document(text)?;
    let canonical = printed.to_string();
    let normalized = Some(print::normalized(printed)).filter(|normalized| *normalized != canonical);
    if strictness == Strictness::Strict && canonical.len() > SCHEMA_BYTES_MAX {
        let what = format!("the schema is printed in {} bytes, above the limit of {SCHEMA_BYTES_MAX}", canonical.len());
        return Err(SchemaError::too_large(what + "; move parts of it into references"));
    }
    let invalid = defaults::encode_all(&mut parser.types, &parser.defaults, parser.first);
    if let (Some((json, what)), Strictness::Strict) = (invalid, strictness) {
        return Err(parser.error(json, what));
    }
    Ok(Avro { types: parser.types, root, declared: parser.declared, canonical, normalized })
}

struct Parser {
    /// The text that is being parsed, without its comments.
    text: String,
    /// Id of the first type that `text` defines. Lower ids belong to referenced schemas.
    first: TypeId,
    strictness: Strictness,
    types: Types,
    /// The types by full name.
    named: BTreeMap<String, TypeId>,
    declared: BTreeMap<TypeId, Declared>,
    /// The default values of fields. They are encoded after parsing, because a default's type may still be incomplete.
    defaults: Defaults,
    name_bytes: usize,
}

impl Parser {
    fn document(&mut self, text: &str) -> Parsed {
        self.text = without_comments(unmarked(text));
        self.first = TypeId(self.types.0.len());
        let mut json = Json::parse(&self.text, JSON_LEVELS_MAX)?;
        print::simplify(&mut json);
        self.any(&json, "", 0)
    }

    /// Parses any type. `level` is the number of records, arrays and maps around it.
    fn any(&mut self, json: &Json, namespace: &str, level: usize) -> Parsed {
        let keyword = match &json.kind {
            Kind::Array(branches) => return self.union(branches, namespace, level),
            Kind::String(name) => name,
            Kind::Object(_) => self.string(json, "type")?,
            _ => return Err(self.error(json, "expected a type: a name, an object, or an array for a union")),
        };
        if let Some(primitive) = primitive(keyword, json) {
            let object = Object::of_type(keyword).with_others(json, TYPE_KEYS);
            let id = self.add(primitive);
            self.note_declared(id, json);
            return Ok((id, object.or_keyword()));
        }
        match keyword {
            _ if json.as_str().is_some() => self.reference(keyword, json, namespace),
            "record" | "error" | "array" | "map" if level == LEVELS_MAX => {
                Err(self.error(json, format!("types are nested more than {LEVELS_MAX} levels deep")))
            }
            "record" | "error" | "enum" | "fixed" => self.definition(keyword, json, namespace, level),
            "array" | "map" => {
                let key = if keyword == "array" { "items" } else { "values" };
                let (inner, printed) = self.any(self.member(json, key)?, namespace, level + 1)?;
                let id = self.add(if keyword == "array" { Type::Array(inner) } else { Type::Map(inner) });
                Ok((id, Object::of_type(keyword).with(key, printed).with_others(json, TYPE_KEYS).finish()))
            }
            _ => self.reference(keyword, json.get("type").unwrap_or(json), namespace),
        }
    }

    fn reference(&mut self, text: &str, json: &Json, namespace: &str) -> Parsed {
        let qualified = self.qualify(text, json, namespace)?;
        let Some(&id) = self.named.get(&qualified.full).or_else(|| self.named.get(text)) else {
            let remedy = match text {
                "record" | "enum" | "fixed" | "array" | "map" => format!("write {{\"type\": \"{text}\", ...}} here"),
                _ => "define it before its first use, or add a reference to the schema that defines it".to_owned(),
            };
            return Err(self.error(json, format!("the type `{}` is unknown; {remedy}", brief(text))));
        };
        let name = self.types[id].name().expect("`named` has named types");
        let is_hidden =
            name.namespace().is_empty() && self.named.contains_key(&Name::new(name.short(), namespace).full);
        Ok((id, print::name(name, namespace, is_hidden)))
    }

    fn union(&mut self, list: &[Json], namespace: &str, level: usize) -> Parsed {
        let (mut branches, mut labels, mut printed, mut shapes) = (Vec::new(), Vec::new(), Vec::new(), [0; 6]);
        for json in list {
            if matches!(json.kind, Kind::Array(_)) {
                return Err(self.error(json, "a union cannot contain a union; list all branches in one"));
            }
            let (id, branch) = self.any(json, namespace, level)?;
            shapes[self.types[id].shape() as usize] += 1;
            labels.push(self.types[id].label().to_owned());
            branches.push(id);
            printed.push(branch);
        }
        let labels = Names::new(labels).map_err(|index| {
            self.error(&list[index], format!("the union has {} twice", self.types[branches[index]].describe()))
        })?;
        Ok((self.add(Type::Union(Box::new(Union { branches, labels, shapes }))), Kind::Array(printed).into()))
    }

    /// Parses a record, enum or fixed.
    fn definition(&mut self, keyword: &str, json: &Json, enclosing: &str, level: usize) -> Parsed {
        let (name, aliases) = self.name(json, enclosing)?;
        let id = TypeId(self.types.0.len());
        let earlier = self.named.insert(name.full.clone(), id);
        if earlier.is_some_and(|earlier| earlier >= self.first) {
            let what = format!("`{}` is defined twice; write only its name the second time", brief(&name.full));
            return Err(self.error(json, what));
        }
        let object = Object::of_type(keyword).with_name(&name, enclosing).with_text(json, "doc");
        let object = match keyword {
            "enum" => self.enumeration(json, name, object)?.with_others(json, ENUM_KEYS),
            "fixed" => self.fixed(json, name, object)?.with_others(json, TYPE_KEYS),
            _ => object.with("fields", self.record(json, name, level)?).with_others(json, TYPE_KEYS),
        };
        if earlier.is_some_and(|earlier| !self.is_same_definition(earlier, id)) {
            let what = format!("a reference defines {} differently; keep one definition", self.types[id].describe());
            return Err(self.error(json, what));
        }
        self.note_declared(id, json);
        Ok((id, object.with_list("aliases", aliases).finish()))
    }

    /// Returns the name of a definition, and its printed aliases.
    fn name(&mut self, json: &Json, enclosing: &str) -> Result<(Name, Vec<Json>), SchemaError> {
        let (text, at) = (self.string(json, "name")?, self.member(json, "name")?);
        let namespace = json.get("namespace").filter(|it| it.as_str().is_some() && !text.contains('.'));
        let mut name = self.qualify(text, at, namespace.and_then(Json::as_str).unwrap_or(enclosing))?;
        self.check_name(name.short(), at)?;
        if !name.namespace().is_empty() {
            name.namespace().split('.').try_for_each(|part| self.check_name(part, namespace.unwrap_or(at)))?;
        }
        if primitive(&name.full, at).is_some() {
            return Err(self.error(at, format!("`{}` is a primitive type; choose another name", name.full)));
        }
        let (mut aliases, mut printed) = (BTreeSet::new(), Vec::new());
        for text in self.aliases(json)? {
            let alias = self.qualify(&text, json, name.namespace())?;
            let json = print::name(&alias, name.namespace(), true);
            if aliases.insert(alias.full) {
                printed.push(json);
            }
        }
        name.aliases = aliases.into_iter().collect();
        Ok((name, printed))
    }

    /// Adds a record, and returns its printed fields.
    fn record(&mut self, json: &Json, name: Name, level: usize) -> Result<Json, SchemaError> {
        let (list, namespace) = (self.list(json, "fields")?, name.namespace().to_owned());
        let record =
            self.add(Type::Record(Box::new(Record { name, fields: Vec::new(), field_names: Names::default() })));
        let (mut fields, mut names, mut printed) = (Vec::new(), Vec::new(), Vec::new());
        for json in list {
            let name = self.string(json, "name")?;
            self.check_name(name, self.member(json, "name")?)?;
            let (id, of) = self.any(self.member(json, "type")?, &namespace, level + 1)?;
            let mut object =
                Object::default().with("name", print::string(name)).with("type", of).with_text(json, "doc");
            if let Some(default) = json.get("default") {
                let default = print::default(default, &self.types[id]);
                self.defaults.insert((record, fields.len()), default.clone());
                object = object.with("default", default);
            }
            if let Some(order) = self.order(json)? {
                object = object.with("order", print::string(order));
            }
            let aliases = self.aliases(json)?;
            object = object.with_list("aliases", aliases.iter().map(|alias| print::string(alias)).collect());
            printed.push(object.with_others(json, FIELD_KEYS).finish());
            fields.push(Field { id, aliases, default: FieldDefault::Missing });
            names.push(name.to_owned());
        }
        let names =
            Names::new(names).map_err(|index| self.error(&list[index], "an earlier field has the same name"))?;
        if let Type::Record(record) = &mut self.types.0[record.0] {
            (record.fields, record.field_names) = (fields, names);
        }
        Ok(Kind::Array(printed).into())
    }

    /// Returns the sort order of a field, unless it is the default.
    fn order(&self, field: &Json) -> Result<Option<&'static str>, SchemaError> {
        let Some(json) = field.get("order") else { return Ok(None) };
        match json.as_str().map(str::to_ascii_lowercase).as_deref() {
            Some("ascending") => Ok(None),
            Some("descending") => Ok(Some("descending")),
            Some("ignore") => Ok(Some("ignore")),
            _ => Err(self.error(json, "`order` must be \"ascending\", \"descending\" or \"ignore\"")),
        }
    }

    fn enumeration(&mut self, json: &Json, name: Name, object: Object) -> Result<Object, SchemaError> {
        let list = self.list(json, "symbols")?;
        let mut symbols = Vec::new();
        for json in list {
            let symbol = json.as_str().ok_or_else(|| self.error(json, "a symbol must be a string"))?;
            self.check_name(symbol, json)?;
            symbols.push(symbol.to_owned());
        }
        let symbols =
            Names::new(symbols).map_err(|index| self.error(&list[index], "the enum has this symbol twice"))?;
        let written = json.get("default").filter(|it| it.as_str().is_some());
        let default = written.and_then(Json::as_str).and_then(|symbol| symbols.position(symbol));
        if let (Some(written), None, Strictness::Strict) = (written, default, self.strictness) {
            return Err(self.error(written, "the default of an enum must be one of its symbols"));
        }
        self.add(Type::Enum(Box::new(Enum { name, symbols, default })));
        Ok(object.with("symbols", Kind::Array(list.to_vec()).into()).with_text(json, "default"))
    }

    fn fixed(&mut self, json: &Json, name: Name, object: Object) -> Result<Object, SchemaError> {
        let written = self.member(json, "size")?;
        let size = natural(written).ok_or_else(|| self.error(written, "`size` must be a number of bytes"))?;
        let meaning = match (logical_type(json), size) {
            ("uuid", 16) => Meaning::Uuid,
            ("duration", 12) => Meaning::Duration,
            _ => decimal(json, Some(size)).map_or(Meaning::Bytes, Meaning::Decimal),
        };
        self.add(Type::Fixed(Box::new(Fixed { name, size, meaning })));
        Ok(object.with("size", written.clone()))
    }

    /// Returns whether two definitions of one name encode their values in the same way.
    fn is_same_definition(&self, a: TypeId, b: TypeId) -> bool {
        match (&self.types[a], &self.types[b]) {
            (Type::Enum(a), Type::Enum(b)) => a.symbols.list() == b.symbols.list(),
            (Type::Fixed(a), Type::Fixed(b)) => a.size == b.size,
            (Type::Record(a), Type::Record(b)) => {
                a.field_names.list() == b.field_names.list()
                    && a.fields.iter().zip(&b.fields).all(|(a, b)| self.is_same_type(a.id, b.id))
            }
            _ => false,
        }
    }

    /// Compares two types. For named types the name suffices, because their definitions have been compared already.
    fn is_same_type(&self, a: TypeId, b: TypeId) -> bool {
        match (&self.types[a], &self.types[b]) {
            (Type::Array(a), Type::Array(b)) | (Type::Map(a), Type::Map(b)) => self.is_same_type(*a, *b),
            (Type::Union(a), Type::Union(b)) => {
                a.branches.len() == b.branches.len()
                    && a.branches.iter().zip(&b.branches).all(|(a, b)| self.is_same_type(*a, *b))
            }
            (a, b) => a.keyword() == b.keyword() && a.label() == b.label(),
        }
    }

    fn note_declared(&mut self, id: TypeId, json: &Json) {
        let name = json.get("connect.name").and_then(Json::as_str);
        let declared = name.and_then(|name| Declared::named(name, json.get("connect.parameters")));
        self.declared.extend(declared.map(|declared| (id, declared)));
    }

    fn add(&mut self, new: Type) -> TypeId {
        self.types.0.push(new);
        TypeId(self.types.0.len() - 1)
    }

    fn qualify(&mut self, text: &str, json: &Json, namespace: &str) -> Result<Name, SchemaError> {
        self.name_bytes += namespace.len() + text.len();
        if self.name_bytes > NAME_BYTES_MAX {
            let what = format!("the full names have more than {NAME_BYTES_MAX} bytes together; shorten the namespaces");
            return Err(self.error(json, what));
        }
        Ok(Name::new(text, namespace))
    }

    fn check_name(&self, name: &str, json: &Json) -> Result<(), SchemaError> {
        let is_valid = name.starts_with(|it: char| !it.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if is_valid || self.strictness == Strictness::Lenient {
            return Ok(());
        }
        let remedy = "use A-Z, a-z, 0-9 and `_`, and do not begin with a digit";
        Err(self.error(json, format!("`{}` is not a valid name; {remedy}", brief(name))))
    }

    /// Returns the aliases of a type or field, each once. They need not be valid names.
    fn aliases(&self, json: &Json) -> Result<Vec<String>, SchemaError> {
        let list = if json.get("aliases").is_some() { self.list(json, "aliases")? } else { &[] };
        let (mut seen, mut aliases) = (BTreeSet::new(), Vec::new());
        for json in list {
            let alias = json.as_str().ok_or_else(|| self.error(json, "an alias must be a string"))?;
            if seen.insert(alias.to_owned()) {
                aliases.push(alias.to_owned());
            }
        }
        Ok(aliases)
    }

    fn member<'a>(&self, json: &'a Json, key: &str) -> Result<&'a Json, SchemaError> {
        json.get(key).ok_or_else(|| self.error(json, format!("expected an object with `{key}`")))
    }

    fn string<'a>(&self, json: &'a Json, key: &str) -> Result<&'a str, SchemaError> {
        let member = self.member(json, key)?;
        member.as_str().ok_or_else(|| self.error(member, format!("`{key}` must be a string here")))
    }

    fn list<'a>(&self, json: &'a Json, key: &str) -> Result<&'a [Json], SchemaError> {
        match self.member(json, key)? {
            Json { kind: Kind::Array(items), .. } => Ok(items),
            other => Err(self.error(other, format!("`{key}` must be an array"))),
        }
    }

    fn error(&self, json: &Json, what: impl Display) -> SchemaError {
        SchemaError::at(&self.text, json.at, what.to_string())
    }
}

fn primitive(keyword: &str, json: &Json) -> Option<Type> {
    Some(match keyword {
        "null" => Type::Null,
        "boolean" => Type::Boolean,
        "int" => Type::Int(Time::named(keyword, logical_type(json))),
        "long" => Type::Long(Time::named(keyword, logical_type(json))),
        "float" => Type::Float,
        "double" => Type::Double,
        "bytes" => Type::Bytes(decimal(json, None)),
        "string" => Type::String,
        _ => return None,
    })
}

fn logical_type(json: &Json) -> &str {
    json.get("logicalType").and_then(Json::as_str).unwrap_or_default()
}

fn decimal(json: &Json, size: Option<usize>) -> Option<Decimal> {
    let (precision, scale) = (natural(json.get("precision")?)?, json.get("scale").map_or(Some(0), natural)?);
    Decimal::new(precision, scale, size).filter(|_| logical_type(json) == "decimal")
}

/// Returns an int that is not negative.
fn natural(json: &Json) -> Option<usize> {
    let Kind::Number(digits) = &json.kind else { return None };
    digits.parse::<i32>().ok()?.try_into().ok()
}

/// Replaces `//` and `/* */` comments with spaces, and keeps lines and columns. Java accepts them, so files have them.
pub(super) fn without_comments(text: &str) -> String {
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(start) = rest.find(['"', '/']) {
        clean.push_str(&rest[..start]);
        rest = &rest[start..];
        let end = match rest.as_bytes() {
            [b'"', inner @ ..] => {
                let mut is_escaped = false;
                let closes = |byte: &u8| {
                    let closes = *byte == b'"' && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    closes
                };
                inner.iter().position(closes).map(|at| at + 2)
            }
            [_, b'/', ..] => Some(rest.find(['\n', '\r']).unwrap_or(rest.len())),
            [_, b'*', ..] => rest[2..].find("*/").map(|at| at + 4),
            _ => None,
        };
        // An unterminated string or comment is left for the JSON parser to report.
        let Some(end) = end else { break };
        if rest.starts_with('"') {
            clean.push_str(&rest[..end]);
        } else {
            clean.extend(rest[..end].chars().map(|it| if it == '\n' { it } else { ' ' }));
        }
        rest = &rest[end..];
    }
    clean + rest
}
