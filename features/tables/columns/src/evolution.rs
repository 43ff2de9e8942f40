//! Finds the column for each field of a schema, and adds or widens columns where none fits.
//!
//! A column remembers the fields that it has taken by their [marks](crate::origins). No column is ever removed or
//! renamed, so versions of a schema may alternate.

use std::collections::BTreeSet;

use flowstone_schemas::typed::{Declared, Member, Scalar, Shape};

use crate::columns::{Columns, fixed_position};
use crate::declared::column_shape;
use crate::error::Error;
use crate::origins::{Note, Origins, Source};
use crate::step::Step;
use crate::types::{Field, Kind, MAP_KEY};

/// Maximum id of a column. Each row costs time and memory for each column of the table.
const ID_MAX: i32 = 10_000;
/// The names of Iceberg's metadata columns. Spark refuses to read a table's own column with such a name.
const RESERVED: [&str; 10] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_change_type",
    "_change_ordinal",
    "_commit_snapshot_id",
    "_row_id",
    "_last_updated_sequence_number",
];

/// The column that takes a value, and those that take its parts, in the order of the value's tokens.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) id: i32,
    pub(crate) children: Vec<Binding>,
}

/// How the members of a struct reach their columns.
#[derive(Default)]
pub(crate) struct Bound {
    /// One for each member that is not dropped.
    pub(crate) bindings: Vec<Binding>,
    /// One for each member.
    pub(crate) steps: Vec<Step>,
}

/// Changes `columns` so that they can take `members`, and adds what the user should know to `warnings`. A member's
/// shape changes if its column needs the digits of a number. After an error, drop the columns.
pub(crate) fn evolve(
    columns: &mut Columns,
    members: &mut [Member],
    source: Source,
    warnings: &mut Vec<String>,
) -> Result<Bound, Error> {
    let last_old_id = columns.last_old_id();
    let anchor = columns.fixed_id("_key");
    columns.origins.add_note(anchor, Note::LastOldId, &last_old_id.to_string());

    let dropped = columns.dropped_ids();
    let Columns { fields, last_id, origins } = columns;
    let mut change = Change { source, last_id: *last_id, last_old_id, dropped, origins, warnings };
    let bound = change.members(fields, members, None, "");
    *last_id = change.last_id;
    if *last_id > ID_MAX {
        return Err(Error::BadRecord(format!("its schema would give the table more than {ID_MAX} columns")));
    }
    Ok(bound)
}

struct Change<'a> {
    source: Source,
    last_id: i32,
    last_old_id: i32,
    dropped: BTreeSet<i32>,
    origins: &'a mut Origins,
    warnings: &'a mut Vec<String>,
}

/// A member's column.
#[derive(Clone, Copy)]
struct Found {
    index: usize,
    /// The member's declared type, if the column has that type.
    declared: Option<Declared>,
}

/// The ways in which a column can be a member's, the strongest first. A renamed field comes before a new one that
/// reuses its old name. A Protobuf number does not suffice, since it may have been given to another field.
#[derive(Clone, Copy)]
enum Claim {
    NumberAndName,
    NameOfRenamed,
    Name,
    Alias,
}

impl Change<'_> {
    /// `path` is empty at the top level, and otherwise ends with a dot.
    fn members(&mut self, fields: &mut Vec<Field>, members: &mut [Member], parent: Option<i32>, path: &str) -> Bound {
        let mut bound = Bound::default();
        for (at, found) in self.existing(fields, members, parent.is_none()).into_iter().enumerate() {
            if found.is_none() && self.is_dropped(&members[at], parent) {
                bound.steps.push(Step::Drop);
                continue;
            }
            if let Some(id) = found.map(|found| fields[found.index].id).filter(|id| !self.origins.0.contains_key(id)) {
                self.origins.add_note(id, Note::Foreign, "");
            }
            let Found { index, declared } = found.unwrap_or_else(|| self.add_column(fields, members, at, path));

            let field = &mut fields[index];
            self.remember(field.id, &members[at], declared, parent);
            let path = format!("{path}{}.", field.name);
            let (binding, step) = self.bind(field, &mut members[at].shape, declared, &path);
            bound.bindings.push(binding);
            bound.steps.push(step);
        }
        bound
    }

    /// Returns each member's column, if it has one. Stronger claims choose first.
    fn existing(&self, fields: &[Field], members: &[Member], is_top: bool) -> Vec<Option<Found>> {
        let mut is_taken: Vec<_> = fields.iter().map(|field| is_top && fixed_position(field).is_some()).collect();
        let mut found = vec![None; members.len()];
        for claim in [Claim::NumberAndName, Claim::NameOfRenamed, Claim::Name, Claim::Alias] {
            for (member, found) in members.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
                *found = self.claimed(fields, &is_taken, member, claim);
                if let Some(Found { index, .. }) = *found {
                    is_taken[index] = true;
                }
            }
        }
        found
    }

    fn claimed(&self, fields: &[Field], is_taken: &[bool], member: &Member, claim: Claim) -> Option<Found> {
        let names = match claim {
            Claim::NumberAndName if member.number.is_none() => return None,
            Claim::NameOfRenamed if member.aliases.is_empty() => return None,
            Claim::Alias => member.aliases.as_slice(),
            _ => std::slice::from_ref(&member.name),
        };
        let first_for = |shape: &Shape, is_allowed: &dyn Fn(i32) -> bool| {
            let mark = |kind, text: &String| self.source.mark(is_json(shape), kind, text);
            let marks: Vec<String> = names.iter().map(|name| mark("name", name)).collect();
            let number = member.number.as_ref().filter(|_| matches!(claim, Claim::NumberAndName));
            let number = number.map(|number| mark("number", number));
            let is_claimed = |field: &Field| match self.origins.0.get(&field.id) {
                Some(known) => {
                    marks.iter().any(|mark| known.contains(mark)) && number.iter().all(|mark| known.contains(mark))
                }
                // A column that another engine has added takes the field of its name.
                None => number.is_none() && names.contains(&field.name),
            };
            let mut free = fields.iter().zip(is_taken);
            free.position(|(field, is_taken)| {
                !is_taken && is_claimed(field) && fits(field, shape) && is_allowed(field.id)
            })
        };

        let Some((declared, shape)) = declared_shape(member) else {
            return first_for(&member.shape, &|_| true).map(|index| Found { index, declared: None });
        };
        // STORED(0.4.0): Its columns keep their meaning. Each goes on taking bare numbers, though only of one unit.
        let is_old =
            |id| id <= self.last_old_id && self.origins.notes(id, Note::Unit).all(|known| known == unit(declared));
        let old = first_for(&member.shape, &is_old).map(|index| Found { index, declared: None });
        old.or_else(|| first_for(&shape, &|_| true).map(|index| Found { index, declared: Some(declared) }))
    }

    /// Returns whether the owner has dropped the member's column. If so, the member's other names stay dropped too.
    fn is_dropped(&mut self, member: &Member, parent: Option<i32>) -> bool {
        if self.dropped.is_empty() {
            return false;
        }
        let is_own = |name: &str| names(member).any(|own| own == name);
        let mut dropped = self.origins.inside(parent).filter(|id| self.dropped.contains(id));
        let found = dropped.find(|id| self.origins.names(*id, self.source).any(is_own));
        drop(dropped);
        if let Some(id) = found {
            self.origins.add(id, names(member).map(|name| self.source.mark(false, "name", name)));
        }
        found.is_some()
    }

    fn add_column(&mut self, fields: &mut Vec<Field>, members: &[Member], at: usize, path: &str) -> Found {
        let member = &members[at];
        let number = member.number.as_ref().map(|number| self.source.mark(is_json(&member.shape), "number", number));
        let name = self.free_name(fields, members, member, path);
        let earlier = number.and_then(|number| fields.iter().find(|field| self.origins.has(field.id, &number)));
        if let Some(earlier) = earlier.filter(|_| name == member.name) {
            self.warnings.push(format!(
                "the field `{path}{name}` gets a new column, although it has the Protobuf number of `{path}{}`",
                earlier.name
            ));
        }

        let declared = declared_shape(member);
        fields.push(self.new_field(&name, declared.as_ref().map_or(&member.shape, |(_, shape)| shape)));
        Found { index: fields.len() - 1, declared: declared.map(|(declared, _)| declared) }
    }

    fn remember(&mut self, id: i32, member: &Member, converted: Option<Declared>, parent: Option<i32>) {
        let mark = |kind, text: &str| self.source.mark(converted.is_none() && is_json(&member.shape), kind, text);
        let mut marks: Vec<String> = names(member).map(|name| mark("name", name)).collect();
        marks.extend(member.number.as_deref().map(|number| mark("number", number)));
        self.origins.add(id, marks);

        if let Some(parent) = parent {
            self.origins.add_note(id, Note::Parent, &parent.to_string());
        }
        if let (None, Some((declared, _))) = (converted, declared_shape(member)) {
            self.origins.add_note(id, Note::Unit, unit(declared));
        }
    }

    fn bind(
        &mut self,
        field: &mut Field,
        shape: &mut Shape,
        declared: Option<Declared>,
        path: &str,
    ) -> (Binding, Step) {
        let kind = match declared.and_then(|declared| column_shape(declared, shape)) {
            Some(converted) => kind_of(&converted),
            None => kind_of(shape),
        };
        if !field.kind.holds(kind) {
            field.kind = kind;
        }

        let (children, step) = match (&mut *shape, declared) {
            (Shape::List(item), _) => {
                let (item, step) = self.bind(&mut field.children[0], item, declared, path);
                (vec![item], Step::inside(vec![step]))
            }
            (Shape::Map(value), _) => {
                let key = Binding { id: field.children[0].id, children: Vec::new() };
                let (value, step) = self.bind(&mut field.children[1], value, declared, path);
                (vec![key, value], Step::inside(vec![Step::Keep, step]))
            }
            (written, Some(declared)) => {
                // A double would lose digits, and Connect may write such a number as base64.
                if *written == Shape::Scalar(Scalar::Double) {
                    *written = Shape::Scalar(Scalar::Json);
                }
                (Vec::new(), Step::Convert(declared))
            }
            (Shape::Struct(members), None) => {
                let Bound { bindings, steps } = self.members(&mut field.children, members, Some(field.id), path);
                (bindings, Step::inside(steps))
            }
            (Shape::Scalar(_), None) => (Vec::new(), Step::Keep),
        };
        (Binding { id: field.id, children }, step)
    }

    /// Structs stay empty until [`Self::bind`] adds their members.
    fn new_field(&mut self, name: &str, shape: &Shape) -> Field {
        self.last_id = self.last_id.saturating_add(1);
        let id = self.last_id;
        let children = parts(shape).into_iter().map(|(name, shape)| self.new_field(name, shape)).collect();
        Field::new(id, name, kind_of(shape), children)
    }

    /// Most engines ignore the case of names, and Iceberg joins the names of a path with dots.
    fn free_name(&mut self, fields: &[Field], members: &[Member], member: &Member, path: &str) -> String {
        let wanted = if member.name.is_empty() { "_".to_owned() } else { member.name.replace('.', "_") };
        let holder = |name: &str| {
            let name = name.to_lowercase();
            fields.iter().find(|field| field.name.to_lowercase() == name)
        };
        let namesake = |name: &str| members.iter().any(|other| other.name.to_lowercase() == name.to_lowercase());
        let cause = match holder(&wanted) {
            Some(field) => {
                format!("the column `{path}{}` ({field}) has another type or belongs to another field", field.name)
            }
            None if path.is_empty() && RESERVED.contains(&&*wanted.to_lowercase()) => {
                "Iceberg reserves its name".into()
            }
            None if wanted != member.name && namesake(&wanted) => format!("another field is named `{wanted}`"),
            None => return wanted,
        };
        let is_free = |name: &String| holder(name).is_none() && !namesake(name);
        let name = (2..u32::MAX).map(|number| format!("{wanted}_{number}")).find(is_free).expect("few names are taken");
        self.warnings
            .push(format!("the field `{path}{}` gets the new column `{path}{name}`, because {cause}", member.name));
        name
    }
}

/// Returns a member's name and its aliases.
pub(crate) fn names(member: &Member) -> impl Iterator<Item = &str> {
    std::iter::once(&member.name).chain(&member.aliases).map(String::as_str)
}

/// Returns a member's declared type, and the shape of a column of that type.
fn declared_shape(member: &Member) -> Option<(Declared, Shape)> {
    Some((member.declared?, column_shape(member.declared?, &member.shape)?))
}

/// Names what the bare values of a declared type count. Tables store these names.
fn unit(declared: Declared) -> &'static str {
    match declared {
        Declared::Time { digits } | Declared::Timestamp { digits } | Declared::LocalTimestamp { digits } => {
            match digits {
                3 => "milliseconds",
                6 => "microseconds",
                _ => "nanoseconds",
            }
        }
        Declared::Date => "days",
        _ => "digits",
    }
}

fn is_json(shape: &Shape) -> bool {
    *shape == Shape::Scalar(Scalar::Json) || parts(shape).iter().any(|(_, part)| is_json(part))
}

/// Returns whether `field` can take the values of `shape`, if it is widened or gets more members.
fn fits(field: &Field, shape: &Shape) -> bool {
    (field.kind.holds(kind_of(shape)) || kind_of(shape).holds(field.kind))
        && field.children.iter().zip(parts(shape)).all(|(child, (_, shape))| fits(child, shape))
}

fn kind_of(shape: &Shape) -> Kind {
    match shape {
        Shape::Scalar(Scalar::Json) => Kind::Scalar(Scalar::String),
        Shape::Scalar(scalar) => Kind::Scalar(*scalar),
        Shape::Struct(_) => Kind::Struct,
        Shape::List(_) => Kind::List,
        Shape::Map(_) => Kind::Map,
    }
}

/// Returns the parts of a list or map, with Iceberg's names for them.
fn parts(shape: &Shape) -> Vec<(&'static str, &Shape)> {
    match shape {
        Shape::List(element) => vec![("element", element)],
        Shape::Map(value) => vec![("key", &MAP_KEY), ("value", value)],
        Shape::Scalar(_) | Shape::Struct(_) => Vec::new(),
    }
}
