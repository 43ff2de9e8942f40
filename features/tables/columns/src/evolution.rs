//! Finds the column for each field of a schema, and adds or widens columns where none fits.
//!
//! A column remembers the fields that it has taken by their marks: `name:NAME` for a name or an alias, and
//! `number:MESSAGE#N` for Protobuf. The marks of a field that is stored as JSON begin with `json-`, so that it never
//! shares a column with plain strings. No column is ever removed or renamed, so versions of a schema may alternate.

use std::collections::BTreeSet;

use flowstone_schemas::typed::{Member, Scalar, Shape};

use crate::columns::{Columns, Origins, fixed_position};
use crate::error::Error;
use crate::types::{Field, Kind};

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

/// Columns that can take a schema's records.
pub(crate) struct Evolved {
    pub(crate) columns: Columns,
    /// One for each member.
    pub(crate) bindings: Vec<Binding>,
    pub(crate) warnings: Vec<String>,
}

pub(crate) fn evolve(columns: &Columns, members: &[Member]) -> Result<Evolved, Error> {
    let Columns { mut fields, last_id, origins } = columns.clone();
    let mut change = Change { last_id, origins, warnings: Vec::new() };
    let bindings = change.members(&mut fields, members, "");
    let Change { last_id, origins, warnings } = change;
    if last_id > ID_MAX {
        return Err(Error::BadRecord(format!("its schema would give the table more than {ID_MAX} columns")));
    }
    Ok(Evolved { columns: Columns { fields, last_id, origins }, bindings, warnings })
}

struct Change {
    last_id: i32,
    origins: Origins,
    warnings: Vec<String>,
}

impl Change {
    /// `path` is empty at the top level, and otherwise ends with a dot.
    fn members(&mut self, fields: &mut Vec<Field>, members: &[Member], path: &str) -> Vec<Binding> {
        let found = self.existing(fields, members, path.is_empty());
        let bind = |(member, found): (&Member, Option<usize>)| {
            let index = found.unwrap_or_else(|| {
                let name = self.free_name(fields, members, member, path);
                fields.push(self.new_field(&name, &member.shape));
                fields.len() - 1
            });
            let field = &mut fields[index];
            self.origins.entry(field.id).or_default().extend(marks(member).into_iter().flatten());
            self.bind(field, &member.shape, &format!("{path}{}.", field.name))
        };
        members.iter().zip(found).map(bind).collect()
    }

    /// Returns the index of each member's column, if it has one. Stronger marks choose first.
    fn existing(&self, fields: &[Field], members: &[Member], is_top: bool) -> Vec<Option<usize>> {
        let mut is_taken: Vec<_> = fields.iter().map(|it| is_top && fixed_position(it).is_some()).collect();
        // A column that another engine has added takes the field of its name.
        let by_name = |it: &Field| BTreeSet::from([format!("name:{}", it.name)]);
        let known: Vec<_> =
            fields.iter().map(|it| self.origins.get(&it.id).cloned().unwrap_or_else(|| by_name(it))).collect();
        let mut found = vec![None; members.len()];
        for strength in 0..4 {
            for (member, found) in members.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
                let marks = &marks(member)[strength];
                *found = (0..fields.len()).find(|&at| {
                    !is_taken[at] && marks.iter().any(|it| known[at].contains(it)) && fits(&fields[at], &member.shape)
                });
                found.iter().for_each(|at| is_taken[*at] = true);
            }
        }
        found
    }

    fn bind(&mut self, field: &mut Field, shape: &Shape, path: &str) -> Binding {
        if !field.kind.holds(kind_of(shape)) {
            field.kind = kind_of(shape);
        }
        let children = match shape {
            Shape::Struct(members) => self.members(&mut field.children, members, path),
            _ => {
                field.children.iter_mut().zip(parts(shape)).map(|(it, (_, shape))| self.bind(it, shape, path)).collect()
            }
        };
        Binding { id: field.id, children }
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
            fields.iter().find(|it| it.name.to_lowercase() == name)
        };
        let namesake = |name: &str| members.iter().any(|it| it.name.to_lowercase() == name.to_lowercase());
        let cause = match holder(&wanted) {
            Some(it) => format!("the column `{path}{}` ({it}) has another type or belongs to another field", it.name),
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

/// Returns a member's marks, the strongest first. A renamed field comes before a new one that reuses its old name.
fn marks(member: &Member) -> [Vec<String>; 4] {
    let prefix = if is_json(&member.shape) { "json-" } else { "" };
    let named = |name: &String| format!("{prefix}name:{name}");
    let number = member.number.iter().map(|number| format!("{prefix}number:{number}")).collect();
    let (name, aliases) = (vec![named(&member.name)], member.aliases.iter().map(named).collect::<Vec<_>>());
    if aliases.is_empty() { [number, Vec::new(), name, aliases] } else { [number, name, Vec::new(), aliases] }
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
    static KEY: Shape = Shape::Scalar(Scalar::String);
    match shape {
        Shape::List(element) => vec![("element", element)],
        Shape::Map(value) => vec![("key", &KEY), ("value", value)],
        Shape::Scalar(_) | Shape::Struct(_) => Vec::new(),
    }
}
