//! Prepares the columns for one type of keys or values, and reads the records of that type.

use flowstone_schemas::typed::{Member, RecordType, Scalar, Shape, Token, Tokens};

use crate::columns::Columns;
use crate::error::Error;
use crate::evolution::{Binding, Bound, evolve, names};
use crate::keys::KEY_PREFIX;
use crate::origins::{Note, Source};
use crate::record::Reading;
use crate::step::Step;

/// The name of the only member of a key or value that is no struct.
pub(crate) const ONLY_MEMBER: &str = "value";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Key,
    Value,
}

/// How the keys or values of one type become the tokens of their columns.
#[derive(Debug)]
pub(crate) struct Planned {
    /// A struct, even if the record is none.
    shape: Shape,
    /// Whether the record is the only member of `shape`.
    is_wrapped: bool,
    step: Step,
    /// The text for the column of types, if the table has one. Its binding is the last.
    type_name: Option<String>,
    pub(crate) bindings: Vec<Binding>,
}

impl Planned {
    /// Adds the columns that a record needs. `has_other_types` says that the topic may have further types of values.
    pub(crate) fn new(
        columns: &mut Columns,
        part: Part,
        reading: Reading<'_>,
        has_other_types: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Error> {
        let (shape, record_type) = match reading {
            Reading::Typed { schema, payload, .. } => (schema.shape(payload)?, schema.record_type(payload)?),
            _ => (Shape::Scalar(Scalar::String), RecordType::default()),
        };
        let is_wrapped = !matches!(shape, Shape::Struct(_));
        let mut members = match shape {
            Shape::Struct(members) => members,
            other => vec![Member::new(ONLY_MEMBER, other)],
        };

        let Bound { mut bindings, steps } = match part {
            Part::Value => evolve(columns, &mut members, Source::Value, warnings)?,
            Part::Key => evolve_key(columns, &mut members, warnings)?,
        };
        let is_expected = part == Part::Value && (has_other_types || record_type.has_others);
        let mut type_name = None;
        if let Some(name) = record_type.name {
            let name = if part == Part::Key { note_namespace(columns, &name) } else { &name };
            let binding = bind_type(columns, part, name, is_expected, warnings)?;
            type_name = binding.is_some().then(|| name.to_owned());
            bindings.extend(binding);
        }
        Ok(Self { shape: Shape::Struct(members), is_wrapped, step: Step::inside(steps), type_name, bindings })
    }

    /// Replaces `tokens` by those of a record. `text` is a value without a schema, and `spare` a buffer to reuse.
    pub(crate) fn read(
        &self,
        reading: Reading<'_>,
        text: &[u8],
        tokens: &mut Tokens,
        spare: &mut Vec<Token>,
    ) -> Result<(), Error> {
        let Shape::Struct(members) = &self.shape else { unreachable!("`new` makes a struct") };
        tokens.clear();
        if self.is_wrapped {
            tokens.list.push(Token::Group(1));
        }
        match reading {
            Reading::Typed { schema, payload, .. } => {
                schema.read(if self.is_wrapped { &members[0].shape } else { &self.shape }, payload, tokens)?;
            }
            _ => tokens.push_bytes(text),
        }
        if tokens.list == [Token::Null] {
            tokens.list[0] = Token::Group(members.len());
            tokens.list.resize(1 + members.len(), Token::Null);
        }

        self.step.apply(&self.shape, tokens, spare);
        if let Some(name) = &self.type_name {
            tokens.push_bytes(name.as_bytes());
        }
        Ok(())
    }
}

/// Also notes what tells whether keys of different schemas are the same: see [`crate::keys`].
fn evolve_key(columns: &mut Columns, members: &mut [Member], warnings: &mut Vec<String>) -> Result<Bound, Error> {
    for member in members.iter_mut() {
        member.name.insert_str(0, KEY_PREFIX);
        member.aliases.iter_mut().for_each(|alias| alias.insert_str(0, KEY_PREFIX));
    }
    let key_ids = |columns: &Columns| {
        let ids = columns.fields.iter().map(|field| field.id);
        ids.filter(|id| columns.origins.is_from(*id, Source::Key)).collect::<Vec<i32>>()
    };
    let earlier = key_ids(columns);
    let bound = evolve(columns, members, Source::Key, warnings)?;

    for id in key_ids(columns) {
        let origins = &mut columns.origins;
        let takes =
            |id, member: &Member| origins.names(id, Source::Key).any(|name| names(member).any(|own| own == name));
        let member = members.iter().find(|member| takes(id, member));
        let is_in_all = member.is_some_and(|member| earlier.is_empty() || earlier.iter().any(|id| takes(*id, member)));
        if !is_in_all {
            origins.add_note(id, Note::NotInAllKeys, "");
        }
        if let Some(default) = member.and_then(comparable_default) {
            origins.add_note(id, Note::Default, default);
        }
    }
    // The members of JSON are read by their names.
    members.iter_mut().for_each(|member| member.name.replace_range(..KEY_PREFIX.len(), ""));
    Ok(bound)
}

/// Notes the namespace of a key's type, and returns the rest of its name. As in Avro's resolution, a key stays the same
/// in another namespace. But Debezium names all keys `Key`, so a second namespace may also be a second table.
fn note_namespace<'a>(columns: &mut Columns, full_name: &'a str) -> &'a str {
    let (namespace, name) = full_name.rsplit_once('.').unwrap_or(("", full_name));
    let anchor = columns.fixed_id("_key");
    if columns.origins.notes(anchor, Note::Namespace).count() < 2 {
        columns.origins.add_note(anchor, Note::Namespace, namespace);
    }
    name
}

/// Returns a member's default, if it is null or SQL prints the column's value in the same way.
fn comparable_default(member: &Member) -> Option<&str> {
    let is_plain = matches!(member.shape, Shape::Scalar(Scalar::Boolean | Scalar::Int | Scalar::Long | Scalar::String));
    member.default.as_deref().filter(|default| *default == "null" || (is_plain && member.declared.is_none()))
}

/// Returns the column for the name of a record's type. It is added if it is expected, or else with the second type.
fn bind_type(
    columns: &mut Columns,
    part: Part,
    name: &str,
    is_expected: bool,
    warnings: &mut Vec<String>,
) -> Result<Option<Binding>, Error> {
    let (source, column, anchor) = match part {
        Part::Value => (Source::ValueType, "_type", columns.fixed_id("_schema_id")),
        Part::Key => (Source::KeyType, "_type_of_key", columns.fixed_id("_key")),
    };
    let is_known = columns.origins.0.keys().any(|id| columns.origins.is_from(*id, source));
    let first = columns.origins.note(anchor, Note::FirstType).map(str::to_owned);
    if first.is_none() {
        columns.origins.add_note(anchor, Note::FirstType, name);
    }
    let is_further_type = first.as_ref().is_some_and(|first| first != name);
    if !(is_known || is_expected || is_further_type) {
        return Ok(None);
    }

    if !is_known {
        let added = format!("the new column `{column}` has the name of each record's type; it is null in older rows");
        // STORED(0.4.0): That release noted no type, so its rows may have any.
        if columns.has_old_rows() {
            warnings.push(added);
        } else if let Some(first) = first {
            warnings.push(format!("{added}, whose type is `{first}`"));
        }
    }
    let member = Member::new(column, Shape::Scalar(Scalar::String));
    Ok(evolve(columns, &mut [member], source, warnings)?.bindings.pop())
}
