//! Compares the shape in which a record was written with the latest one, and with the columns that a query reads.

use flowstone_schemas::typed::{Member, Scalar, Shape};

use crate::value::types::{Type, position};

/// Returns whether JSON of this shape means something else for a column than it would without a schema.
pub(super) fn needs_schema(shape: &Shape, kind: &Type) -> bool {
    match (shape, kind) {
        (Shape::Map(_), Type::List(_)) => true,
        (Shape::List(item), Type::List(kind)) => needs_schema(item, kind),
        (Shape::Struct(members), Type::Struct(columns)) => members.iter().any(|member| {
            position(columns, &member.name)
                .is_some_and(|at| member.declared.is_some() || needs_schema(&member.shape, &columns[at].kind))
        }),
        _ => false,
    }
}

/// Makes renamed fields of Avro and Protobuf known by their later names too.
pub(super) fn add_names(shape: &mut Shape, latest: &Shape) {
    match (shape, latest) {
        (Shape::List(own), Shape::List(latest)) | (Shape::Map(own), Shape::Map(latest)) => add_names(own, latest),
        (Shape::Struct(members), Shape::Struct(latest)) => {
            for member in members {
                let by_number = latest.iter().find(|it| it.number.is_some() && it.number == member.number);
                let by_name = || latest.iter().find(|it| it.name == member.name);
                if let Some(later) =
                    by_number.or_else(by_name).or_else(|| latest.iter().find(|it| it.aliases.contains(&member.name)))
                {
                    let earlier = std::mem::replace(&mut member.name, later.name.clone());
                    member.aliases.extend(later.aliases.iter().cloned().chain([earlier]));
                    add_names(&mut member.shape, &later.shape);
                }
            }
        }
        _ => {}
    }
}

/// Gives the shape of JSON exactly the wanted fields, also those that its schema does not name, and reads as plain JSON
/// what needs no schema. A pipe from PostgreSQL writes values for which its schema has no place, such as NaN.
pub(super) fn narrow(shape: &mut Shape, kind: &Type) {
    match (shape, kind) {
        (Shape::List(item), Type::List(kind)) => narrow_part(item, kind),
        (Shape::Map(value), Type::List(entry))
            if let Type::Struct(columns) = &**entry
                && let [_, own] = &columns[..] =>
        {
            narrow_part(value, &own.kind)
        }
        (Shape::Struct(members), Type::Struct(columns)) => {
            let mut unnamed = Vec::from_iter(columns.iter().map(Some));
            members.retain_mut(|member| {
                let Some(at) = position(columns, &member.name) else { return false };
                unnamed[at] = None;
                match member.declared {
                    Some(_) => keep_digits(&mut member.shape),
                    None => narrow_part(&mut member.shape, &columns[at].kind),
                }
                true
            });
            members.extend(unnamed.into_iter().flatten().map(|it| Member::new(&it.name, Shape::Scalar(Scalar::Json))));
        }
        _ => {}
    }
}

fn narrow_part(shape: &mut Shape, kind: &Type) {
    if needs_schema(shape, kind) {
        narrow(shape, kind);
    } else {
        *shape = Shape::Scalar(Scalar::Json);
    }
}

/// A decimal that is written as a number would lose digits as a double.
fn keep_digits(shape: &mut Shape) {
    match shape {
        Shape::List(item) => keep_digits(item),
        Shape::Scalar(scalar @ Scalar::Double) => *scalar = Scalar::Json,
        _ => {}
    }
}

/// Returns whether a shape lacks a wanted field of the latest one, whose default may be other than null. The shape must
/// have [the later names](add_names).
pub(super) fn lacks_default(shape: &Shape, latest: &Shape, kind: &Type) -> bool {
    match (shape, latest, kind) {
        (Shape::List(own), Shape::List(latest), Type::List(kind)) => lacks_default(own, latest, kind),
        (Shape::Map(own), Shape::Map(latest), Type::List(entry)) => {
            matches!(&**entry, Type::Struct(parts) if parts.last().is_some_and(|it| lacks_default(own, latest, &it.kind)))
        }
        (Shape::Struct(members), Shape::Struct(latest), Type::Struct(columns)) => latest.iter().any(|later| {
            let mut names = std::iter::once(&later.name).chain(&later.aliases);
            let Some(at) = names.find_map(|name| position(columns, name)) else { return false };
            match members.iter().find(|member| member.name == later.name) {
                Some(member) => lacks_default(&member.shape, &later.shape, &columns[at].kind),
                None => !is_null_by_default(later),
            }
        }),
        _ => false,
    }
}

/// Protobuf's lists and maps are empty instead.
fn is_null_by_default(member: &Member) -> bool {
    let is_repeated = member.number.is_some() && matches!(member.shape, Shape::List(_) | Shape::Map(_));
    member.default.as_deref() == Some("null") && !is_repeated
}
