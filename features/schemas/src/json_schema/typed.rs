//! Schemas as [shapes](Shape), and records as [tokens](Token). Only types count here; other keywords are not checked.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::check::Checker;
use super::graph::{self, ANY, ARRAY, BOOLEAN, FRACTION, Graph, INTEGER, Id, NULL, NUMBER, OBJECT, ROOT, STRING, Test};
use super::number::Number;
use super::record::{At, Record};
use super::stop::steps_max;
use crate::error::RecordError;
use crate::typed::{Declared, Member, Nesting, Scalar, Shape, Token, Tokens};

/// Most members of a struct that are searched one by one.
const LISTED_MAX: usize = 32;

/// Returns the alternatives of the whole schema that have a title, if there are several.
pub(super) fn record_types(graph: &Graph) -> Vec<Id> {
    let whole = graph::included(graph, &[ROOT], &mut 0);
    let rules = whole.iter().flat_map(|id| graph[*id].rules.iter());
    let alternatives = rules.filter(|rule| matches!(rule.test, Test::Alternatives { .. }));
    let ids = alternatives.flat_map(|rule| rule.schemas.iter().copied());
    let titled: Vec<Id> = ids.filter(|id| graph[*id].title.is_some() && graph[*id].types != NULL).collect();
    if titled.len() > 1 { titled } else { Vec::new() }
}

/// Returns the first of `types` that accepts the record.
pub(super) fn type_of(graph: &Graph, types: &[Id], body: &[u8]) -> Option<Id> {
    if types.is_empty() {
        return None;
    }
    let record = Record::from_bytes(body).ok()?;
    let mut checker = Checker::new(graph, &record, steps_max(record.size()));
    types.iter().copied().find(|id| matches!(checker.accepts(*id, 0), Ok(true)))
}

/// Returns the shape of the values that all of `ids` accept.
pub(super) fn shape(graph: &Graph, ids: &[Id], nesting: &mut Nesting<Vec<Id>>) -> Shape {
    let ids = applying(graph, ids);
    let types = ids.iter().fold(ANY, |types, id| types & graph[*id].types) & !NULL;
    let nested = match types {
        BOOLEAN => return Shape::Scalar(Scalar::Boolean),
        INTEGER => return Shape::Scalar(Scalar::Long),
        NUMBER | FRACTION => return Shape::Scalar(Scalar::Double),
        STRING => return Shape::Scalar(Scalar::String),
        ARRAY => list(graph, &ids, nesting),
        // Many schemas of objects list their properties, and leave out `type`.
        _ if types == OBJECT || types == ANY & !NULL => object(graph, &ids, nesting),
        _ => None,
    };
    nested.unwrap_or(Shape::Scalar(Scalar::Json))
}

/// Returns the nodes that a value other than null must pass. Generators write an optional value as "null or this".
fn applying(graph: &Graph, ids: &[Id]) -> Vec<Id> {
    let mut found = graph::included(graph, ids, &mut 0);
    for id in found.clone() {
        for rule in graph[id].rules.iter().filter(|rule| matches!(rule.test, Test::Alternatives { .. })) {
            let mut others = rule.schemas.iter().filter(|id| graph[**id].types & !NULL != 0);
            if let (Some(only), None) = (others.next(), others.next()) {
                found.push(*only);
            }
        }
    }
    graph::included(graph, &found, &mut 0)
}

fn list(graph: &Graph, ids: &[Id], nesting: &mut Nesting<Vec<Id>>) -> Option<Shape> {
    let (id, items) = ids.iter().find_map(|id| {
        graph[*id].rules.iter().find(|rule| rule.test == Test::Items { prefix: 0 }).map(|rule| (*id, &rule.schemas))
    })?;
    Some(nesting.enter(vec![id], 1, |nesting| Shape::List(shape(graph, items, nesting).into())))
}

fn object(graph: &Graph, ids: &[Id], nesting: &mut Nesting<Vec<Id>>) -> Option<Shape> {
    let declaring: Vec<Id> = ids.iter().copied().filter(|id| graph[*id].properties().is_some()).collect();
    let (properties, schemas) = graph[*declaring.first()?].properties()?;
    let mut named: BTreeMap<&str, Vec<Id>> = BTreeMap::new();
    for (properties, schemas) in ids.iter().filter_map(|id| graph[*id].properties()) {
        for (name, id) in properties.names.sorted.iter().zip(schemas) {
            named.entry(name).or_default().push(*id);
        }
    }
    if let (true, ([], Some(values))) = (named.is_empty(), properties.unnamed(schemas))
        && graph[values].types != ANY
    {
        return Some(nesting.enter(declaring, 1, |nesting| Shape::Map(shape(graph, &[values], nesting).into())));
    }
    let mut named: Vec<_> = named.into_iter().collect();
    named.sort_by_key(|(_, ids)| graph[ids[0]].at);
    Some(nesting.enter(declaring, named.len(), |nesting| {
        Shape::Struct(named.iter().map(|(name, own)| member(graph, name, own, ids, nesting)).collect())
    }))
}

/// `ids` are the schemas of the property, and `around` those of its object.
fn member(graph: &Graph, name: &str, ids: &[Id], around: &[Id], nesting: &mut Nesting<Vec<Id>>) -> Member {
    let mut rules = around.iter().flat_map(|id| graph[*id].rules.iter());
    let is_required =
        rules.any(|rule| matches!(&rule.test, Test::Required { names, when: None } if names.find(name).is_some()));
    let is_always_there = is_required || ids.iter().any(|id| graph[*id].is_of_connect);
    let may_be_null = ids.iter().all(|id| graph[*id].types & NULL != 0);
    let default = ids.iter().find_map(|id| graph[*id].default.as_deref());

    let shape = shape(graph, ids, nesting);
    Member {
        declared: declared(graph, ids, &shape),
        default: default.or((may_be_null || !is_always_there).then_some("null")).map(str::to_owned),
        is_always_written: is_always_there && may_be_null,
        ..Member::new(name, shape)
    }
}

fn declared(graph: &Graph, ids: &[Id], shape: &Shape) -> Option<Declared> {
    let ids = applying(graph, ids);
    match shape {
        Shape::List(item) => declared(graph, &[ids.iter().find_map(|id| graph[*id].item(0))?], item),
        Shape::Scalar(Scalar::Json) | Shape::Map(_) => None,
        _ => ids.iter().find_map(|id| graph[*id].declared),
    }
}

#[inline(always)]
pub(super) fn read(record: &Record<'_>, at: At, shape: &Shape, out: &mut Tokens) -> Result<(), RecordError> {
    let raw = record.raw(at);
    match (record.kind(at), shape) {
        (NULL, _) => out.list.push(Token::Null),
        (_, Shape::Scalar(Scalar::Json)) => out.push_bytes(raw.as_bytes()),
        (BOOLEAN, Shape::Scalar(Scalar::Boolean)) => out.list.push(Token::Integer((raw == "true").into())),
        (STRING, Shape::Scalar(Scalar::String)) => {
            let text = record.text(at);
            out.is_partial |= matches!(text, Cow::Owned(_)) && has_half_pair(raw, &text);
            out.push_bytes(text.as_bytes());
        }
        (INTEGER, Shape::Scalar(Scalar::Long)) => {
            let value = raw.parse().or_else(|_| Number::new(raw).to_string().parse());
            out.list.push(Token::Integer(value.map_err(|_| RecordError::new("the integer has more than 64 bits"))?));
        }
        (kind @ (INTEGER | FRACTION), Shape::Scalar(Scalar::Double)) => {
            let value = raw.parse().ok().filter(|it: &f64| it.is_finite());
            let value = value.ok_or_else(|| RecordError::new("the number is too large"))?;
            out.is_partial |= !is_exact(raw, kind == INTEGER, value);
            out.list.push(Token::Fraction(value));
        }
        (ARRAY, Shape::List(shape)) => read_list(record, at, shape, out)?,
        (OBJECT, Shape::Struct(members)) => read_struct(record, at, members, out)?,
        (OBJECT, Shape::Map(shape)) => read_map(record, at, shape, out)?,
        _ => return Err(RecordError::new(format!("expected {}", described(shape)))),
    }
    Ok(())
}

/// Returns whether `text` has U+FFFD where its JSON has half a surrogate pair, as JavaScript writes a cut emoji.
fn has_half_pair(json: &str, text: &str) -> bool {
    text.contains(char::REPLACEMENT_CHARACTER) && serde_json::from_str::<String>(json).is_err()
}

/// Returns whether `value` is printed as the number that it was read from.
fn is_exact(raw: &str, is_integer: bool, value: f64) -> bool {
    const DIGITS_ALWAYS_KEPT: usize = 15;
    if raw.len() <= DIGITS_ALWAYS_KEPT && value.is_normal() {
        return true;
    }
    let written = Number::new(raw);
    if written.digit_count() > DIGITS_ALWAYS_KEPT && is_integer {
        return false;
    }
    (written.digit_count() <= DIGITS_ALWAYS_KEPT && value.is_normal())
        || written.compare(Number::new(&format!("{value:e}"))).is_eq()
}

fn read_struct(record: &Record<'_>, at: At, members: &[Member], out: &mut Tokens) -> Result<(), RecordError> {
    // Most structs are small, and need no map. This has the value of each member, or 0.
    let mut listed = [0_u32; LISTED_MAX];
    let by_name = (members.len() > LISTED_MAX).then(|| properties(record, at));
    let (mut count, mut next) = (0, 0);
    for child in record.children(at) {
        count += 1;
        if by_name.is_some() {
            continue;
        }
        // Writers tend to keep the order of the schema.
        let name = record.text(child - 1);
        if let Some(index) = (next..members.len()).chain(0..next).find(|index| is_same(&members[*index].name, &name)) {
            listed[index] = child as u32;
            next = index + 1;
        }
    }

    out.list.push(Token::Group(members.len()));
    let mut taken = 0;
    for (index, Member { name, shape, is_always_written, .. }) in members.iter().enumerate() {
        let child = match &by_name {
            Some(by_name) => by_name.get(name.as_str()).copied(),
            None => Some(listed[index] as At).filter(|child| *child > 0),
        };
        match child {
            Some(child) => {
                taken += 1;
                out.has_unusual_null |= record.kind(child) == NULL && !is_always_written;
                read(record, child, shape, out).map_err(|error| error.in_field(name))?;
            }
            None => {
                out.has_unusual_null |= *is_always_written;
                out.list.push(Token::Null);
            }
        }
    }
    out.is_partial |= taken < count;
    Ok(())
}

/// Compares two names. Most differ in their length or their first byte, and need no call of `memcmp`.
#[inline]
fn is_same(name: &str, other: &str) -> bool {
    name.len() == other.len() && name.bytes().next() == other.bytes().next() && name == other
}

fn read_list(record: &Record<'_>, at: At, shape: &Shape, out: &mut Tokens) -> Result<(), RecordError> {
    out.list.push(Token::Group(record.children(at).count()));
    for item in record.children(at) {
        out.count_item()?;
        read(record, item, shape, out)?;
    }
    Ok(())
}

fn read_map(record: &Record<'_>, at: At, shape: &Shape, out: &mut Tokens) -> Result<(), RecordError> {
    let entries = properties(record, at);
    out.is_partial |= entries.len() < record.children(at).count();
    out.list.push(Token::Group(entries.len()));
    for (key, child) in entries {
        out.count_item()?;
        out.is_partial |= has_half_pair(record.raw(child - 1), &key);
        out.push_bytes(key.as_bytes());
        read(record, child, shape, out)?;
    }
    Ok(())
}

/// Returns an object's values by their names. Of two with the same name, the last counts.
fn properties<'a>(record: &Record<'a>, at: At) -> BTreeMap<Cow<'a, str>, At> {
    let mut values = BTreeMap::new();
    values.extend(record.children(at).map(|child| (record.text(child - 1), child)));
    values
}

fn described(shape: &Shape) -> &'static str {
    match shape {
        Shape::Scalar(Scalar::Boolean) => "a boolean",
        Shape::Scalar(Scalar::Long) => "an integer",
        Shape::Scalar(Scalar::Double) => "a number",
        Shape::Scalar(_) => "a string",
        Shape::List(_) => "an array",
        Shape::Struct(_) | Shape::Map(_) => "an object",
    }
}
